// @ts-check
/** Consumer groups: lag, assignments and the causes of rebalances. */

import { html, useState } from "./vendor/preact.js";
import { Configs } from "./configs.js";
import { clock, count, local, plural, printable, quoted, short, span } from "./format.js";
import { Plot } from "./plot.js";
import { DeadLetters, Queue, Resend } from "./queues.js";
import { to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Ask, Command, Copy, List, Sheet, Sign, State, Table, Tabs, Wrong, NoRight, lazy, useWide } from "./ui.js";

const Jobs = lazy(() => import("./jobs.js"), "Jobs");
const Pause = lazy(() => import("./jobs.js"), "Pause");
const WaitingKeys = lazy(() => import("./jobs.js"), "WaitingKeys");
const KINDS = { share: "queue (share)" };
const TREND = { rising: "↗ rising", falling: "↘ falling", steady: "→ steady" };

/** @param {{row: any}} props */
const Behind = ({ row }) => (row.seconds == null ? "–" : row.seconds < 1 ? html`<span class="soft nowrap">up to date</span>` : span(row.seconds));

/**
 * A group's problem as a sentence, or "". The nodes report a group without members only after five minutes, because its consumers may commit
 * without joining it. A queue's workers always join. Delayed jobs count as lag, but not as time lag.
 * @param {any} group @param {number} members
 */
function problemOf({ protocol, lag, seconds, trouble, queue }, members) {
  const waiting = queue?.ready_is_exact ? plural(queue.ready, "job is", "jobs are") : `At most ${plural(lag, "job is", "jobs are")}`;
  if (protocol === "share" && !members && lag > 0 && seconds > 0) return `${waiting} waiting, and no worker is running.`;
  return trouble ? `${trouble.replace(/^(a|no|other|the) /, (word) => word[0].toUpperCase() + word.slice(1))}.` : "";
}

/** Kafka's state Empty means "without members", which would read as "without jobs". @param {{group: any, problem: string}} props */
const GroupState = ({ group: { state, protocol }, problem }) =>
  html`<span title=${`Kafka's state: ${state}`}><${State} is=${state} sign=${problem && "warn"}>${state === "Empty" && (protocol === "share" ? "no workers" : "no members")}</${State}></span>`;

/** @param {any} row */
const rowProblem = (row) => problemOf(row, row.members);

/** @type {import("./ui.js").Column[]} */
const COLUMNS = [
  { key: "group", name: "Group", show: (row) => html`<a class="name" href=${to(["groups", row.group])}>${row.group}</a>${row.paused && html` <span class="tag">paused</span>`}${rowProblem(row) && html`<p class="narrow warn">${rowProblem(row)}</p>`}` },
  { key: "protocol", name: "Protocol", wide: true, show: (row) => KINDS[row.protocol] || row.protocol || "classic" },
  { key: "state", name: "State", wide: true, show: (row) => html`<${GroupState} group=${row} problem=${rowProblem(row)} />` },
  { key: "members", name: "Members", num: count, wide: true },
  { key: "lag", name: "Lag", num: short },
  { key: "seconds", name: "Time lag", num: true, show: (row) => html`<${Behind} row=${row} />` },
  { key: "dead_letters", name: "Dead letters", num: true, show: (row) => html`<span class=${row.dead_letters ? "warn" : "soft"}>${short(row.dead_letters)}</span>` },
  { key: "trend", name: "Trend", wide: true, sorts: false, show: (row) => html`<span class="nowrap">${TREND[row.trend] || "–"}</span>` },
  { key: "topics", name: "Topics", wide: true, sorts: false, show: (row) => row.topics.map((topic, at) => html`${at ? ", " : ""}<a href=${to(["topics", topic])}>${topic}</a>`) },
  { key: "trouble", name: "Problem", wide: true, sorts: false, show: (row) => html`<p class="warn problem">${rowProblem(row)}</p>` },
];

