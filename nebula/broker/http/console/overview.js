// @ts-check
/** Overview: is it well, and what do I do? */

import { html, useEffect, useState } from "./vendor/preact.js";
import { clock, plural, short, span, zone } from "./format.js";
import { Map_ } from "./map.js";
import { COLUMNS } from "./nodes.js";
import { api, ask, to, useRoute } from "./route.js";
import { get, useWatch } from "./store.js";
import { Plot } from "./plot.js";
import { Command, Sheet, Sign, Spark, Table, HealthProblems, Who, Window, Wrong, condition, lazy, useWide, worded } from "./ui.js";

const QueueNotices = lazy(() => import("./jobs.js"), "QueueNotices");

/** @param {{cluster: any}} props */
function Verdict({ cluster: { verdict } }) {
  return html`<div class="verdict"><${Sign} is=${verdict.status} /><div role="status"><h1>${verdict.text}</h1></div>
    ${(verdict.todo || (verdict.command && verdict.status !== "ok")) && html`<ul>${verdict.todo && html`<li><b>What to do:</b> ${worded(verdict.todo)}</li>`}
      ${verdict.command && verdict.status !== "ok" && html`<li class="row"><${Command} text=${verdict.command} /></li>`}</ul>`}</div>`;
}

/** A number worth reading from a distance, with its way. @param {{name: string, value: any, unit?: string, values?: (number | null)[], more?: any, bad?: boolean, large?: any}} props */
export const Fact = ({ name, value, unit, values, more, bad, large }) =>
  html`<div class="fact"><dt>${name}</dt><dd class=${bad ? "bad" : ""}>${value}${unit && html`<small>${unit}</small>`}</dd>${more ? html`<dd class="more">${more}</dd>` : html`<dd>${large || html`<${Spark} values=${values} />`}</dd>`}</div>`;

/** @param {{cluster: any}} props */
function Rates({ cluster }) {
  const { rates, history = {}, worst_lag: worst } = cluster;
  const wide = useWide();
  const large = (name, values, show = short) => wide && values?.length > 1 && html`<${Plot} name=${name} values=${values} step=${history.step_s} until=${cluster.at} high=${170} show=${show} />`;
  const past = history.step_s ? `the last ${span(history.step_s * Math.max(1, (history.published_per_s || []).length - 1))}` : "";
  return html`<${Sheet} title="Traffic" more=${past}><dl class="facts">
    <${Fact} name="Published" value=${short(rates.published_per_s)} unit="records/s" values=${history.published_per_s} large=${large("Published", history.published_per_s)} />
    <${Fact} name="Read" value=${short(rates.read_per_s)} unit="records/s" values=${history.read_per_s} large=${large("Read", history.read_per_s)} />
    <${Fact} name="Produce latency" value=${rates.ack_ms == null ? "–" : span(rates.ack_ms / 1000)} values=${history.ack_ms} large=${large("Produce latency", history.ack_ms, (ms) => span((ms ?? 0) / 1000))} />
    <${Fact} name="Highest lag" value=${worst ? (worst.seconds == null ? short(worst.records) : span(worst.seconds)) : cluster.groups_incomplete ? "–" : "none"}
      more=${worst ? html`<a href=${to(["groups", worst.group])}>${worst.group}</a>, at most ${plural(worst.records, "record")}. ${cluster.groups_incomplete}` : cluster.groups_incomplete || "No group has lag."} />
  </dl></${Sheet}>`;
}

const NODES = COLUMNS.filter(({ key }) => ["node", "state", "leads", "disk_used", "sync_ms", "published_per_s", "clients"].includes(key));

/** @param {{nodes: any[]}} props */
function MayStop({ nodes }) {
  const [ticked, choose] = useState(/** @type {string[]} */ ([]));
  const chosen = ticked.filter((name) => nodes.some(({ node, state }) => node === name && state === "up"));
  const [answer, setAnswer] = useState(null);
  const [error, setError] = useState(null);
  const states = nodes.map(({ state }) => state).join();
  useEffect(() => {
    if (!chosen.length) return void setAnswer(null);
    let late = false;
    get(`/api/stop?${chosen.map((node) => `node=${encodeURIComponent(node)}`).join("&")}`).then(
      (said) => late || (setAnswer(said), setError(null)), (wrong) => late || setError(wrong));
    return () => void (late = true);
  }, [ticked, states]);
  const toggle = (node) => choose(chosen.includes(node) ? chosen.filter((one) => one !== node) : [...chosen, node]);
  return html`<${Sheet} title="What may I stop?"><div class="row" style="gap:8px 18px">${nodes.filter(({ state }) => state === "up").map(({ node }) =>
      html`<label class="row" style="min-height:32px"><input type="checkbox" style="min-height:0" checked=${chosen.includes(node)} onChange=${() => toggle(node)} /><${Who} node=${node} /></label>`)}</div>
    <div aria-live="polite" style="margin-top:8px">${error ? html`<${Wrong} error=${error} />` : answer
      ? html`<p class=${`note ${answer.ok ? "ok" : "warn"}`}><b>${answer.text}</b>${answer.first ? ` First: ${answer.first}` : ""}</p>`
      : html`<p class="soft">Select the nodes that you plan to stop, for example for an upgrade.</p>`}</div></${Sheet}>`;
}

