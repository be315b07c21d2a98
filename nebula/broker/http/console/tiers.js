// @ts-check
/** Tiered storage: the bucket with its topics, and the partitions of one topic. */

import { html } from "./vendor/preact.js";
import { bytes, count, plural } from "./format.js";
import { api, to } from "./route.js";
import { useWatch } from "./store.js";
import { Command, HealthProblems, List, State, Table, TopicTabs, Who, Wrong } from "./ui.js";

/** @param {{cluster: any, of?: string}} props `of`: leave out the problems of other topics' partitions. */
function Problems({ cluster, of }) {
  const concerns = ({ about }) => !of || about.replace(/-\d+$/, "") === of || cluster.nodes.some(({ node }) => node === about);
  return html`<${HealthProblems} rows=${(cluster.troubles || []).filter((row) => ["store", "tier"].includes(row.kind) && concerns(row))} />`;
}

/** @param {{totals: any, children?: any}} props */
const Totals = ({ totals, children }) => html`<dl class="facts" style="margin-bottom:24px">
    <div class="fact"><dt>In the bucket</dt><dd>${bytes(totals.stored_bytes)}</dd><dd class="more">${plural(totals.partitions, "partition")}</dd></div>
    <div class="fact"><dt>Pending</dt><dd>${bytes(totals.pending_bytes)}</dd><dd class="more">not uploaded yet</dd></div>${children}</dl>
  ${totals.unreported > 0 && html`<p class="note warn" role="status" style="margin-bottom:16px">These sums omit ${plural(totals.unreported, "partition")} whose leader is unreachable or has not listed the bucket yet.</p>`}`;

/** @type {import("./ui.js").Column[]} */
const TOPICS = [
  { key: "topic", name: "Topic", show: (row) => html`<a class="name" href=${to(["topics", row.topic, "tiers"])}>${row.topic}</a>` },
  { key: "uploads", name: "Uploads", show: (row) => (!row.uploads ? html`<${State} is="note">paused</${State}>` : row.unreported ? html`<${State} is="warn">unknown</${State}>` : "enabled") },
  { key: "partitions", name: "Partitions", num: count, wide: true },
  { key: "local_bytes", name: "On disk", num: bytes, wide: true },
  { key: "stored_bytes", name: "In the bucket", num: bytes },
  { key: "pending_bytes", name: "Pending", num: bytes },
];

/** @type {import("./ui.js").Column[]} */
const PARTITIONS = [
  { key: "partition", name: "Partition", show: (row) => row.partition },
  { key: "leader", name: "Leader", wide: true, show: (row) => html`<${Who} node=${row.leader} />` },
  { key: "start", name: "Log start", num: count, wide: true },
  { key: "local_start", name: "Local start", num: count },
  { key: "uploaded", name: "Uploaded", num: count },
  { key: "end", name: "End", num: count, wide: true },
  { key: "local_bytes", name: "On disk", num: bytes, wide: true },
  { key: "stored_bytes", name: "Bucket", num: bytes },
  { key: "pending_bytes", name: "Pending", num: bytes },
];

/** A tab of a topic's page. @param {{name: string, cluster: any}} props */
export function TopicTiers({ name, cluster }) {
  const { value: topic, error } = useWatch(`/api/tiers/${encodeURIComponent(name)}`);
  if (error) return html`<${Wrong} error=${error} />`;
  if (!topic) return html`<p class="empty">Loading…</p>`;
  return html`<${Problems} cluster=${cluster} of=${name} />
    ${!topic.uploads && html`<p class="note" style="margin-bottom:16px">Uploads and local retention are paused by <code>remote.log.copy.disable</code>.</p>`}
    <${Totals} totals=${topic}><div class="fact"><dt>On disk</dt><dd>${bytes(topic.local_bytes)}</dd><dd class="more">for each replica</dd></div></${Totals}>
    <${Table} caption=${`Tiered storage of ${name}`} rows=${topic.rows} id=${(row) => row.partition} columns=${PARTITIONS} />
    <p class="soft" style="margin-top:12px">The bucket has the offsets before “Uploaded”. Those before “Local start” are read from there.</p>`;
}

/** The page. @param {{cluster: any}} props */
export function Tiers({ cluster }) {
  const { value } = useWatch(api("/api/tiers", { sort: "topic" }));
  const empty = value?.url ? html`<p>No topic uses tiered storage yet. To keep only the last hour of one on disk:</p><${Command} text="nebula topic create clicks -c remote.storage.enable=true -c local.retention.ms=3600000" />`
    : html`<p>This node has no bucket. To move old records to an S3-compatible store, start every node with:</p><${Command} text="--tier s3://BUCKET/PREFIX --tier-keys-file s3.env" />`;
  return html`<div class="title"><h1>Tiered storage</h1>${value?.url && html`<small style="overflow-wrap:anywhere">${value.url}</small>`}</div><${TopicTabs} at="tiers" />
    <${Problems} cluster=${cluster} />${value?.total > 0 && html`<${Totals} totals=${value.totals} />`}
    <${List} path="/api/tiers" columns=${TOPICS} id=${(row) => row.topic} sort="topic" what="topics" empty=${empty} />`;
}