/** `start` is the partition that the form begins with. @param {{group: any, start?: any, close: () => void}} props */
function Reset({ group, start, close }) {
  const topics = [...new Set(group.partitions.map(({ topic }) => topic))].sort((a, b) => Number(a === `retry.${group.group}`) - Number(b === `retry.${group.group}`));
  const [picked, setTopic] = useState(start?.topic);
  const topic = picked ?? topics[0] ?? "";
  const [partition, setPartition] = useState(start ? String(start.partition) : "");
  const [where, setWhere] = useState(start ? "offset" : "earliest");
  const [time, setTime] = useState(local(Date.now() / 1000 - 3600));
  const [offset, setOffset] = useState(String(start?.committed ?? ""));
  const rows = useWatch(topic ? `/api/topics/${encodeURIComponent(topic)}` : null).value?.partitions ?? group.partitions.filter((row) => row.topic === topic);
  const choose = (chosen) => (setPartition(chosen), chosen === "" && ["offset", "next"].includes(where) && setWhere("earliest"));
  const pick = (event) => (setTopic(event.target.value.trim()), choose(""));
  const target = where === "offset" ? { to: { [partition]: Number(offset) } } : { to: where === "time" ? new Date(time).getTime() / 1000 : where, ...(partition === "" ? {} : { partition: Number(partition) }) };
  const body = !topic || (where === "offset" && !/^\d+$/.test(offset)) ? null : { group: group.group, topic, ...target };
  return html`<${Ask} title=${`Reset offsets of ${group.group}`} name="group-reset" press="Reset" close=${close} body=${group.members.length ? null : body}>
    ${group.members.length > 0 && html`<p class="note warn">The group has ${plural(group.members.length, "active member")}. Stop the consumers first: offsets can be reset only while the group is empty.</p>`}
    <div class="filter"><label class="field"><span>Topic</span>${topics.length ? html`<select value=${topic} onChange=${pick}>${topics.map((one) => html`<option value=${one} selected=${one === topic}>${one}</option>`)}</select>`
        : html`<input value=${topic} onInput=${pick} spellcheck=${false} autocapitalize="off" autofocus />`}</label>
      <label class="field"><span>Partition</span><select value=${partition} onChange=${(e) => choose(e.target.value)}><option value="">all</option>${rows.map((row) => html`<option value=${row.partition}>${row.partition}</option>`)}</select></label>
      <label class="field"><span>Reset to</span><select value=${where} onChange=${(e) => setWhere(e.target.value)}><option value="earliest">earliest</option><option value="latest">latest</option><option value="time">a time</option><option value="offset" disabled=${partition === ""}>an offset</option><option value="next" disabled=${partition === ""}>skip 1 record</option></select></label></div>
    ${where === "time" && html`<label class="field"><span>Time</span><input type="datetime-local" step="1" value=${time} onChange=${(e) => e.target.value && setTime(e.target.value)} /></label>`}
    ${where === "offset" && html`<div class="part"><label class="field"><span>Offset</span><input inputmode="numeric" value=${offset} onInput=${(e) => setOffset(e.target.value.trim())} /></label>
      <button type="button" onClick=${() => setWhere("next")}>Skip one record</button></div>`}</${Ask}>`;
}

/** Partition numbers as ranges: "0-5, 8". @param {number[]} all */
const ranges = (all) => [...all].sort((a, b) => a - b).reduce((/** @type {number[][]} */ runs, one) => (runs.at(-1)?.[1] === one - 1 ? void (runs[runs.length - 1][1] = one) : runs.push([one, one]), runs), [])
  .map(([from, until]) => (from === until ? from : `${from}–${until}`)).join(", ");

/** The label that distinguishes members of one program: the instance ID, or the end of the member ID. @param {any} member */
const nameOf = ({ client, member, instance }) => (client ? `${client} ${instance || `…${member.slice(-6)}`}` : instance || member);

/** Whether the member is alive, as far as the coordinator knows. @param {{row: any}} props */
const Life = ({ row }) => html`<${Sign} is=${row.connected === false || row.heard_s > 10 ? "warn" : "ok"} word="" /> ${row.connected === false ? "connection closed, " : ""}${row.heard_s < 1 ? "just now" : `${span(row.heard_s)} ago`}${row.given_up_in_s != null && (row.connected === false || row.heard_s > 10) ? `, session expires in ${span(row.given_up_in_s)}` : ""}`;

/** @type {import("./ui.js").Column[]} */
const MEMBERS = [
  { key: "member", name: "Member", show: (row) => html`<b title=${row.member}>${nameOf(row)}</b>` },
  { key: "host", name: "Host", wide: true, show: (row) => row.host },
  { key: "epoch", name: "Epoch", num: count, wide: true },
  { key: "reads", name: "Assignment", show: (row) => row.reads.map(({ topic, partitions }, at) => html`${at ? "; " : ""}${topic} <span style="display:inline-block">${ranges(partitions)}</span>`) },
  { key: "lag", name: "Lag", num: count },
  { key: "heard", name: "Last heartbeat", show: (row) => html`<${Life} row=${row} />` },
];

