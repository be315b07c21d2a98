// @ts-check
/** The map: a cell for each partition, in the colour and with the letter of its leader. It is drawn on one canvas, however many there are. */

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { count } from "./format.js";
import { LETTERS, Who, letterOf, placeOf } from "./ui.js";

/**
 * @typedef {{nodes: string[], topics: Record<string, {leaders: string, states: string}>}} MapData
 * @typedef {{topic: string, at: number, x: number, y: number, leader: string, state: string}} Spot
 * @typedef {{size: number, height: number, spots: Spot[], labels: {text: string, x: number, y: number, width: number}[]}} Plan
 */

const LINE = 440;
const NAME = 132;
const MAX_LABELLED = 1100;
/** The states that have a mark, with their legend entries. @type {Record<string, string[]>} */
const MARKS = { ".": ["", "under-replicated"], "-": ["unheard", "a replica is unreachable"], "~": ["moves", "being reassigned"] };

/** Unhealthy topics come first. A replica that lags briefly must not reorder the map. @param {{states: string}} topic */
const urgency = ({ states }) => (/[!x]/.test(states) ? 2 : states.includes("-") ? 1 : 0);

/** With names: topics as rows in columns, at the largest size that leaves space for the content below. @param {[string, any][]} topics @param {number} width @returns {Plan} */
function lines(topics, width) {
  const plans = (width > 560 ? [40, 34, 30, 26, 22] : [30, 26, 22]).map((size) => sized(topics, width, size));
  return plans.find(({ height }) => height <= 340) || sized(topics, width, 20);
}

/** @param {[string, any][]} topics @param {number} width @param {number} size @returns {Plan} */
function sized(topics, width, size) {
  const wanted = 12 + 7.2 * Math.max(0, ...topics.map(([topic]) => topic.length));
  const cells = size * Math.max(0, ...topics.map(([, { leaders }]) => leaders.length));
  const columns = Math.max(1, Math.min(Math.floor((width + 28) / Math.max(LINE, Math.min(wanted + cells, 1.5 * LINE))), Math.ceil(topics.length / 4)));
  const column = (width - 28 * (columns - 1)) / columns;
  const name = Math.min(Math.max(NAME, wanted), Math.max(column * 0.36, column - cells - 1)); // names take the space that cells leave
  const fit = Math.max(1, Math.floor((column - name) / size));
  const heights = topics.map(([, { leaders }]) => Math.ceil(leaders.length / fit) * size + Math.round(size / 3));
  const target = heights.reduce((sum, height) => sum + height, 0) / columns;
  /** @type {Plan} */
  const plan = { size, height: 0, spots: [], labels: [] };
  let [x, y, sum] = [0, 0, 0];
  topics.forEach(([topic, { leaders, states }], row) => {
    if (y && sum + heights[row] / 2 > target * (Math.round(x / (column + 28)) + 1)) [x, y] = [x + column + 28, 0];
    plan.labels.push({ text: topic, x, y: y + size / 2, width: name - 10 });
    for (let at = 0; at < leaders.length; at++)
      plan.spots.push({ topic, at, x: x + name + (at % fit) * size, y: y + Math.floor(at / fit) * size, leader: leaders[at], state: states[at] });
    y += heights[row];
    sum += heights[row];
    plan.height = Math.max(plan.height, y);
  });
  return plan;
}

/** Without names: all cells in one run, with a gap between topics. @param {[string, any][]} topics @param {number} width @param {number} total @returns {Plan} */
function run(topics, width, total) {
  const size = Math.max(8, Math.min(16, Math.floor(Math.sqrt((width * 700) / total))));
  /** @type {Plan} */
  const plan = { size, height: 0, spots: [], labels: [] };
  let [x, y] = [0, 0];
  for (const [topic, { leaders, states }] of topics) {
    for (let at = 0; at < leaders.length; at++) {
      if (x + size > width) [x, y] = [0, y + size];
      plan.spots.push({ topic, at, x, y, leader: leaders[at], state: states[at] });
      x += size;
    }
    x += Math.ceil(size / 4);
  }
  plan.height = y + size;
  return plan;
}

