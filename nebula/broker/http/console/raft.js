// @ts-check
/** Raft and gossip, live: each partition's leader, the progress of its replicas, and the links between nodes. */

import { html, useEffect, useRef } from "./vendor/preact.js";
import { count, span } from "./format.js";
import { Map_ } from "./map.js";
import { Rewind, useRewind } from "./rewind.js";
import { api, ask, useRoute } from "./route.js";
import { live, useNews, useWatch } from "./store.js";
import { Cell, List, Sheet, Sign, State, Who, Wrong, condition, letterOf, placeOf } from "./ui.js";

/** "orders-3" as a topic and a partition. @param {string} name */
export function split(name) {
  const at = name.lastIndexOf("-");
  return at > 0 && /^\d+$/.test(name.slice(at + 1)) ? { topic: name.slice(0, at), partition: name.slice(at + 1) } : { q: name };
}

/** How far a copy is, beside the furthest. @param {{of: number | null, end: number, start: number}} props */
const Reach = ({ of, end, start }) =>
  html`<span class="bar" style="width:100%;margin:0"><i style=${`width:${of == null ? 0 : end === start ? 100 : Math.max(2, ((of - start) / (end - start)) * 100)}%`}></i></span>`;

/** @param {{row: any, replica: any, since: number | null | undefined}} props */
function Replica({ row, replica, since }) {
  const { node, heard, role, last } = replica;
  const end = Math.max(...row.replicas.map((one) => one.end ?? 0));
  const report = heard ? replica : last || {};
  return html`<li class=${`copy ${heard ? "" : "unheard"}`}><${Cell} node=${node} state=${heard ? "up" : "away"} />
    <div><p><b>${node}</b> ${heard ? (role === "leader" ? html`<b>leads</b>` : role === "follower" ? (replica.follows ? `follows ${replica.follows}` : "has no leader") : `is a ${role}`) : `unreachable${since ? ` for ${span(Math.max(0, Math.round(Date.now() / 1000 - since)))}` : ""}`}
        ${heard && html`<span class="soft"> (term ${replica.term})</span>`}</p>
      ${heard && html`<${Reach} of=${replica.end} end=${end} start=${row.start} />`}
      <p class="soft">${heard ? `log end ${count(replica.end)}, committed ${count(replica.commit)}${replica.end < end ? `, ${count(end - replica.end)} behind` : ""}`
        : last ? `last report: ${report.role} in term ${report.term}, log end ${count(report.end)}` : "no report so far"}</p></div></li>`;
}