/** @param {{group: any}} props */
function Members({ group }) {
  const { protocol } = group;
  const columns = MEMBERS.filter(({ key }) => (key !== "epoch" || protocol !== "classic") && (key !== "lag" || protocol !== "share"));
  return html`<${Sheet} title=${protocol === "share" ? "Workers" : "Members"} more=${`${protocol === "classic" ? "generation" : `${protocol} protocol, epoch`} ${group.generation}, coordinator ${group.coordinator}`}>
    ${group.members.length ? html`<${Table} caption="Members" columns=${columns} rows=${group.members} id=${(row) => row.member} />` : html`<p class="soft">${protocol === "share" ? "No worker is running." : "The group has no active members."}</p>`}</${Sheet}>`;
}

/** A rebalance without a duration is either `running`, or another one has replaced it. @param {{row: any, running: boolean}} props */
function Rebalance({ row: { at, text, seconds, members, members_after: after }, running }) {
  const outcome = seconds == null ? (running ? "In progress" : "Superseded by another rebalance") : `Took ${span(seconds || 1e-6)}, ${after === members ? "" : `${members} → `}${plural(after, "member")}`;
  return html`<li><time>${clock(at)}</time><${Sign} is=${running || seconds > 10 ? "warn" : "note"} word="" /><div><p>${text}</p><p class="soft">${outcome}</p></div></li>`;
}

/** @param {{group: any, reset?: (row: any) => void, resend?: (topic: string) => void}} props */
function Lag({ group, reset, resend }) {
  const wide = useWide();
  /** The members of each partition; a share group may have several. @type {Map<string, string[]>} */
  const readers = new Map();
  for (const member of group.members)
    for (const { topic, partitions } of member.reads)
      for (const at of partitions) readers.get(`${topic}-${at}`)?.push(nameOf(member)) || readers.set(`${topic}-${at}`, [nameOf(member)]);
  const who = (names) => (!names ? html`<span class="soft">unassigned</span>` : names.length > 2 ? plural(names.length, "member") : names.join(", "));
  return html`<div class="grid over group"><div class="stack"><${Members} group=${group} />
      ${group.failures?.waiting_retries > 0 && html`<${WaitingKeys} group=${group} />`}
      ${group.failures?.dead_letters > 0 && html`<${DeadLetters} group=${group} resend=${resend} />`}
      <${Sheet} title="Partitions"><${Table} caption="Partitions" rows=${group.partitions} id=${(row) => `${row.topic}-${row.partition}`} columns=${[
        { key: "p", name: "Partition", show: (row) => html`<a class="name" href=${to(["topics", row.topic], { partition: row.partition, offset: row.committed, order: "oldest" })} title="The next records">${row.topic}-${row.partition}</a>` },
        { key: "committed", name: "Committed offset", num: count, wide: true }, { key: "end", name: "End offset", num: count, wide: true },
        { key: "lag", name: "Lag", num: count }, { key: "s", name: "Time lag", num: true, show: (row) => html`<${Behind} row=${row} />` },
        ...(group.partitions.some((row) => row.retry_offset != null) ? [{ key: "retry", name: "Waits for a retry", show: (row) => row.retry_offset != null && html`<a href=${to(["topics", row.topic], { partition: row.partition, offset: row.retry_offset, order: "oldest" })}>offset ${count(row.retry_offset)}</a>${row.finished > 0 && html`<span class="soft">; ${group.waiting?.finished_is_exact ? "" : "at most "}${plural(row.finished, "later record")} finished</span>`}` }] : []),
        { key: "m", name: "Member", wide: true, show: (row) => who(readers.get(`${row.topic}-${row.partition}`)) },
        ...(reset && !group.members.length ? [{ key: "r", name: "Offset", show: (row) => html`<button type="button" class="bare" aria-label=${`Set the offset of ${row.topic}-${row.partition}`} onClick=${() => reset(row)}>Set…</button>` }] : [])]} /></${Sheet}></div>
      <${Sheet} title="Lag in records" more=${group.history?.lag?.length > 1 ? `the last ${span(group.history.step_s * (group.history.lag.length - 1))}` : ""}>${group.history?.lag?.length > 1 ? html`<${Plot} name="Lag in records" values=${group.history.lag} step=${group.history.step_s} until=${group.at} high=${wide ? 260 : 150} />${group.history.lag.includes(null) && html`<p class="soft">The lag was not measured during the gaps, for example because no console was open.</p>`}` : html`<p class="soft">The graph appears after the first minute.</p>`}</${Sheet}>
      <${Sheet} title="Rebalances">${group.rebalances.length ? html`<ol class="events">${group.rebalances.map((one, at) => html`<${Rebalance} row=${one} running=${!at && one.seconds == null && (group.waits_s != null || group.protocol !== "classic")} />`)}</ol>` : html`<p class="soft">None since ${group.coordinator} became the coordinator.</p>`}</${Sheet}></div>`;
}

