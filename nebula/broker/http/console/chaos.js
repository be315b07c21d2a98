// @ts-check
/** Chaos: break nodes, links and disks of a cluster for coding, and see what becomes of the records. */

import { html, useEffect, useState } from "./vendor/preact.js";
import { count, span } from "./format.js";
import { Map_ } from "./map.js";
import { nodeState } from "./nodes.js";
import { Fact, Lately } from "./overview.js";
import { api } from "./route.js";
import { lines } from "./search.js";
import { act, live, useWatch } from "./store.js";
import { Sheet, Who, Wrong } from "./ui.js";

/** A topic of the demo; nebula/cli/demo_counter.py has the same name. */
const COUNT = "chaos.count";

/** The publisher's latest counts, and their time. */
function useCount() {
  const [totals, setTotals] = useState(null);
  useEffect(() => {
    const stop = new AbortController();
    const path = api("/api/records", { topic: COUNT, from: -10, live: 1, limit: 10000 });
    const follow = async () => {
      while (!stop.signal.aborted) {
        await lines(path, stop.signal, ({ record }) => record && setTotals((old) => (old && old.ts > record.ts ? old : { ts: record.ts, ...JSON.parse(record.value.text) }))).catch(() => {});
        await new Promise((done) => setTimeout(done, 1000));
      }
    };
    follow();
    return () => stop.abort();
  }, []);
  return totals;
}

/** The faults that can be injected into a node, by its state. @type {Record<string, string[]>} */
const DEEDS = { up: ["kill", "freeze", "cut", "slow", "fill"], silent: ["thaw", "kill"], away: ["start"] };
const WORDS = { kill: "Kill", freeze: "Freeze", thaw: "Thaw", start: "Start", cut: "Cut off", slow: "Slow disk", fill: "Fill disk", reconnect: "Reconnect" };

/** The counted records. @param {{at: number}} props */
function Count({ at }) {
  const totals = useCount();
  const late = totals && at - totals.ts > 4;
  return html`<${Sheet} title="Verification: 20 numbered records per second" more=${late ? `last update ${span(at - totals.ts)} ago: nothing can be published` : "since the demo began"}><dl class="facts" aria-live="off">${totals ? html`
      <${Fact} name="Acknowledged" value=${count(totals.acknowledged)} more="fsynced by a quorum" />
      <${Fact} name="Lost" value=${count(totals.lost)} bad=${totals.lost > 0} more="acknowledged but missing" />
      <${Fact} name="Duplicated" value=${count(totals.doubled)} bad=${totals.doubled > 0} more="stored more than once" />
      <${Fact} name="Longest pause" value=${span(totals.silence_ms / 1000)} more="between two recent acknowledgements" />` : html`<p class="soft">Waiting for the first count.</p>`}</dl></${Sheet}><div class="gap"></div>`;
}

/** The page. What comes and goes stands below the buttons, so that they stay under the pointer. @param {{cluster: any}} props */
export function Chaos({ cluster }) {
  const { nodes, at } = cluster;
  const { value: map } = useWatch("/api/map");
  const { value: chaos } = useWatch("/api/chaos");
  const [error, setError] = useState(null);
  // The second press of a double click would meet whichever button has come to stand there.
  const order = (what, node, other) => (event) => event.detail > 1 || act("chaos", { do: what, node, other }).then(() => setError(null), setError);
  const can = (what) => chaos?.deeds.includes(what) && (what !== "cut" || nodes.length > 1);
  // A node that is cut off looks like one that is down.
  const isCut = (name) => chaos?.mishaps.some((one) => one.do === "cut" && [one.node, one.other].includes(name));
  const deedsFor = ({ node, state }) => [...(DEEDS[state] || []), ...(isCut(node) ? ["reconnect"] : [])];
  const pairs = nodes.length > 2 ? nodes.flatMap(({ node }, i) => nodes.slice(i + 1).map((other) => [node, other.node])) : [];
  return html`<div class="title"><h1>Chaos</h1><small>Inject faults, and check that no record is lost.</small><button type="button" class="main end" onClick=${order("heal")}>Heal everything</button></div>
    ${can("kill") && html`<${Count} at=${at} />`}
    <div class="grid over chaos"><div class="stack"><${Sheet} title="Nodes">${nodes.map((node) => html`<div class="row deeds"><span><${Who} node=${node.node} state=${node.state} /></span><span>${nodeState(node)}</span>
        ${deedsFor(node).filter(can).map((what) => html`<button type="button" class=${what === "kill" ? "grave" : ""} onClick=${order(what, node.node)} aria-label=${`${WORDS[what]} ${node.node}`}>${WORDS[what]}</button>`)}</div>`)}
        ${can("cut") && pairs.length > 0 && pairs.length < 11 && html`<div class="row deeds"><span>Cut one link</span>${pairs.map(([a, b]) => html`<button type="button" onClick=${order("cut", a, b)}>${a} – ${b}</button>`)}</div>`}
        <p class="soft" style="margin-top:10px">${can("cut") ? "Links and disks" : "Disks"} heal by themselves after a minute.${nodes.length > 1 ? ` This page is served by ${cluster.seen_from}. If you break that node, continue on another node's console.` : ""}
          ${chaos && !can("kill") && html` To kill and freeze nodes, start <code>nebula demo --keep</code>.`}</p>
        ${error && !live.lost && html`<div style="margin-top:10px"><${Wrong} error=${error} /></div>`}
        ${chaos?.mishaps.map((one) => html`<p class="note warn" role="status" style="margin-top:10px">For ${span(Math.max(0, Math.round(one.until - at)))} more, <b>${one.text}</b>.</p>`)}</${Sheet}><${Lately} rows=${(cluster.lately || []).slice(0, 6)} /></div>
      <${Sheet} title="Partition leaders">${map && html`<${Map_} data=${map} />`}</${Sheet}></div>`;
}