/** The loss of a node stands out, and rebalances recede. @param {{kind: string, node: string, text: string}} row */
const weightOf = ({ kind, node, text }) => (kind === "group" ? "routine" : kind === "node" && text.startsWith(`${node} lost`) ? "severe" : "");

/** A fail-over or a rebalance, step by step. @param {{name: string, close: () => void}} props */
function Timeline({ name, close }) {
  const [ts, node] = name.split("~");
  const { value, error } = useWatch(api("/api/timeline", { ts, node }));
  const steps = value?.steps || [];
  const [first, last] = [steps[0]?.ts, steps[steps.length - 1]?.ts];
  return html`<${Window} title=${value?.text || "What happened"} close=${close}>${error && html`<${Wrong} error=${error} />`}
    <ol class="steps">${steps.map((step) => html`<li><time datetime=${new Date(step.ts * 1000).toISOString()}>${step.ts === first ? clock(first, true) : `+ ${span(step.ts - first)}`}</time>
      <i aria-hidden="true"><b style=${`left:${((step.ts - first) / (last - first || 1)) * 100}%`}></b></i><p>${step.text}</p></li>`)}</ol></${Window}>`;
}

/** @param {{rows: any[]}} props */
export function Lately({ rows }) {
  const { query } = useRoute();
  return html`<${Sheet} title="Recent events" more=${`local time, ${zone()}`}>${rows.length
  ? html`<ol class="events">${rows.map((row) => html`<li key=${`${row.ts}${row.text}`} class=${weightOf(row)}><time datetime=${new Date(row.ts * 1000).toISOString()}>${clock(row.ts)}</time>
      <${Sign} is=${weightOf(row) === "severe" ? "warn" : "note"} word="" /><p>${row.events > 1 || row.kind === "group" ? html`<button type="button" class="linked" onClick=${() => ask({ line: `${row.ts}~${row.node}` })}>${row.text}</button>` : row.text}</p></li>`)}</ol>`
  : html`<p class="soft">Nothing has happened since the nodes started.</p>`}${query.line && html`<${Timeline} name=${query.line} close=${() => ask({ line: null })} />`}</${Sheet}>`;
}

/** The first steps for a new user. @param {{cluster: any}} props */
const First = ({ cluster }) => html`<${Sheet} title="Publish the first record"><div class="form">
  <p class="soft">There are no topics yet. Publishing from any Kafka client creates one.</p>
  <${Command} text=${`echo "k1=Hello, Nebula!" | nebula topic produce greetings -K =`} />
  ${cluster.console?.writes && html`<div><a class="button" href=${to(["topics"], { create: 1 })}>Create a topic</a></div>`}</div></${Sheet}>`;

/** The page. @param {{cluster: any}} props */
export function Overview({ cluster }) {
  const { value: map } = useWatch("/api/map");
  const { partitions = {} } = cluster;
  const pick = (topic, at) => void (location.hash = to(["raft"], { open: `${topic}-${at}` }));
  return html`<${Verdict} cluster=${cluster} /><${HealthProblems} rows=${(cluster.troubles || []).filter(({ text }) => !cluster.verdict.text.includes(text))} /><${QueueNotices} /><div class="grid over">
    <div class="stack"><${Rates} cluster=${cluster} />
      <${Sheet} title="Nodes" more=${`${cluster.nodes.filter((node) => node.state === "up").length} of ${cluster.nodes.length} up`}>
        <${Table} caption="Nodes" columns=${NODES} rows=${cluster.nodes} id=${(row) => row.node} /></${Sheet}><${Lately} rows=${cluster.lately || []} /></div>
    ${partitions.total === 0 ? html`<${First} cluster=${cluster} />` : html`<${Sheet} title=${html`<a href="#/raft">Partition leaders</a>`} more=${condition(partitions)}>
      ${map ? html`<${Map_} data=${map} pick=${pick} />` : html`<p class="soft">Loading…</p>`}</${Sheet}>`}
    <${MayStop} nodes=${cluster.nodes} /></div>`;
}