/** @param {any} group */
function summary({ queue, restrictions, topics, lag, seconds, trend, caught_up_in_s: soon }) {
  if (queue) return `A queue (share group)${topics.length ? ` on ${topics.join(", ")}` : ""}${restrictions?.fair ? ", whose keys take turns" : ""}${restrictions?.limits ? `, ${restrictions.limits}` : ""}`;
  if (!lag) return lag == null ? "The lag is not known." : "No lag";
  return `Lag of at most ${plural(lag, "record")}${seconds ? `, the oldest ${span(seconds)} old` : ""}${trend ? `, ${trend}` : ""}${soon ? `, caught up in about ${span(soon)}` : ""}`;
}

/** @param {{name: string, tab?: string, writes: boolean}} props */
function Group({ name, tab, writes }) {
  const { value: group, error } = useWatch(`/api/groups/${encodeURIComponent(name)}`);
  const [open, setOpen] = useState("");
  const [start, setStart] = useState(null);
  const [resending, setResending] = useState("");
  if (error) return html`<div class="title"><h1>${printable(name)}</h1></div><${Wrong} error=${error} /><p style="margin-top:12px"><a href="#/groups">All groups</a></p>`;
  if (!group) return html`<div class="title"><h1>${printable(name)}</h1></div><p class="empty">Loading…</p>`;
  const { queue, configs = [] } = group;
  const { paused, paused_until_ms: until } = group.restrictions || {};
  const reset = (row) => (setStart(row), setOpen("reset"));
  const close = () => setOpen("");
  const resend = writes ? setResending : undefined;
  const onlyDelayed = queue && !queue.ready && !queue.uncounted && !group.members.length; // they count as lag, but no worker could take them
  const problem = onlyDelayed ? "" : problemOf(group, group.members.length);
  return html`<div class="title"><h1>${printable(name)}</h1><small>${summary(group)}</small>
      <${GroupState} group=${group} problem=${problem} />${writes && html`<span class="row" style="margin-left:auto">${queue && html`<button type="button" onClick=${() => setOpen("pause")}>${paused ? "Resume" : "Pause"}…</button>`}<button type="button" onClick=${() => reset(null)}>Reset…</button><button type="button" class="grave" onClick=${() => setOpen("delete")}>Delete…</button></span>`}</div>
    ${problem && html`<p class="note warn" role="status" style="margin-bottom:20px"><${Sign} is="warn" word="" /> ${problem}</p>`}
    ${paused && html`<p class="note warn" role="status" style="margin-bottom:20px"><${Sign} is="off" word="" /> The queue is paused until ${until ? clock(until / 1000) : "it is resumed"}. No job starts.</p>`}
    <${Tabs} label=${name} at=${tab || "status"} tabs=${[["status", queue ? "Status" : "Lag and members", to(["groups", name])], ["jobs", "Jobs", to(["groups", name, "jobs"])], ...(configs.length ? [["settings", "Configs", to(["groups", name, "settings"])]] : [])]} />
    ${tab === "settings" && configs.length ? html`<${Configs} kind="group" name=${name} configs=${configs} writes=${writes} />`
      : tab === "jobs" ? html`<${Jobs} group=${group} writes=${writes} />`
      : queue ? html`<div class="grid parts queue"><${Queue} group=${group} resend=${resend} /><${Members} group=${group} /></div>`
      : html`<${Lag} group=${group} reset=${writes ? reset : undefined} resend=${resend} />`}
    ${open === "reset" && html`<${Reset} group=${group} start=${start} close=${close} />`}${resending && html`<${Resend} topic=${resending} group=${name} close=${() => setResending("")} />`}
    ${open === "pause" && html`<${Pause} group=${name} paused=${paused} close=${close} />`}
    ${open === "delete" && html`<${Ask} title=${`Delete ${name}`} name="group-delete" press="Delete the group and its offsets" grave body=${{ group: name }} close=${close} done=${() => (location.hash = "#/groups")} />`}`;
}

