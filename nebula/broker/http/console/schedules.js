// @ts-check
/** Scheduled records: the topics that have some, and the schedules of one topic. */

import { html } from "./vendor/preact.js";
import { clock, count, plural, quoted, span } from "./format.js";
import { to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Command, HealthProblems, List, State, Table, TopicTabs, Wrong } from "./ui.js";

/** @type {Record<string, string>} */
const SIGNS = { running: "ok", late: "warn", failing: "bad", paused: "note", loading: "warn", unavailable: "bad" };
/** Seconds of lateness from which a running topic is shown as late. */
const LATE_S = 5;

/** @param {any} row */
const state = (row) => (row.state === "running" && row.late_s >= LATE_S ? "late" : row.state);
/** @param {number | null} ms */
const moment = (ms) => (ms == null ? "–" : clock(ms / 1000));
/** @type {[string, number][]} */
const UNITS_MS = [["day", 86400000], ["hour", 3600000], ["minute", 60000], ["second", 1000], ["millisecond", 1]];

/** The rule of a recurring schedule. An interval is exact, in the largest unit that divides it. @param {any} row */
function rule(row) {
  if (row.cron) return html`<code>${row.cron}</code> ${row.zone}`;
  const unit = row.every_ms && UNITS_MS.find(([, ms]) => row.every_ms % ms === 0);
  return unit ? `every ${plural(row.every_ms / unit[1], unit[0])}` : "no";
}

/** @param {{topic: string, children?: any}} props */
const Example = ({ topic, children }) => html`<p>${children} To schedule one with the Python client:</p>
  <${Command} text=${`client.publish(${JSON.stringify(topic)}, "key", "value", at=timedelta(hours=1))`} />
  <p>To deliver one every night:</p>
  <${Command} text=${`client.publish(${JSON.stringify(topic)}, "key", "value", cron="0 3 * * *", schedule_id="nightly")`} />`;

/** @type {import("./ui.js").Column[]} */
const TOPICS = [
  { key: "topic", name: "Topic", show: (row) => html`<a class="name" href=${to(["schedules", row.topic])}>${row.topic}</a>` },
  { key: "state", name: "State", show: (row) => html`<${State} is=${SIGNS[state(row)]}>${state(row)}</${State}>` },
  { key: "pending", name: "Pending", num: count },
  { key: "due", name: "Due", num: count, wide: true },
  { key: "late_s", name: "Late by", num: span },
  { key: "next_due_ms", name: "First due", num: moment, wide: true },
];

/** A tab of a topic's page. @param {{name: string}} props */
export function TopicSchedules({ name }) {
  const { value, error } = useWatch(`/api/schedules/${encodeURIComponent(name)}`);
  if (error) return html`<${Wrong} error=${error} />`;
  const topic = value?.status;
  if (!topic) return html`<p class="empty">Loading…</p>`;
  if (topic.pending === 0 && !topic.error) return html`<div class="empty"><${Example} topic=${name}>No record is scheduled for this topic.</${Example}></div>`;
  const link = (row) => to(["topics", `__schedules.${name}`], { partition: "0", offset: row.offset, order: "oldest", open: `0/${row.offset}` });
  return html`${topic.error && html`<p class=${`note ${topic.state === "paused" ? "" : "warn"}`} role="status" style="margin-bottom:16px;overflow-wrap:anywhere">Records are waiting: ${topic.error}</p>`}
    <dl class="facts" style="margin-bottom:24px">
      <div class="fact"><dt>Delivery</dt><dd>${state(topic)}</dd></div>
      <div class="fact"><dt>Pending</dt><dd>${count(topic.pending)}</dd><dd class="more">neither delivered nor cancelled</dd></div>
      <div class="fact"><dt>Due</dt><dd>${count(topic.due)}</dd>${topic.due > 0 && html`<dd class="more">late by up to ${span(topic.late_s)}</dd>`}</div></dl>
    ${topic.next.length > 0 ? html`<${Table} caption=${`Schedules of ${name}`} rows=${topic.next} id=${(row) => row.offset} columns=${[
        { key: "id", name: "ID", show: (row) => html`<a class="name" href=${link(row)}>${row.id}</a>` },
        { key: "due_ms", name: "Due at", num: moment },
        { key: "rule", name: "Recurs", show: rule },
        { key: "offset", name: "Offset", num: count, wide: true }]} />
      <p class="soft" style="margin:12px 0">${topic.pending > topic.next.length && `These are the first ${count(topic.next.length)} of ${plural(topic.pending, "schedule")}. `}To cancel a schedule, which discards its record and ends its recurrence:</p>
      <${Command} text=${`nebula schedule cancel ${quoted(name)} ID`} />`
      : topic.pending > 0 && html`<p class="soft">The schedules are listed if you may read this topic, and the console shows the contents of records.</p>`}`;
}

/** The page. A topic has a page here too, because its schedules can outlive it. @param {{cluster: any}} props */
export function Schedules({ cluster }) {
  const { parts: [name] } = useRoute();
  if (name) return html`<div class="title"><h1>Schedules of ${name}</h1></div><${TopicTabs} at="schedules" /><${TopicSchedules} name=${name} />`;
  return html`<div class="title"><h1>Schedules</h1></div><${TopicTabs} at="schedules" />
    <${HealthProblems} rows=${(cluster.troubles || []).filter((row) => row.kind === "schedule")} />
    <${List} path="/api/schedules" columns=${TOPICS} id=${(row) => row.topic} sort="topic" what="topics" empty=${html`<${Example} topic="reminders">No topic has scheduled records.</${Example}>`} />`;
}
