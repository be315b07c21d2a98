// @ts-check
/** Consumer groups: how far behind, who reads what, and why they rebalanced. */

import { html, useState } from "./vendor/preact.js";
import { clock, count, local, plural, quoted, short, span } from "./format.js";
import { Plot } from "./plot.js";
import { to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Ask, Command, Copy, List, Sheet, Sign, State, Table, Tabs, Wrong, NoRight, useWide } from "./ui.js";

const KINDS = { share: "queue (share)" };
const TREND = { rising: "↗ rising", falling: "↘ falling", steady: "→ steady" };

/** @param {{row: any}} props */
const Behind = ({ row }) => (row.seconds == null ? "–" : row.seconds < 1 ? html`<span class="soft">up to date</span>` : span(row.seconds));

/** @type {import("./ui.js").Column[]} */
const COLUMNS = [
  { key: "group", name: "Group", show: (row) => html`<a class="name" href=${to(["groups", row.group])}>${row.group}</a>${row.trouble ? html` <${Sign} is="warn" word=${row.trouble} />` : ""}` },
  { key: "protocol", name: "Kind", wide: true, show: (row) => KINDS[row.protocol] || row.protocol || "classic" },
  { key: "state", name: "State", wide: true, show: (row) => html`<${State} is=${row.trouble ? "warn" : row.state}>${row.state}</${State}>` },
  { key: "members", name: "Members", num: count, wide: true },
  { key: "lag", name: "Records behind", num: short },
  { key: "seconds", name: "Time behind", num: true, show: (row) => html`<${Behind} row=${row} />` },
  { key: "trend", name: "Trend", wide: true, sorts: false, show: (row) => html`<span class="nowrap">${TREND[row.trend] || "–"}</span>` },
  { key: "topics", name: "Reads", wide: true, sorts: false, show: (row) => row.topics.map((topic, at) => html`${at ? ", " : ""}<a href=${to(["topics", topic])}>${topic}</a>`) },
  { key: "trouble", name: "Trouble", wide: true, sorts: false, show: (row) => row.trouble || "" },
];

/** @param {{group: any, close: () => void}} props */
function Reset({ group, close }) {
  const topics = [...new Set(group.partitions.map(({ topic }) => topic))];
  const [topic, setTopic] = useState(topics[0]);
  const [where, setWhere] = useState("earliest");
  const [time, setTime] = useState(local(Date.now() / 1000 - 3600));
  const place = where === "time" ? new Date(time).getTime() / 1000 : where;
  return html`<${Ask} title=${`Reset ${group.group}`} name="group-reset" press="Reset" not=${group.members.length > 0} close=${close} body=${{ group: group.group, topic, to: place }}>
    ${group.members.length > 0 && html`<p class="note warn">${plural(group.members.length, "member")} read${group.members.length === 1 ? "s" : ""} now. Stop the readers first: a group can be reset only while nobody reads for it.</p>`}
    <div class="filter"><label class="field"><span>Topic</span><select value=${topic} onChange=${(e) => setTopic(e.target.value)}>${topics.map((one) => html`<option value=${one} selected=${one === topic}>${one}</option>`)}</select></label>
      <label class="field"><span>Read on from</span><select value=${where} onChange=${(e) => setWhere(e.target.value)}><option value="earliest">the first record</option><option value="latest">the end</option><option value="time">a moment</option></select></label>
      ${where === "time" && html`<label class="field big"><span>Moment</span><input type="datetime-local" step="1" value=${time} onChange=${(e) => e.target.value && setTime(e.target.value)} /></label>`}</div></${Ask}>`;
}

/** Partition numbers as ranges: "0-5, 8". @param {number[]} all */
const ranges = (all) => [...all].sort((a, b) => a - b).reduce((/** @type {number[][]} */ runs, one) => (runs.at(-1)?.[1] === one - 1 ? void (runs[runs.length - 1][1] = one) : runs.push([one, one]), runs), [])
  .map(([from, until]) => (from === until ? from : `${from}–${until}`)).join(", ");

/** What tells a member from others of the same program: its instance, or the end of its id. @param {any} member */
const nameOf = ({ client, member, instance }) => (client ? `${client} ${instance || `…${member.slice(-6)}`}` : instance || member);