/** One partition, as each of its replicas reports it. @param {{name: string, nodes: any[]}} props */
function Partition({ name, nodes }) {
  const { value, error } = useWatch(api("/api/raft", split(name)));
  const row = value?.rows.find((one) => one.name === name);
  const happened = live.events.filter((event) => event.group === name && event.type !== "follows")
    .filter((event, at, all) => event.type !== "leaderless" || all[at - 1]?.type !== "leaderless").slice(-8).reverse();
  const sheet = useRef(null);
  useEffect(() => sheet.current.scrollIntoView({ block: "nearest" }), [!row]); // on a phone, it is below the table
  return html`<section class="sheet" ref=${sheet} style="scroll-margin:70px" aria-label=${name}><h2 style="font-size:17px"><span>${name}</span><button class="bare" data-close onClick=${() => ask({ open: null })} aria-label="Close">✕</button></h2>
    ${error && html`<${Wrong} error=${error} />`}${value && !row && html`<p class="soft">There is no ${name} any more.</p>`}
    ${row && html`<p style="margin-bottom:8px"><${State} is=${row.state}>${{ ok: "in sync", behind: "under-replicated", silent: "a replica is unreachable", moving: "moving", leaderless: "no leader",
        disputed: row.leaders.map((one) => `${one.node} claims term ${one.term}`).join(", ") }[/** @type {string} */ (row.state)] || row.state}</${State}></p>
      <ul>${row.replicas.map((replica) => html`<${Replica} row=${row} replica=${replica} since=${nodes.find((one) => one.node === replica.node && one.state !== "up")?.since} />`)}</ul>
      ${row.topic && html`<p class="row" style="margin-top:10px"><a class="button" href=${`#/topics/${encodeURIComponent(row.topic)}?partition=${row.partition}`}>Records</a></p>`}`}
    ${happened.length > 0 && html`<ol class="events" style="margin-top:12px">${happened.map((event) => html`<li><time>${new Date(event.ts * 1000).toTimeString().slice(0, 8)}</time><${Sign} is=${event.type === "leaderless" ? "warn" : "note"} word="" />
      <p>${event.type === "leaderless" ? "No leader" : event.type === "elected" ? `${event.to} leads` : event.type === "publishes" ? "Accepts writes" : `${event.node}: ${event.type} ${event.to || ""}`} <span class="soft">(term ${event.term})</span></p></li>`)}</ol>`}</section>`;
}

/** One node's view of another. @param {any} link */
const linked = (link) => (!link || link.raft == null ? "unknown" : link.raft && link.gossip === "alive" ? "alive" : link.gossip === "dead" || !link.raft ? "cut" : "suspect");

/** The nodes in a ring, with a line for each connected pair. @param {{nodes: any[], links: any[]}} props */
function Gossip({ nodes, links }) {
  const [wide, high, around] = [340, 190, nodes.length < 3 ? 60 : 72];
  const spot = (at) => {
    const turn = (at / nodes.length) * 2 * Math.PI - Math.PI / 2;
    return [wide / 2 + Math.cos(turn) * around * 1.7, high / 2 + 6 + Math.sin(turn) * around];
  };
  const says = (from, about) => linked(links.find((link) => link.from === from && link.to === about));
  const pairs = nodes.flatMap((a, i) => nodes.slice(i + 1).map((b, j) => ({ i, j: i + j + 1, a: says(a.node, b.node), b: says(b.node, a.node), names: [a.node, b.node] })));
  const worst = (a, b) => ["cut", "suspect", "alive"].find((one) => a === one || b === one) || "unknown";
  const bad = pairs.filter((pair) => worst(pair.a, pair.b) !== "alive");
  return html`<svg class="ring" viewBox=${`0 -14 ${wide} ${high + 34}`} aria-hidden="true">
      ${pairs.map((pair) => { const [[x, y], [x2, y2]] = [spot(pair.i), spot(pair.j)]; return html`<line class=${worst(pair.a, pair.b)} x1=${x} y1=${y} x2=${x2} y2=${y2} />`; })}
      ${nodes.map(({ node, state }, at) => { const [x, y] = spot(at); const up = state === "up"; return html`<g transform=${`translate(${x} ${y})`}><rect x="-15" y="-15" width="30" height="30" rx="5" class=${up ? `f${placeOf(node) % 8}` : "gone"} />
        <text y="5" class=${up ? "" : "gone"}>${letterOf(node)}</text><text class="name" y=${y < high / 2 ? -21 : 30}>${node}</text></g>`; })}</svg>
    <p class="soft">${bad.length ? bad.slice(0, 6).map((pair) => `${pair.names.join(" and ")}: ${{ cut: "no connection", suspect: "suspected", unknown: "both are unreachable" }[worst(pair.a, pair.b)]}`).join(". ") : "All Raft and gossip connections are up."}</p>`;
}

/** @type {import("./ui.js").Column[]} */
const COLUMNS = [
  { key: "name", name: "Partition", show: (row) => html`<a class="name" href="#" onClick=${(e) => { e.preventDefault(); ask({ open: row.name }); }}>${row.name}</a>` },
  { key: "leader", name: "Leader", show: (row) => html`<${Who} node=${row.leader} />` },
  { key: "state", name: "State", show: (row) => html`<${State} is=${row.state} />` },
  { key: "term", name: "Term", num: count, wide: true },
  { key: "commit", name: "Committed", num: count, wide: true },
  { key: "replicas", name: "Replicas", wide: true, sorts: false, show: (row) => html`<span class="row" style="gap:2px">${row.replicas.map((one) => html`<${Cell} node=${one.node} state=${one.heard ? "up" : "away"} />`)}
    <span class="aside">${row.replicas.map((one) => `${one.node}${one.heard ? "" : " unreachable"}`).join(", ")}</span></span>` },
];

/** The page. @param {{cluster: any}} props */
export function Raft({ cluster }) {
  useNews();
  const { query } = useRoute();
  const { value: map } = useWatch("/api/map");
  const { value: some } = useWatch("/api/raft?rows=1");
  const rewind = useRewind();
  const data = rewind.map || map;
  const { partitions } = cluster;
  return html`<div class="title"><h1>Raft and gossip</h1><small>${condition(partitions)}</small></div>
    <div class="grid beside"><div class="stack"><${Sheet} title="Partition leaders" more=${rewind.at ? "in the past" : "as reported by the replicas"}>
        ${data && (partitions.total ? html`<${Map_} data=${data} chosen=${query.open} pick=${(topic, at) => ask({ open: `${topic}-${at}` })} />
          <${Rewind} rewind=${rewind} />` : html`<p class="empty">There are no partitions yet.</p>`)}</${Sheet}>
        <${Sheet} title="Partitions"><${List} path="/api/raft" columns=${COLUMNS} id=${(row) => row.name} sort="internal" what="Raft groups" at=${query.open} /></${Sheet}></div><div class="stack">${query.open && html`<${Partition} key=${query.open} name=${query.open} nodes=${cluster.nodes} />`}
        <${Sheet} title="Connections between nodes">${some && html`<${Gossip} nodes=${cluster.nodes} links=${some.links} />`}</${Sheet}></div></div>`;
}