/** Seconds after which a transaction that blocks consumers gets a warning, and an error. The first is the clients' default timeout. */
const [SLOW_S, STUCK_S] = [60, 300];

/** @param {{row: any}} props */
function TransactionState({ row }) {
  const blocks = row.holds_up.length > 0;
  if (row.state === "Hanging") return html`<${State} is="bad">Hanging</${State}>`;
  if (row.open_s > (row.timeout_s ?? Infinity)) return html`<${State} is="bad">Timed out</${State}>`;
  if (blocks && row.open_s > SLOW_S) return html`<${State} is=${row.open_s > STUCK_S ? "bad" : "warn"}>Blocking</${State}>`;
  return html`<${State} is=${row.state} />`;
}

/** @type {import("./ui.js").Column[]} */
const TRANSACTIONS = [
  { key: "transaction", name: "Transaction", show: (row) => html`<b style="overflow-wrap:anywhere">${row.transaction}</b>` },
  { key: "state", name: "State", show: (row) => html`<${TransactionState} row=${row} />` },
  { key: "open_s", name: "Open for", num: span },
  { key: "timeout_s", name: "Timeout", num: span, wide: true },
  { key: "holds_up", name: "Blocked partitions", wide: true, sorts: false, show: (row) => row.holds_up.join(", ") },
  { key: "groups", name: "Affected groups", wide: true, sorts: false, show: (row) => row.groups.map((group, at) => html`${at ? ", " : ""}<a href=${to(["groups", group])}>${group}</a>`) },
];

/** @param {{writes: boolean}} props */
function Transactions({ writes }) {
  const [chosen, choose] = useState(null);
  const action = { key: "abort", name: "Action", sorts: false, show: (row) => (writes
    ? html`<button type="button" aria-label=${`Abort ${row.transaction}`} onClick=${() => choose(row)}>Abort…</button>`
    : html`<${Copy} text=${`nebula txn abort ${quoted(row.transaction)}`}>Copy abort command</${Copy}>`) };
  return html`<div class="title"><h1>Open transactions</h1><small>Consumers with read_committed wait until they end.</small></div><${Views} at="transactions" />
    <${List} path="/api/transactions" columns=${[...TRANSACTIONS, action]} id=${(row) => row.producer} sort="-open_s" what="transactions" empty="No transaction is open." />
    ${chosen && html`<${Ask} title=${`Abort ${chosen.transaction}`} name="transaction-abort" press="Abort" grave body=${{ transaction: chosen.transaction }} close=${() => choose(null)}>
      ${chosen.holds_up.length > 0 && html`<p>It blocks ${chosen.holds_up.join(", ")}.</p>`}</${Ask}>`}`;
}

/** @param {{at: string}} props */
const Views = ({ at }) => html`<${Tabs} label="Groups and transactions" at=${at} tabs=${[["groups", "Groups", "#/groups"], ["transactions", "Open transactions", to(["groups"], { view: "transactions" })]]} />`;

/** The page. @param {{cluster: any}} props */
export function Groups({ cluster }) {
  const { parts: [name, tab], query } = useRoute();
  const { value: me } = useWatch("/api/me");
  if (name) return html`<${Group} key=${name} name=${name} tab=${tab} writes=${!!cluster.console?.writes} />`;
  if (query.view === "transactions") return html`<${Transactions} writes=${!!cluster.console?.writes} />`;
  return html`<div class="title"><h1>Groups</h1></div>${cluster.nodes.length > 0 && html`<${Views} at="groups" />`}<${List} key="groups" path="/api/groups" columns=${COLUMNS} id=${(row) => row.group} sort="-seconds" what="groups"
    empty=${me && !me.sees_groups ? html`<${NoRight} user=${me.user} kind="group" />` : html`<p>${cluster.nodes.length ? "No group has read anything yet." : "No group that you may see has read anything yet."} Members of a group share the partitions of a topic:</p><${Command} text="nebula topic consume greetings -g my-group" />`} />`;
}