/** Is the member there, as far as the coordinator knows? @param {{row: any}} props */
const Life = ({ row }) => html`<${Sign} is=${row.connected === false || row.heard_s > 10 ? "warn" : "ok"} word="" /> ${row.connected === false ? "connection closed, " : ""}heard ${row.heard_s < 1 ? "just now" : `${span(row.heard_s)} ago`}${row.given_up_in_s != null && (row.connected === false || row.heard_s > 10) ? `, given up in ${span(row.given_up_in_s)}` : ""}`;

/** @type {import("./ui.js").Column[]} */
const MEMBERS = [
  { key: "member", name: "Member", show: (row) => html`<b title=${row.member}>${nameOf(row)}</b>` },
  { key: "host", name: "Host", wide: true, show: (row) => row.host },
  { key: "epoch", name: "Epoch", num: count, wide: true },
  { key: "reads", name: "Reads", show: (row) => row.reads.map(({ topic, partitions }, at) => html`${at ? "; " : ""}${topic} ${ranges(partitions)}`) },
  { key: "lag", name: "Behind", num: count },
  { key: "heard", name: "Sign of life", show: (row) => html`<${Life} row=${row} />` },
];

/** @param {{name: string, writes: boolean}} props */
function Group({ name, writes }) {
  const { value: group, error } = useWatch(`/api/groups/${encodeURIComponent(name)}`);
  const [open, setOpen] = useState("");
  const wide = useWide();
  if (error) return html`<div class="title"><h1>${name}</h1></div><${Wrong} error=${error} /><p style="margin-top:12px"><a href="#/groups">All groups</a></p>`;
  if (!group) return html`<div class="title"><h1>${name}</h1></div><p class="empty">Asking the nodes…</p>`;
  /** Who reads each partition; in a queue several may. @type {Map<string, string[]>} */
  const readers = new Map();
  for (const member of group.members)
    for (const { topic, partitions } of member.reads)
      for (const at of partitions) readers.get(`${topic}-${at}`)?.push(nameOf(member)) || readers.set(`${topic}-${at}`, [nameOf(member)]);
  const who = (names) => (!names ? html`<span class="soft">nobody</span>` : names.length > 2 ? plural(names.length, "member") : names.join(", "));
  const { lag, seconds, trend, caught_up_in_s: soon } = group;
  const classic = (group.protocol || "classic") === "classic"; // older nodes do not say it, and have no others
  return html`<div class="title"><h1>${name}</h1><small>${lag == null ? "How far behind is not known." : lag ? `${plural(lag, "record")} behind${seconds ? `, the oldest ${span(seconds)} old` : ""}${trend ? `, ${trend}` : ""}${soon ? `, caught up in about ${span(soon)}` : ""}` : "Up to date"}</small>
      <${State} is=${group.state} />${writes && html`<span class="row" style="margin-left:auto"><button type="button" disabled=${!group.partitions.length} onClick=${() => setOpen("reset")}>Reset…</button><button type="button" class="grave" onClick=${() => setOpen("delete")}>Delete…</button></span>`}</div>
    ${group.trouble && html`<p class="note warn" role="status" style="margin-bottom:20px"><${Sign} is="warn" word="" /> ${group.trouble}</p>`}
    <div class="grid over group"><div class="stack">
      <${Sheet} title="Members" more=${`${classic ? "generation" : `${group.protocol === "share" ? "a queue: " : ""}${group.protocol} protocol, epoch`} ${group.generation}, coordinated by ${group.coordinator}`}>${group.members.length ? html`<${Table} caption="Members" columns=${MEMBERS.filter(({ key }) => key !== "epoch" || !classic)} rows=${group.members} id=${(row) => row.member} />` : html`<p class="soft">Nobody reads for this group now.</p>`}</${Sheet}>
      <${Sheet} title="Partitions"><${Table} caption="Partitions" rows=${group.partitions} id=${(row) => `${row.topic}-${row.partition}`} columns=${[
        { key: "p", name: "Partition", show: (row) => html`<a class="name" href=${to(["topics", row.topic], { partition: row.partition, offset: row.committed, order: "oldest" })} title="The next records">${row.topic}-${row.partition}</a>` },
        { key: "committed", name: "Read up to", num: count, wide: true }, { key: "end", name: "End", num: count, wide: true },
        { key: "lag", name: "Behind", num: count }, { key: "s", name: "Time behind", num: true, show: (row) => html`<${Behind} row=${row} />` },
        { key: "m", name: "Member", wide: true, show: (row) => who(readers.get(`${row.topic}-${row.partition}`)) }]} /></${Sheet}></div>
      <${Sheet} title="Records behind" more=${group.history?.lag?.length > 1 ? `the last ${span(group.history.step_s * (group.history.lag.length - 1))}` : ""}>${group.history?.lag?.length > 1 ? html`<${Plot} name="Records behind" values=${group.history.lag} step=${group.history.step_s} until=${group.at} high=${wide ? 260 : 150} />` : html`<p class="soft">The trend begins with the first minute.</p>`}</${Sheet}>
      <${Sheet} title="Rebalances">${group.rebalances.length ? html`<ol class="events">${group.rebalances.map((one) => html`<li><time>${clock(one.at)}</time><${Sign} is=${one.seconds == null || one.seconds > 10 ? "warn" : "note"} word="" />
        <p>${one.text} <span class="soft">${one.seconds == null ? "goes on" : `took ${span(one.seconds)}`}, ${one.members_after == null || one.members_after === one.members ? "" : `${one.members} → `}${plural(one.members_after ?? one.members, "member")}</span></p></li>`)}</ol>` : html`<p class="soft">None since ${group.coordinator} coordinates the group.</p>`}</${Sheet}></div>
    ${open === "reset" && html`<${Reset} group=${group} close=${() => setOpen("")} />`}
    ${open === "delete" && html`<${Ask} title=${`Delete ${name}`} name="group-delete" press="Forget what it has read" grave body=${{ group: name }} close=${() => setOpen("")} done=${() => (location.hash = "#/groups")} />`}`;
}

