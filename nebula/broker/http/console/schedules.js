// @ts-check
/** Scheduled records: the topics that have some, and the schedules of one topic. */

import { html, useRef, useState } from "./vendor/preact.js";
import { clock, count, plural, printable, quoted, span } from "./format.js";
import { api, ask, to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Ask, Choice, Command, Copy, HealthProblems, List, State, Table, TopicTabs, Wrong } from "./ui.js";

/** @type {Record<string, string>} */
const SIGNS = { running: "ok", late: "warn", failing: "bad", paused: "note", loading: "warn", unavailable: "bad" };
/** Seconds of lateness from which a running topic is shown as late. */
const LATE_S = 5;
/** The schedules among which the node looks for a part of an ID. */
const SEARCHED = 1000;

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

/** A tab of a topic's page. The dialog outlasts the list, which a delivery may empty. @param {{name: string, writes: boolean}} props */
export function TopicSchedules({ name, writes }) {
  const [row, choose] = useState(/** @type {any} */ (null));
  return html`<${Pending} name=${name} cancel=${writes ? choose : undefined} />
    ${row && html`<${Ask} title=${`Cancel ${row.id}`} name="schedule-cancel" press="Cancel the schedule" grave body=${{ topic: name, id: row.id_base64 ? { base64: row.id_base64 } : row.id }} close=${() => choose(null)} />`}`;
}

/** @param {{name: string, cancel?: (row: any) => void}} props */
function Pending({ name, cancel }) {
  const { query } = useRoute();
  const { value, error } = useWatch(api(`/api/schedules/${encodeURIComponent(name)}`, { recurring: query.recurring, q: query.q }));
  const kept = useRef(null); // the filter keeps its focus while another list loads
  if (error) return html`<${Wrong} error=${error} />`;
  const topic = (kept.current = value?.status ?? kept.current);
  if (!topic) return html`<p class="empty">Loading…</p>`;
  if (topic.pending === 0 && !topic.error) return html`<div class="empty"><${Example} topic=${name}>No record is scheduled for this topic.</${Example}></div>`;
  const link = (row) => to(["topics", `__schedules.${name}`], { partition: "0", offset: row.offset, order: "oldest", open: `0/${row.offset}` });
  return html`${topic.error && html`<p class=${`note ${topic.state === "paused" ? "" : "warn"}`} role="status" style="margin-bottom:16px;overflow-wrap:anywhere">Records are waiting: ${topic.error}</p>`}
    <dl class="facts" style="margin-bottom:24px">
      <div class="fact"><dt>Delivery</dt><dd>${state(topic)}</dd></div>
      <div class="fact"><dt>Pending</dt><dd>${count(topic.pending)}</dd><dd class="more">neither delivered nor cancelled</dd></div>
      <div class="fact"><dt>Due</dt><dd>${count(topic.due)}</dd>${topic.due > 0 && html`<dd class="more">late by up to ${span(topic.late_s)}</dd>`}</div></dl>
    <div class="row" style="margin-bottom:8px"><input type="search" aria-label="ID or key contains" placeholder="ID or key contains" value=${query.q || ""} onInput=${(e) => ask({ q: e.target.value })} />
      <${Choice} on=${!!query.recurring} change=${(on) => ask({ recurring: on ? 1 : null })}>Only recurring</${Choice}></div>
    ${query.q && topic.pending > SEARCHED && html`<p class="soft" style="margin-bottom:8px">A whole ID is found among all schedules, and a part of one or a key among the first ${count(SEARCHED)}. You can also <a href=${to(["topics", `__schedules.${name}`], { key: query.q })}>search the log</a>, which has delivered ones too.</p>`}
    ${topic.next.length > 0 ? html`<${Table} caption=${`Schedules of ${name}`} rows=${topic.next} id=${(row) => row.offset} columns=${[
        { key: "id", name: "ID", show: (row) => html`<a class="name" href=${link(row)}>${row.id}</a>` },
        { key: "key", name: "Key", show: (row) => html`<span class="key text">${row.key}</span>` },
        { key: "preview", name: "Value", wide: true, show: (row) => html`<span class="mono text">${printable(row.preview)}</span>` },
        { key: "due_ms", name: "Due at", num: moment },
        ...(topic.next.some((row) => row.cron || row.every_ms) ? [{ key: "rule", name: "Recurs", show: rule }] : []),
        { key: "offset", name: "Offset", num: count, wide: true },
        { key: "cancel", name: "Action", show: (row) => (cancel ? html`<button type="button" aria-label=${`Cancel ${row.id}`} onClick=${() => cancel(row)}>Cancel…</button>`
          : html`<${Copy} text=${`nebula schedule cancel ${quoted(name)} ${quoted(row.id)}`}>Copy cancel command</${Copy}>`) }]} />
      ${topic.pending > topic.next.length && html`<p class="soft" style="margin:12px 0">These are ${count(topic.next.length)} of ${plural(topic.pending, "schedule")}.</p>`}`
      : query.q || query.recurring ? html`<p class="empty">No schedule matches.</p>`
      : topic.pending > 0 && html`<p class="soft">The schedules are listed if you may read this topic, and the console shows the contents of records.</p>`}`;
}

/** The page. A topic has a page here too, because its schedules can outlive it. @param {{cluster: any}} props */
export function Schedules({ cluster }) {
  const { parts: [name] } = useRoute();
  if (name) return html`<div class="title"><h1>Schedules of ${name}</h1></div><${TopicTabs} at="schedules" /><${TopicSchedules} name=${name} writes=${!!cluster.console?.writes} />`;
  return html`<div class="title"><h1>Schedules</h1></div><${TopicTabs} at="schedules" />
    <${HealthProblems} rows=${(cluster.troubles || []).filter((row) => row.kind === "schedule")} />
    <${List} path="/api/schedules" columns=${TOPICS} id=${(row) => row.topic} sort="topic" what="topics" empty=${html`<${Example} topic="reminders">No topic has scheduled records.</${Example}>`} />`;
}