/** Each kind of cell is drawn once and then stamped. @param {string[]} nodes @param {number} size @param {number} scale */
function stamps(nodes, size, scale) {
  const style = getComputedStyle(document.documentElement);
  const ink = (name) => style.getPropertyValue(`--${name}`).trim();
  const made = new Map();
  return (leader, state) => {
    const known = made.get(leader + state);
    if (known) return known;
    const stamp = document.createElement("canvas");
    stamp.width = stamp.height = Math.round(size * scale);
    const pen = /** @type {CanvasRenderingContext2D} */ (stamp.getContext("2d"));
    pen.scale(scale, scale);
    cell(pen, size - (size > 11 ? 2 : 1), leader, nodes[LETTERS.indexOf(leader)], state, ink);
    made.set(leader + state, stamp);
    return stamp;
  };
}

/** @param {CanvasRenderingContext2D} pen @param {number} edge @param {string} leader @param {string | undefined} node @param {string} state @param {(name: string) => string} ink */
function cell(pen, edge, leader, node, state, ink) {
  const unknown = leader === "?";
  pen.fillStyle = unknown ? ink("sunk") : node ? ink(`n${Math.max(0, placeOf(node)) % 8}`) : ink("bad");
  pen.beginPath();
  pen.roundRect(0, 0, edge, edge, edge > 10 ? 3 : 1);
  pen.fill();
  pen.clip();
  if (unknown) {
    pen.strokeStyle = ink("gone");
    for (let at = -edge; at < edge; at += 4) pen.strokeRect(at, -1, edge + 2, 0), line(pen, at, edge, at + edge, 0);
  }
  if (edge >= 10) {
    pen.fillStyle = unknown ? ink("soft") : ink("on");
    pen.font = `700 ${Math.round(edge * 0.62)}px ${ink("text")}`;
    pen.textAlign = "center";
    pen.textBaseline = "middle";
    pen.fillText(node ? letterOf(node) : leader === "x" ? "×" : leader, edge * (MARKS[state] ? 0.44 : 0.5), edge * (MARKS[state] ? 0.45 : 0.5) + 0.5);
  }
  mark(pen, edge, state, ink);
}

/** @param {CanvasRenderingContext2D} pen @param {number} x @param {number} y @param {number} x2 @param {number} y2 */
function line(pen, x, y, x2, y2) {
  pen.beginPath();
  pen.moveTo(x, y);
  pen.lineTo(x2, y2);
  pen.stroke();
}

/** A corner notch with a mark: a dot while under-replicated, a ring while a replica is unreachable, a square during a reassignment. @param {CanvasRenderingContext2D} pen @param {number} edge @param {string} state @param {(name: string) => string} ink */
function mark(pen, edge, state, ink) {
  if (!MARKS[state]) return;
  const half = Math.max(1.6, edge * 0.12);
  const at = edge - half;
  const dot = (colour, size) => {
    pen.fillStyle = ink(colour);
    pen.beginPath();
    if (state === "~") pen.rect(at - size, at - size, 2 * size, 2 * size);
    else pen.arc(at, at, size, 0, 7);
    pen.fill();
  };
  dot("paper", half * 1.6);
  pen.fillRect(at, at, edge, edge);
  dot("mark-out", half);
  if (state === "-") dot("paper", half * 0.45);
}

/** @param {HTMLCanvasElement} canvas @param {string[]} nodes @param {Plan} plan @param {number} width @param {string | undefined} chosen */
function draw(canvas, nodes, plan, width, chosen) {
  const scale = devicePixelRatio || 1;
  canvas.width = Math.round(width * scale);
  canvas.height = Math.round(plan.height * scale);
  canvas.style.height = `${plan.height}px`;
  const pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
  const style = getComputedStyle(document.documentElement);
  const stamp = stamps(nodes, plan.size, scale);
  for (const spot of plan.spots) pen.drawImage(stamp(spot.leader, spot.state), Math.round(spot.x * scale), Math.round(spot.y * scale));
  pen.scale(scale, scale);
  pen.fillStyle = style.getPropertyValue("--ink");
  pen.font = `13px ${style.getPropertyValue("--text")}`;
  pen.textBaseline = "middle";
  for (const { text, x, y, width: room } of plan.labels) pen.fillText(fitted(pen, text, room), x, y);
  const at = plan.spots.find((spot) => `${spot.topic}-${spot.at}` === chosen);
  if (!at) return;
  pen.strokeStyle = style.getPropertyValue("--ink");
  pen.lineWidth = 3;
  pen.strokeRect(at.x + 1, at.y + 1, plan.size - 4, plan.size - 4);
}

/** @param {CanvasRenderingContext2D} pen @param {string} text @param {number} room */
function fitted(pen, text, room) {
  if (pen.measureText(text).width <= room) return text;
  const cut = (keep) => `${text.slice(0, keep >> 1)}…${text.slice((keep >> 1) - keep)}`; // names that begin alike end differently
  let keep = text.length - 1;
  while (keep > 1 && pen.measureText(cut(keep)).width > room) keep -= 1;
  return cut(keep);
}