/** @type {import("./ui.js").Column[]} */
const TRANSACTIONS = [
  { key: "transaction", name: "Transaction", show: (row) => html`<b style="overflow-wrap:anywhere">${row.transaction}</b>` },
  { key: "state", name: "State", show: (row) => html`<${State} is=${row.open_s > (row.timeout_s ?? Infinity) ? "warn" : row.state}>${row.state}</${State}>` },
  { key: "open_s", name: "Open for", num: span },
  { key: "timeout_s", name: "Aborted after", num: span, wide: true },
  { key: "holds_up", name: "Readers wait in", sorts: false, show: (row) => row.holds_up.join(", ") },
  { key: "groups", name: "Groups there", wide: true, sorts: false, show: (row) => row.groups.map((group, at) => html`${at ? ", " : ""}<a href=${to(["groups", group])}>${group}</a>`) },
  { key: "abort", name: "To end it", wide: true, sorts: false, show: (row) => html`<${Copy} text=${`nebula txn abort ${quoted(row.transaction)}`}>Copy the command</${Copy}>` },
];

/** @param {{at: string}} props */
const Views = ({ at }) => html`<${Tabs} label="Groups and transactions" at=${at} tabs=${[["groups", "Groups", "#/groups"], ["transactions", "Open transactions", to(["groups"], { view: "transactions" })]]} />`;

/** The page. @param {{cluster: any}} props */
export function Groups({ cluster }) {
  const { parts: [name], query } = useRoute();
  const { value: me } = useWatch("/api/me");
  if (name) return html`<${Group} key=${name} name=${name} writes=${!!cluster.console?.writes} />`;
  if (query.view === "transactions")
    return html`<div class="title"><h1>Open transactions</h1><small>Readers of committed records wait for them.</small></div><${Views} at="transactions" />
      <${List} key="transactions" path="/api/transactions" columns=${TRANSACTIONS} id=${(row) => row.producer} sort="-open_s" what="transactions" empty="No transaction is open." />`;
  return html`<div class="title"><h1>Groups</h1></div>${cluster.nodes.length > 0 && html`<${Views} at="groups" />`}<${List} key="groups" path="/api/groups" columns=${COLUMNS} id=${(row) => row.group} sort="-seconds" what="groups"
    empty=${me && !me.sees_groups ? html`<${NoRight} user=${me.user} kind="group" />` : html`<p>${cluster.nodes.length ? "No group has read anything yet." : "No group that you may see has read anything yet."} Members of a group share the partitions of a topic:</p><${Command} text="nebula topic consume greetings -g my-group" />`} />`;
}
