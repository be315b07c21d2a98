// @ts-check
/** Nodes: their state, differing settings, and maintenance: transfer leadership, drain, remove. */

import { html, useState } from "./vendor/preact.js";
import { bytes, clock, count, plural, short, span } from "./format.js";
import { to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Ask, Choice, Sheet, State, Table, Who, Wrong } from "./ui.js";

/** A share as a bar and a number. @param {{of: number | null}} props */
const Share = ({ of }) =>
  of == null ? "–" : html`<span class="nowrap"><span class=${`bar ${of > 0.85 ? "high" : ""}`}><i style=${`width:${of * 100}%`}></i></span>${count(of * 100)} %</span>`;

/** For how long a node is not there; without a word if that is not known. @param {any} node */
function gone({ since, age_s: age }) {
  const seconds = since ? Math.max(0, Math.round(Date.now() / 1000 - since)) : age;
  return seconds == null ? "" : ` ${span(seconds)}`;
}

/** A node's state, and for how long it has been unreachable. @param {any} node */
export const nodeState = (node) =>
  node.state === "up" ? (node.ready === false ? html`<${State} is="behind">not ready</${State}>` : html`<${State} is="up" />`)
    : html`<${State} is=${node.state}>${node.state === "away" ? "down" : "unreachable"}${gone(node)}</${State}>`;

/** @param {any} value */
const ms = (value) => (value == null ? "–" : span(value / 1000));

/** @type {import("./ui.js").Column[]} */
export const COLUMNS = [
  { key: "node", name: "Node", show: (row) => html`<a class="name" href=${to(["nodes", row.node])}><${Who} node=${row.node} state=${row.state} /></a>` },
  { key: "state", name: "State", show: nodeState },
  { key: "leads", name: "Leader of", num: count },
  { key: "replicas", name: "Replicas", num: count, wide: true },
  { key: "disk_used", name: "Disk", show: (row) => html`<${Share} of=${row.disk_used} />` },
  { key: "disk_free_bytes", name: "Free", num: bytes, wide: true },
  { key: "sync_ms", name: "fsync p99", num: ms, wide: true },
  { key: "stall_ms", name: "Longest stall", num: ms, wide: true },
  { key: "memory_bytes", name: "Memory", num: bytes, wide: true },
  { key: "published_per_s", name: "Published/s", num: short, wide: true },
  { key: "clients", name: "Clients", num: count, wide: true },
  { key: "version", name: "Version", wide: true, show: (row) => row.version || "–" },
];

const WORK = [
  { name: "node-yield", press: "Transfer leadership", about: "Other nodes lead its partitions for a few seconds. A node that is stopped does this by itself." },
  { name: "node-drain", press: "Drain", about: "Its replicas move to the other nodes. Do this before you decommission it." },
  { name: "node-remove", press: "Remove", about: "Remove a drained and stopped node from the cluster.", grave: true },
];

/** How far a drain is, or what comes after it. @param {{row: any}} props */
const Drained = ({ row }) => {
  if (row.leaving) return html`<p role="status" style="margin-bottom:7px"><${State} is="moving">${plural(row.leaving, "replica")} still to move away</${State}></p>`;
  return row.partitions ? "" : html`<p role="status" style="margin-bottom:7px"><${State} is="ok">It has no replicas. ${row.state === "up" ? "You may stop it, and then remove it." : "You may remove it."}</${State}></p>`;
};

/** @param {{row: any, writes: boolean, used: boolean}} props */
function Node({ row, writes, used }) {
  const [open, setOpen] = useState(null);
  const up = row.state === "up";
  const facts = [["Clients connect to", (row.client_addresses || []).join(", ")], ["Other nodes connect to", row.address], ["Started", row.started && clock(row.started)], ["Version", row.version && `Nebula ${row.version}, Python ${row.python}`],
    ["Records on disk", row.log_bytes != null && bytes(row.log_bytes)], ["Published here", row.published_per_s != null && `${short(row.published_per_s)} records/s`], ["Event-loop stalls", row.long_turns != null && (row.long_turns ? `${count(row.long_turns)} in ten minutes; the longest ${row.longest_turn}` : "none in ten minutes")], ["Read here", row.read_per_s != null && `${short(row.read_per_s)} records/s`]];
  return html`<div class="grid parts"><${Sheet} title=${html`<${Who} node=${row.node} state=${row.state} />`}>${up ? html`<dl class="pairs">${facts.map(([name, value]) => html`<dt>${name}</dt><dd>${value || "–"}</dd>`)}</dl>` : html`<p class="note warn"><b>${nodeState(row)}.</b> ${row.todo}</p>`}</${Sheet}>
    <${Sheet} title="Maintenance">${used && html`<${Drained} row=${row} />`}${writes ? WORK.filter((work) => up || work.name !== "node-yield").map((work) => html`<div class="row" style="padding:7px 0;flex-wrap:nowrap"><button type="button" class=${work.grave ? "grave" : ""} onClick=${() => setOpen(work)}>${work.press}…</button><span class="soft">${work.about}</span></div>`)
      : html`<p class="soft">This console is read-only. To enable actions, start the node with --console write.</p>`}</${Sheet}>
    ${up && html`<${Sheet} title="Configured settings">${Object.keys(row.settings || {}).length ? html`<dl class="pairs mono">${Object.entries(row.settings).map(([name, value]) => html`<dt>${name}</dt><dd>${String(value)}</dd>`)}</dl>` : html`<p class="soft">None.</p>`}</${Sheet}>`}</div>
    ${open && html`<${Ask} title=${`${open.press}: ${row.node}`} name=${open.name} press=${open.press} grave=${open.grave} body=${{ node: row.node, ...(open.fewer && { fewer: true }) }} close=${() => setOpen(null)} done=${() => open.name === "node-remove" && (location.hash = "#/nodes")}>
      ${open.name === "node-drain" && html`<${Choice} on=${!!open.fewer} change=${(fewer) => setOpen({ ...open, fewer })}>Allow fewer replicas where no other node can take one</${Choice}>`}</${Ask}>`}`;
}

/** The page. @param {{cluster: any}} props */
export function Nodes({ cluster }) {
  const { parts: [name] } = useRoute();
  const { value, error } = useWatch("/api/nodes");
  if (error) return html`<${Wrong} error=${error} />`;
  if (!value) return html`<p class="empty">Loading…</p>`;
  const row = value.nodes.find((node) => node.node === name);
  return html`<div class="title"><h1>Nodes</h1><small>${count(value.nodes.filter((node) => node.state === "up").length)} of ${count(value.nodes.length)} up</small></div>
    <${Table} caption="Nodes" columns=${COLUMNS} rows=${value.nodes} id=${(one) => one.node} at=${name} />
    ${row ? html`<div class="gap"></div><${Node} key=${name} row=${row} writes=${!!cluster.console?.writes} used=${cluster.partitions.total > 0} />` : name ? html`<p class="note warn" style="margin-top:20px">There is no node ${name}.</p>` : ""}
    ${value.differ.length > 0 && html`<div class="gap"></div><${Sheet} title="Settings that differ between nodes"><${Table} caption="Settings that differ" rows=${value.differ} id=${(one) => one.setting} columns=${[
      { key: "s", name: "Setting", show: (one) => html`<b class="mono">${one.setting}</b>` },
      ...value.nodes.map(({ node }) => ({ key: node, name: node, show: (one) => html`<span class="mono">${one.values[node] ?? "–"}</span>` }))]} /></${Sheet}>`}`;
}
