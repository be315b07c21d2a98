// @ts-check
/** Mirrors of other clusters: their lag, what stops them, and their partitions. */

import { html } from "./vendor/preact.js";
import { count, quoted, short, span } from "./format.js";
import { to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Command, HealthProblems, List, Sheet, State, Table, TopicTabs, Who, Wrong, worded } from "./ui.js";

/** @type {Record<string, string>} */
const SIGNS = { copying: "ok", checking: "note", failing: "warn", stopped: "bad", promoted: "note" };

/** @param {{state: string}} props */
const CopyState = ({ state }) => html`<${State} is=${SIGNS[state]}>${state}</${State}>`;

/** The worst state of a mirror, whose `partitions` are those that need attention, stopped ones first. @param {any} mirror */
const stateOf = (mirror) => (mirror.state === "promoted" ? "promoted" : mirror.partitions[0]?.state || (mirror.error ? "failing" : "copying"));

/** @param {any} mirror */
const contact = (mirror) => (mirror.contact_seconds == null ? "–" : `${span(Math.round(mirror.contact_seconds))} ago`);

/** @param {any} mirror */
const lag = (mirror) => (mirror.lag_known ? short(mirror.lag_records) : "unknown");

/** A number that only an active mirror has. @param {string} key @param {(value: any) => string} format */
const ifActive = (key, format) => (mirror) => format(mirror.state === "active" ? mirror[key] : null);

/** @type {import("./ui.js").Column[]} */
const MIRRORS = [
  { key: "name", name: "Source", show: (row) => html`<a class="name" href=${to(["mirrors", row.name])}>${row.name}</a>` },
  { key: "state", name: "State", show: (row) => html`<${CopyState} state=${stateOf(row)} />` },
  { key: "topics", name: "Topics", wide: true, show: (row) => html`<code>${row.topics}</code>` },
  { key: "lag_records", name: "Lag", num: true, show: (row) => (row.state === "active" ? lag(row) : short(null)) },
  { key: "lag_seconds", name: "Time lag", num: true, wide: true, show: ifActive("lag_seconds", span) },
  { key: "contact_seconds", name: "Last contact", num: true, show: contact },
];

/** @type {import("./ui.js").Column[]} */
const PARTITIONS = [
  { key: "name", name: "Partition", show: (row) => html`<a class="name" href=${to(["topics", row.topic], { partition: row.partition })}>${row.name}</a>` },
  { key: "state", name: "State", show: (row) => html`<${CopyState} state=${row.state} />` },
  { key: "node", name: "Leader", wide: true, show: (row) => html`<${Who} node=${row.node} />` },
  { key: "end", name: "End here", num: count, wide: true },
  { key: "source_end", name: "End at the source", num: count, wide: true },
  { key: "lag_records", name: "Lag", num: count },
  { key: "lag_seconds", name: "Time lag", num: span },
  { key: "skipped_records", name: "Skipped", num: count, wide: true },
];

/** Why a mirror does not copy, with each reason once. @param {any} mirror */
function reasons(mirror) {
  const groups = new Map();
  for (const row of mirror.partitions) groups.set(`${row.state} ${row.reason}`, [...(groups.get(`${row.state} ${row.reason}`) || []), row]);
  const rows = [...groups.values()].map((same) => {
    const names = same.slice(0, 3).map((row) => `${row.topic}-${row.partition}`).join(", ") + (same.length > 3 ? " and others" : "");
    return { status: SIGNS[same[0].state], text: `${names} ${same.length > 1 ? "are" : "is"} ${same[0].state}:`, todo: same[0].reason };
  });
  return mirror.error ? [...rows, { status: "warn", text: "Topics and groups are not being copied:", todo: mirror.error }] : rows;
}

/** @param {{lines: string[]}} props */
const Lines = ({ lines }) => lines.map((line) => html`<p style="margin-bottom:8px;overflow-wrap:anywhere">${worded(line)}</p>`);

/** @param {{mirror: any}} props */
function Mirror({ mirror }) {
  const title = html`<div class="title"><h1>Mirror of ${mirror.name}</h1><${CopyState} state=${stateOf(mirror)} />
    <small style="overflow-wrap:anywhere">topics <code>${mirror.topics}</code>${mirror.groups && html`, groups <code>${mirror.groups}</code>`}${mirror.access && ", ACLs and quotas"}</small></div>`;
  if (mirror.state === "promoted") return html`${title}<p class="empty">This mirror was promoted. Its topics accept producers, and nothing more is copied.</p>`;
  const fact = (name, value, more) => html`<div class="fact"><dt>${name}</dt><dd>${value}</dd><dd class="more">${more}</dd></div>`;
  return html`${title}<${HealthProblems} rows=${reasons(mirror)} />
    <dl class="facts" style="margin-bottom:28px">${fact("Lag", lag(mirror), "offsets behind the source")}${fact("Time lag", span(mirror.lag_seconds), "since it was last caught up")}
      ${fact("Last contact", contact(mirror), "with the source")}${fact("Skipped", short(mirror.skipped_records), "offsets deleted before they were copied")}</dl>
    <${Sheet} title="Partitions"><${List} path="/api/mirrored" more=${{ mirror: mirror.name }} columns=${PARTITIONS} id=${(row) => row.name} sort="" what="partitions" /></${Sheet}>
    ${mirror.notes.length > 0 && html`<${Sheet} title="Not copied"><${Lines} lines=${mirror.notes} /></${Sheet}>`}
    <${Sheet} title="Promotion" more=${mirror.obstacles.length ? "a planned promotion would wait" : ""}><${Lines} lines=${mirror.obstacles} />
      <p class="soft" style="margin-bottom:8px">To switch to this cluster, stop the source's clients and run:</p><${Command} text=${`nebula mirror promote ${quoted(mirror.name)}`} /></${Sheet}>`;
}

/** The page. @param {{cluster: any}} props */
export function Mirrors({ cluster }) {
  const { parts: [name] } = useRoute();
  const { value, error } = useWatch("/api/mirrors?brief=1");
  const mirror = value?.mirrors.find((each) => each.name === name);
  if (mirror) return html`<${Mirror} mirror=${mirror} />`;
  return html`<div class="title"><h1>Mirrors</h1></div><${TopicTabs} at="mirrors" />
    ${name && value && html`<p class="note warn" role="status" style="margin-bottom:16px">There is no mirror “${name}”.</p>`}
    <${HealthProblems} rows=${cluster.troubles.filter(({ kind }) => kind === "mirror")} />
    ${error ? html`<${Wrong} error=${error} />` : !value ? html`<p class="empty">Loading…</p>`
      : value.mirrors.length ? html`<${Table} caption="Mirrors" columns=${MIRRORS} rows=${value.mirrors} id=${(row) => row.name} />`
        : html`<div class="empty"><p>There are no mirrors. A mirror follows a Kafka or Nebula cluster that the nodes' <code>--sources-file</code> names, with the same offsets:</p><${Command} text="nebula mirror create SOURCE --topics '.*' --groups '.*'" /></div>`}`;
}