/** In words, for the label and for hints. @param {MapData} data @param {string} leader @param {string} state */
export function words(data, leader, state) {
  const place = LETTERS.indexOf(leader);
  if (leader === "!") return "no leader";
  if (leader === "?") return "unreachable";
  if (place < 0 || place >= data.nodes.length) return "several leaders";
  const more = { ".": ", under-replicated", "-": ", a replica is unreachable", "~": ", being reassigned" }[state] || "";
  return `${data.nodes[place]} leads${more}`;
}

/** @param {MapData} data */
function summary(data) {
  /** @type {Record<string, number>} */
  const by = {};
  let total = 0;
  for (const { leaders } of Object.values(data.topics))
    for (const leader of leaders) [by[leader], total] = [(by[leader] || 0) + 1, total + 1];
  const said = Object.entries(by).map(([leader, n]) => `${words(data, leader, "+").replace(/ leads$/, "")}: ${count(n)}`);
  return `Map of ${count(total)} partitions by leader. ${said.join(", ")}. The table has the same content.`;
}

/** The nodes, and the marks that the map has. @param {{data: MapData}} props */
function Legend({ data }) {
  const all = Object.values(data.topics).map((topic) => topic.leaders + topic.states).join("");
  return html`<p class="legend" style="margin-top:8px"><span>Leader:</span>${data.nodes.map((node) => html`<${Who} node=${node} state="up" />`)}
    ${all.includes("!") && html`<span class="who"><span class="cell none">!</span>no leader</span>`}${all.includes("?") && html`<span class="who"><span class="cell off">?</span>unreachable</span>`}
    ${Object.entries(MARKS).filter(([state]) => all.includes(state)).map(([, [look, said]]) => html`<span><i class=${look}></i>${said}</span>`)}</p>`;
}

/** The topics to draw, in order. A schedule topic is internal, and is shown only while it is selected or lacks a leader. @param {MapData} data @param {string} [chosen] */
export const shownTopics = (data, chosen) => Object.entries(data.topics)
  .filter(([name, topic]) => !name.startsWith("__schedules.") || urgency(topic) === 2 || chosen?.replace(/-\d+$/, "") === name)
  .sort(([a, one], [b, other]) => urgency(other) - urgency(one) || (a < b ? -1 : 1));

/** @param {{data: MapData, chosen?: string, pick?: (topic: string, partition: number) => void}} props */
export function Map_({ data, chosen, pick }) {
  const canvas = useRef(null);
  const plan = useRef(/** @type {Plan | null} */ (null));
  const [width, setWidth] = useState(0);
  const [tip, setTip] = useState(null);
  useEffect(() => {
    const seen = new ResizeObserver(([{ contentRect }]) => setWidth(Math.floor(contentRect.width)));
    seen.observe(canvas.current.parentNode);
    return () => seen.disconnect();
  }, []);
  const theme = document.documentElement.dataset.theme;
  useEffect(() => {
    if (!width) return;
    const topics = shownTopics(data, chosen);
    const total = topics.reduce((sum, [, { leaders }]) => sum + leaders.length, 0);
    plan.current = total > MAX_LABELLED || topics.length > 120 ? run(topics, width, total) : lines(topics, width);
    draw(canvas.current, data.nodes, plan.current, width, chosen);
  }, [data, width, chosen, theme]);
  const under = (event) => {
    const [x, y, size] = [event.offsetX, event.offsetY, plan.current?.size || 0];
    return plan.current?.spots.find((spot) => x >= spot.x && x < spot.x + size && y >= spot.y && y < spot.y + size);
  };
  const move = (event) => {
    const spot = under(event);
    setTip(spot ? { ...spot, left: event.offsetX > width / 2 } : null);
  };
  return html`<div class="map"><canvas ref=${canvas} role="img" aria-label=${summary(data)} onMouseMove=${move} onMouseLeave=${() => setTip(null)}
      onClick=${(event) => { const spot = under(event); if (spot) pick?.(spot.topic, spot.at); }}></canvas>
    <${Legend} data=${data} />
    ${tip && html`<div class="tip" style=${`top:${tip.y + 24}px;${tip.left ? `right:${width - tip.x - 16}px` : `left:${tip.x}px`}`}>${tip.topic}-${tip.at}: ${words(data, tip.leader, tip.state)}</div>`}</div>`;
}
