// @ts-check
/** The map's past: a picture of a moment and the events that led on from there, played again. */

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { clock, span } from "./format.js";
import { get, live } from "./store.js";
import { LETTERS, Sign, Wrong } from "./ui.js";

const WINDOW_S = 600;
const MAX_REWIND_S = 3600;

/** @param {string} text @param {number} at @param {string} letter */
const put = (text, at, letter) => text.slice(0, at) + letter + text.slice(at + 1);

/** @typedef {{event: any, topic: string, at: number, leader: string}} Change */

/**
 * The events by which another node leads a partition, or none. Within a partition terms decide, not clocks. Many events say what is known
 * already, and a replica that starts says only that it knows no leader. A follower that misses its leader may be cut off itself, unless the
 * leader knows nothing of that time either.
 * @param {any} past @returns {Change[]}
 */
export function changes(past) {
  /** @type {Record<string, {term: number, leader: string}>} */
  const known = {};
  const found = [];
  const gone = (node, ts) => past.gaps.some((gap) => gap.node === node && gap.from <= ts && gap.until >= ts);
  for (const event of past.events) {
    const { kind, type, group, from, to, term, ts } = event;
    const lost = type === "leaderless";
    if (kind !== "raft" || !group || (lost && !from)) continue;
    const cut = group.lastIndexOf("-");
    const [topic, at] = [group.slice(0, cut), Number(group.slice(cut + 1))];
    const before = known[group] || { term: -1, leader: past.map.topics[topic]?.leaders[at] };
    const over = from === event.node || (before.leader === LETTERS[past.map.nodes.indexOf(from)] && gone(from, ts));
    if (!before.leader || before.term > term || (lost && before.term === term && !over)) continue;
    const leader = lost ? "!" : LETTERS[past.map.nodes.indexOf(to)] || "?";
    known[group] = { term, leader };
    if (leader !== before.leader) found.push({ event, topic, at, leader });
  }
  return found;
}

/** The map after the changes up to a moment. A node without history for it may have been down, so its leaderships are unknown. @param {any} past @param {Change[]} made @param {number} until */
export function replay(past, made, until) {
  const topics = structuredClone(past.map.topics);
  for (const { event, topic, at, leader } of made) {
    if (event.ts > until) break;
    topics[topic].leaders = put(topics[topic].leaders, at, leader);
    topics[topic].states = put(topics[topic].states, at, leader === "!" ? "!" : "+");
  }
  const unheard = past.gaps.filter((gap) => gap.from <= until && gap.until >= until).map((gap) => LETTERS[past.map.nodes.indexOf(gap.node)]);
  for (const topic of Object.values(topics)) {
    topic.leaders = topic.leaders.replace(/./g, (leader) => (unheard.includes(leader) ? "?" : leader));
    topic.states = topic.states.replace(/./g, (state, at) => (topic.leaders[at] === "?" ? "-" : state));
  }
  return { nodes: past.map.nodes, topics };
}

/** The time shown: `at` is null for now. `known` is the nodes' history in seconds, an hour at most. */
export function useRewind() {
  const [at, setAt] = useState(/** @type {number | null} */ (null));
  const [past, setPast] = useState(null);
  const [error, setError] = useState(null);
  const [plays, setPlays] = useState(false);
  const [known, setKnown] = useState(MAX_REWIND_S);
  useEffect(() => {
    const begin = ({ kept_from: kept }) => kept && setKnown(Math.min(MAX_REWIND_S, Math.max(60, Math.ceil(Date.now() / 1000 - kept))));
    get("/api/history?seconds=1").then(begin, () => {});
  }, []);
  const asked = useRef(0);
  const fits = past && at != null && at >= past.at && at <= past.at + WINDOW_S;
  useEffect(() => {
    if (at == null || fits) return;
    const mine = ++asked.current;
    const from = Math.floor(at - WINDOW_S / 2);
    get(`/api/history?at=${from}&seconds=${WINDOW_S}`).then(
      (said) => mine === asked.current && (setPast({ ...said, at: from, made: changes(said) }), setError(null)), (wrong) => mine === asked.current && setError(wrong));
  }, [at, fits]);
  useEffect(() => {
    if (!plays || at == null) return;
    const timer = setTimeout(() => (at + 1 >= Date.now() / 1000 ? (setAt(null), setPlays(false)) : setAt(at + 1)), 250);
    return () => clearTimeout(timer);
  }, [plays, at]);
  return { at, known, setAt, past: fits ? past : null, error, plays, setPlays, map: fits ? replay(past, past.made, at) : null };
}

/** @param {any} event */
const describe = (event) => (event.type === "leaderless" ? `${event.group} has no leader` : `${event.to} leads ${event.group}, term ${event.term}`);

/** The controls below the map. @param {{rewind: ReturnType<typeof useRewind>}} props */
export function Rewind({ rewind }) {
  const { at, known, setAt, past, error, plays, setPlays } = rewind;
  const now = Date.now() / 1000;
  const events = past ? past.made.map(({ event }) => event) : [];
  const before = events.filter((event) => event.ts < (at ?? now));
  const after = events.find((event) => event.ts > (at ?? now));
  const gaps = past ? past.gaps.filter((gap) => gap.from <= (at ?? now) && gap.until >= (at ?? now)) : [];
  const back = at == null ? 0 : now - at;
  return html`<div class="row rewind"><input type="range" aria-label="Look back, in seconds" aria-valuetext=${at == null ? "now" : `${span(back)} ago`} min=${-known} max="0" step="1" value=${-Math.round(back)}
      onInput=${(e) => { const by = Number(e.target.value); setPlays(false); setAt(by >= 0 ? null : Date.now() / 1000 + by); }} />
    ${at == null ? html`<span class="soft">${live.held ? "paused" : "now"}</span>` : html`<b>${clock(at)}</b>
      <button type="button" disabled=${!before.length} onClick=${() => setAt(before[before.length - 1].ts)} title="Previous event">‹ event</button>
      <button type="button" aria-pressed=${plays ? "true" : "false"} onClick=${() => setPlays(!plays)}>${plays ? "Stop" : "Play"}</button>
      <button type="button" disabled=${!after} onClick=${() => setAt(after.ts)} title="Next event">event ›</button>
      <button type="button" onClick=${() => (setAt(null), setPlays(false))}>Now</button>`}</div>
    ${error && at != null && html`<${Wrong} error=${error} />`}
    ${at != null && past && html`<ol class="events">${events.filter((event) => event.ts <= at).slice(-4).reverse().map((event) =>
      html`<li><time>${clock(event.ts)}</time><${Sign} is=${event.type === "leaderless" ? "warn" : "note"} word="" /><p>${describe(event)}</p></li>`)}</ol>`}
    ${gaps.map((gap) => html`<p class="note warn">${gap.node} has no history from ${clock(gap.from)} to ${clock(gap.until)}, so its events are missing.</p>`)}`;
}
