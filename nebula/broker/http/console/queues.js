// @ts-check
/** A share group as a queue: its jobs by state, and dead letters that can be sent back. */

import { html, useState } from "./vendor/preact.js";
import { clock, count, plural, printable, quoted, short, span } from "./format.js";
import { to } from "./route.js";
import { Ask, Choice, Command, Incomplete, Sheet, Table, lazy } from "./ui.js";

const RetryErrors = lazy(() => import("./jobs.js"), "RetryErrors");

/** @param {{topic: string, group?: string, close: () => void}} props */
export function Resend({ topic, group, close }) {
  const [all, setAll] = useState(false);
  return html`<${Ask} title=${`Send back the dead letters in ${topic}`} name="topic-resend" press="Send back" body=${{ topic, group, all_groups: all }} close=${close} stays>
    <p class="soft">Fix the cause of the failures first. This sends every letter ${group ? `of ${group} that was not sent yet` : "that was not sent yet, of all groups and whatever a search shows"}. The letters stay in this topic, and the group ${topic}-resent records which of them were sent back.</p>
    <${Choice} on=${all} change=${setAll}>${ALL_GROUPS}</${Choice}></${Ask}>`;
}

export const ALL_GROUPS = "Send them to all groups of their topic (--all-groups)";

/** @param {string} group @returns {import("./ui.js").Column[]} */
const errorColumns = (group) => [
  { key: "error", name: "Newest error of its kind", show: (row) => html`<a style="overflow-wrap:anywhere" href=${to(["groups", group, "jobs"], { state: "dead", error: row.filter })}>${row.pattern ? printable(row.error) : "Other errors"}</a>` },
  { key: "letters", name: "Letters", num: count },
  { key: "topic", name: "Topic", wide: true, show: (row) => html`<span class="nowrap">${row.topic}</span>` },
  { key: "newest_ms", name: "Newest", wide: true, show: (row) => html`<span class="nowrap">${clock(row.newest_ms / 1000)}</span>` },
];

/** A group's dead letters by topic and by error. @param {{group: any, resend?: (topic: string) => void}} props */
export function DeadLetters({ group: { group, queue, failures }, resend }) {
  const { dead_letters: total, uncounted, topics, errors } = failures;
  return html`<${Sheet} title="Dead letters" more=${uncounted ? `${plural(uncounted, "partition")} not counted` : ""}>
    ${topics.map(({ topic, letters }) => html`<p class="row" style="margin-bottom:8px"><span><a href=${to(["topics", topic])}>${topic}</a> holds ${plural(letters, "dead letter")} of this group.</span>
      ${resend && html`<button type="button" onClick=${() => resend(topic)}>Send back…</button>`}</p>
      ${!resend && html`<${Command} text=${`nebula topic resend ${topic} --group ${quoted(group)} --yes`} />`}`)}
    ${errors.length > 0 && html`<${Table} caption="Dead letters by error" columns=${errorColumns(group)} rows=${errors} id=${(row) => `${row.topic} ${row.pattern}`} />`}
    <${Incomplete} why=${failures.errors_incomplete} usual />
    ${!total && html`<p class="soft">${uncounted ? "None was found so far." : "None is waiting to be sent back."}</p>`}
    ${queue && !queue.dead_letter_topic && html`<p class="soft" style="margin:8px 0">Jobs that the broker gives up are not recorded${queue.given_up ? `: ${count(queue.given_up)} under the current leaders` : ""}. To keep them in a topic:</p>
      <${Command} text=${`nebula group alter ${quoted(group)} --unset errors.deadletterqueue.topic.name`} />`}</${Sheet}>`;
}

/** @param {{group: any, resend?: (topic: string) => void}} props */
export function Queue({ group, resend }) {
  const { queue, failures } = group;
  const counted = queue.partitions.length > 0;
  const list = (query) => to(["groups", group.group, "jobs"], query);
  const fact = (name, state, number, more) => html`<div class="fact"><dt><a href=${list({ state })}>${name}</a></dt><dd>${short(number)}</dd><dd class="more">${more}</dd></div>`;
  const onlyDelayed = queue.next_due_s != null && failures.waiting_retries === queue.delayed;
  return html`<${Sheet} title="Jobs" more=${queue.uncounted ? `${plural(queue.uncounted, "partition")} not counted` : ""}><dl class="facts">
        ${fact("Ready", "ready", counted ? queue.ready : null, `${queue.ready && !queue.ready_is_exact ? "at most; " : ""}${group.restrictions?.paused ? "held back by the pause" : group.trouble && group.members.length ? "due, but not acquired" : "waiting for a worker"}`)}${fact("Running", "running", counted ? queue.running : null, `acquired by ${plural(group.members.length, "worker")}`)}
        ${fact("Waiting retries", "retrying", failures.waiting_retries, onlyDelayed ? `the next is due in ${span(queue.next_due_s)}` : "failed or postponed")}
        ${fact("Dead letters", "dead", failures.dead_letters || (failures.uncounted ? null : 0), `${failures.uncounted ? "or more; " : ""}failed for good, and not sent back`)}</dl>
      ${failures.retry_errors?.length > 0 && html`<${RetryErrors} rows=${failures.retry_errors} list=${list} />`}<${Incomplete} why=${failures.retry_errors_incomplete} usual /></${Sheet}>
    <${DeadLetters} group=${group} resend=${resend} />
    ${counted && html`<${Sheet} title="Partitions"><${Table} caption="Jobs by partition" rows=${queue.partitions} id=${(row) => `${row.topic}-${row.partition}`} columns=${[
      { key: "partition", name: "Partition", show: (row) => html`<a class="name" href=${to(["topics", row.topic], { partition: row.partition })}>${row.topic}-${row.partition}</a>` },
      { key: "ready", name: "Ready", num: count }, { key: "running", name: "Running", num: count }, { key: "delayed", name: "Delayed", num: count },
      { key: "next_due_s", name: "Next due in", num: span, wide: true }]} /></${Sheet}>`}`;
}
