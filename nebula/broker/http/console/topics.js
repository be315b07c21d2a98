// @ts-check
/** Topics, and one topic with its records, partitions, groups and settings. */

import { html, useEffect, useState } from "./vendor/preact.js";
import { Configs } from "./configs.js";
import { bytes, clock, count, plural, quoted, short, span } from "./format.js";
import { Resend } from "./queues.js";
import { Records } from "./records.js";
import { ask, to, useRoute } from "./route.js";
import { get, useWatch } from "./store.js";
import { Ask, Command, Incomplete, List, State, Table, Tabs, TopicTabs, HealthProblems, Who, Window, Wrong, NoRight, lazy, useWide } from "./ui.js";

/** Whether a topic has one of the names that dead letter topics have by default. @param {string} topic */
const holdsDeadLetters = (topic) => topic.startsWith("dlq.") || topic.endsWith("-dead");

const Publish = lazy(() => import("./publish.js"), "Publish");
const TopicSchedules = lazy(() => import("./schedules.js"), "TopicSchedules");
const TopicTiers = lazy(() => import("./tiers.js"), "TopicTiers");

/** @type {import("./ui.js").Column[]} */
const COLUMNS = [
  { key: "topic", name: "Topic", show: (row) => html`<a class="name" href=${to(["topics", row.topic])}>${row.topic}</a>` },
  { key: "state", name: "State", show: (row) => html`<${State} is=${row.state} />` },
  { key: "partitions", name: "Partitions", num: count, wide: true },
  { key: "records", name: "Offsets", num: short },
  { key: "bytes", name: "Size per replica", num: bytes, wide: true },
  { key: "published_per_s", name: "Published/s", num: short, wide: true },
  { key: "read_per_s", name: "Read/s", num: short, wide: true },
  { key: "last_record", name: "Last record", num: true, wide: true, show: (row) => (row.last_record == null ? "–" : clock(row.last_record)) },
  { key: "lag", name: "Highest lag", num: true, wide: true, show: (row) => (row.groups !== 0 ? short(row.lag) : html`<span class="soft">no group</span>`) },
];

/** @param {{close: () => void}} props */
function Create({ close }) {
  const [typed, setTyped] = useState("");
  const topic = typed.trim();
  const [partitions, setPartitions] = useState("");
  const fields = html`<div class="filter"><label class="field big"><span>Name</span><input value=${typed} onInput=${(e) => setTyped(e.target.value)} spellcheck=${false} autocapitalize="off" autofocus /></label>
    <label class="field"><span>Partitions</span><input type="number" min="1" value=${partitions} placeholder="default" onInput=${(e) => setPartitions(e.target.value)} /></label></div>`;
  // Use one dialog from the first keystroke on. A second would have a new field, and lose what is typed meanwhile.
  return html`<${Ask} title="Create a topic" name="topic-create" press=${`Create ${topic}`} eager close=${close} done=${() => (location.hash = to(["topics", topic]))}
    body=${topic ? { topic, ...(Number(partitions) > 0 ? { partitions: Number(partitions) } : {}) } : null}>${fields}
    <p class="soft">A topic's partitions are spread over the nodes. Records with the same key stay in order in one of them.</p></${Ask}>`;
}

/** @param {{topic: string, present: number, close: () => void}} props */
function Grow({ topic, present, close }) {
  const [total, setTotal] = useState(String(present + 1));
  return html`<${Ask} title=${`Add partitions to ${topic}`} name="topic-grow" press="Add partitions" close=${close} body=${/^\d+$/.test(total) ? { topic, partitions: Number(total) } : null}>
    <label class="field"><span>Partitions in all</span><input type="number" min=${present + 1} value=${total} onInput=${(e) => setTotal(e.target.value)} /></label></${Ask}>`;
}

/** @param {{topic: any}} props */
const Partitions = ({ topic }) => html`<${Table} caption=${`Partitions of ${topic.topic}`} rows=${topic.partitions} id=${(row) => row.partition} columns=${[
  { key: "partition", name: "Partition", show: (row) => html`<a class="name" href=${to(["raft"], { open: `${topic.topic}-${row.partition}` })}>${row.partition}</a>` },
  { key: "leader", name: "Leader", show: (row) => html`<${Who} node=${row.leader} />` },
  { key: "state", name: "State", show: (row) => html`<${State} is=${row.state} />` },
  { key: "replicas", name: "Replicas", wide: true, show: (row) => row.replicas.join(", ") },
  { key: "start", name: "Start offset", num: count, wide: true },
  { key: "end", name: "End offset", num: count },
  { key: "bytes", name: "Size", num: bytes, wide: true },
  { key: "published_per_s", name: "Published/s", num: short, wide: true }]} />`;

/** @param {{topic: any}} props */
const Groups = ({ topic }) => topic.groups.length || topic.groups_incomplete ? html`<${Incomplete} why=${topic.groups_incomplete && `${topic.groups_incomplete} So it is unknown whether ${topic.groups.length ? "further" : "any"} groups read this topic.`} />${topic.groups.length > 0 && html`<${Table} caption=${`Groups that read ${topic.topic}`} rows=${topic.groups} id=${(row) => row.group} columns=${[
  { key: "group", name: "Group", show: (row) => html`<a class="name" href=${to(["groups", row.group])}>${row.group}</a>` },
  { key: "lag", name: "Lag", num: count },
  { key: "seconds", name: "Time lag", num: span }]} />`}`
  : html`<div class="empty"><p>No group reads this topic.</p><${Command} text=${`nebula topic consume ${quoted(topic.topic)} -g my-group`} /></div>`;

/** @param {{topic: any, writes: boolean}} props */
function Settings({ topic, writes }) {
  const [deletion, setDeletion] = useState(null); // it keeps the ID, because another topic may take the name meanwhile
  return html`<${Configs} kind="topic" name=${topic.topic} configs=${topic.configs} writes=${writes} />
    ${writes && (!topic.internal || topic.topic.startsWith("__schedules.")) && html`<p class="row" style="margin-top:20px"><button type="button" class="grave" onClick=${() => setDeletion({ topic: topic.topic, id: topic.id })}>Delete this topic</button></p>`}
    ${deletion && html`<${Ask} title=${`Delete ${topic.topic}`} name="topic-delete" press="Delete all its records" grave close=${() => setDeletion(null)} body=${deletion} done=${() => (location.hash = "#/topics")} />`}`;
}

/** The same search elsewhere. @param {{topic: string, query: Record<string, string>, close: () => void}} props */
function CopyAs({ topic, query, close }) {
  const { value: me } = useWatch("/api/me");
  if (!me) return html`<${Window} title="Consume with other tools" close=${close}><p class="empty">Loading…</p></${Window}>`;
  const where = me.addresses.join(",");
  const part = query.partition ? ` -p ${query.partition}` : "";
  const since = Number(query.from) ? new Date((Number(query.from) < 0 ? Date.now() / 1000 + Number(query.from) : Number(query.from)) * 1000) : null;
  const grep = [query.key, query.value].filter(Boolean).map((text) => ` | grep -F ${quoted(text.replace(/^.*=/, ""))}`).join("");
  const { login, kcat, python } = entry(me);
  return html`<${Window} title="Consume with other tools" close=${close}><div class="form">
    <div class="field"><span>nebula</span><${Command} text=${`${login}nebula topic consume ${quoted(topic)} -b ${where} -e${part}${since ? ` -s @${since.getTime()}` : ""} -f '%p %o %k %s\\n'${grep}`} /></div>
    <div class="field"><span>kcat</span><${Command} text=${`kcat -b ${where}${kcat} -t ${quoted(topic)} -C -e${part}${since ? ` -o s@${since.getTime()}` : ""} -f '%p %o %k %s\\n'${grep}`} /></div>
    <div class="field"><span>Python</span><${Command} text=${`${me.tls ? "import ssl\n\n" : ""}from nebula import NebulaClient\n\nwith NebulaClient(${JSON.stringify(where)}${python}) as client:\n    for record in client.consume(${JSON.stringify(topic)}, until_end=True):\n        print(record.partition, record.offset, record.key, record.value)`} /></div>
    <div class="field"><span>SQL, with a column for each field (needs the extra tables)</span><${Command} text=${`${login}nebula sql ${quoted(`select * from "${topic}" limit 100`)} -b ${where}`} /></div>
    ${(login || me.tls) && html`<p class="soft">${!me.open && html`<code>${me.user}.password</code> is a file with your password. `}${me.tls && html`<code>ca.pem</code> is the certificate that clients trust: <code>nebula secret certificate</code> prints it.`}</p>`}</div></${Window}>`;
}

/** The client settings besides the address: credentials and the CA certificate. @param {any} me */
function entry({ open, tls, user }) {
  const file = `${user}.password`;
  const set = [["NEBULA_CA", tls && "ca.pem"], ["NEBULA_USER", !open && user], ["NEBULA_PASSWORD_FILE", !open && file]];
  const kcat = [["security.protocol", open ? tls && "SSL" : tls ? "SASL_SSL" : "SASL_PLAINTEXT"], ["ssl.ca.location", tls && "ca.pem"], ["sasl.mechanism", !open && "SCRAM-SHA-256"], ["sasl.username", !open && user]];
  return {
    login: set.map(([name, value]) => (value ? `${name}=${quoted(value)} ` : "")).join(""),
    kcat: kcat.map(([name, value]) => (value ? ` -X ${name}=${quoted(value)}` : "")).join("") + (open ? "" : ` -X sasl.password="$(cat ${quoted(file)})"`),
    python: (open ? "" : `, user=${JSON.stringify(user)}, password=open(${JSON.stringify(file)}).readline().strip()`) + (tls ? ', ssl_context=ssl.create_default_context(cafile="ca.pem")' : ""),
  };
}

const TABS = [["records", "Records"], ["partitions", "Partitions"], ["schedules", "Schedules"], ["tiers", "Tiers"], ["groups", "Groups"], ["settings", "Configs"]];

/** @param {{name: string, tab: string, cluster: any}} props */
function Topic({ name, tab, cluster }) {
  const { query } = useRoute();
  const { value: topic, error } = useWatch(`/api/topics/${encodeURIComponent(name)}`);
  const [open, setOpen] = useState("");
  const [like, setLike] = useState(null);
  const [published, setPublished] = useState(0);
  const writes = !!cluster.console?.writes;
  const publishes = !!topic?.may_publish;
  if (error) return html`<div class="title"><h1>${name}</h1></div><${Wrong} error=${error} /><p style="margin-top:12px"><a href="#/topics">All topics</a></p>`;
  if (!topic) return html`<div class="title"><h1>${name}</h1></div><p class="empty">Loading…</p>`;
  const sum = (key) => topic.partitions.reduce((all, one) => (all == null || one[key] == null ? null : all + one[key]), 0);
  const partitions = topic.partitions.length;
  const config = (key) => topic.configs.find((row) => row.name === key)?.value || "";
  const tiered = config("remote.storage.enable") === "true";
  const source = config("nebula.mirror").split("/")[0];
  return html`<div class="title"><h1>${name}</h1><small>${plural(partitions, "partition")} on ${plural(topic.replicas, "node")}, <span title="Transactions and scheduled deliveries also take offsets for their markers.">${sum("records") === 1 ? "1 offset" : `${short(sum("records"))} offsets`}</span>, ${bytes(sum("bytes"))}${tiered ? " on disk" : ""}, ${short(sum("published_per_s"))} published/s</small>
      ${topic.state !== "ok" && html`<${State} is=${topic.state} />`}<span class="row" style="margin-left:auto">${publishes && html`<button type="button" class="main" onClick=${() => (setLike(null), setOpen("publish"))}>Publish</button>`}${writes && holdsDeadLetters(name) && html`<button type="button" onClick=${() => setOpen("resend")}>Send back…</button>`}<button type="button" onClick=${() => setOpen("copy")}>Copy as…</button></span></div>
    ${cluster.troubles && html`<${HealthProblems} rows=${cluster.troubles.filter(({ kind, about }) => (["restore", "id_window"].includes(kind) ? about === name : kind === "transaction" && about.replace(/-\d+$/, "") === name))} />`}
    <${Lifetime} key=${JSON.stringify(topic.configs)} name=${name} ids=${topic.id_window} />
    ${source && html`<p class="note" style="margin-bottom:16px">This topic is a mirror of ${cluster.troubles ? html`<a href=${to(["mirrors", source])}>${source}</a>` : source}. It accepts producers once the mirror is promoted.</p>`}
    <${Tabs} label=${name} at=${tab} tabs=${TABS.filter(([one]) => (one !== "tiers" || tiered) && (one !== "schedules" || topic.has_schedules)).map(([one, said]) => [one, said, to(["topics", name, ...(one === "records" ? [] : [one])])])} />
    ${tab === "partitions" ? html`<${Partitions} topic=${topic} />${writes && !topic.internal && html`<p style="margin-top:20px"><button type="button" onClick=${() => setOpen("grow")}>Add partitions…</button></p>`}` : tab === "schedules" ? html`<${TopicSchedules} name=${name} writes=${writes} />` : tab === "tiers" ? html`<${TopicTiers} name=${name} cluster=${cluster} />` : tab === "groups" ? html`<${Groups} topic=${topic} />` : tab === "settings" ? html`<${Settings} topic=${topic} writes=${writes} />`
      : html`<${Records} key=${name} topic=${name} partitions=${partitions} published=${published} again=${publishes ? (record) => (setLike(record), setOpen("publish")) : undefined} resend=${writes ? () => setOpen("resend") : undefined} />`}
    ${open === "grow" && html`<${Grow} topic=${name} present=${partitions} close=${() => setOpen("")} />`}${open === "resend" && html`<${Resend} topic=${name} close=${() => setOpen("")} />`}
    ${open === "publish" && html`<${Publish} topic=${name} partitions=${partitions} like=${like} done=${() => setPublished(published + 1)} close=${() => setOpen("")} />`}${open === "copy" && html`<${CopyAs} topic=${name} query=${query} close=${() => setOpen("")} />`}`;
}

/** What will happen to the records. That costs the nodes some work, so it is not watched. A phone shows the rule, and the rest on a tap. @param {{name: string, ids?: string}} props */
function Lifetime({ name, ids }) {
  const [result, setResult] = useState(null); // the status or the error, and each has a text
  useEffect(() => void get(`/api/lifetime/${encodeURIComponent(name)}`).then(setResult, setResult), []);
  const wide = useWide(821);
  const { rule, text } = result || {};
  if (!rule) return html`<p class="soft rules">${text}</p>`;
  return html`<details class="soft rules" open=${wide}><summary>${rule}</summary><p>${text.slice(rule.length)}</p><p>${ids}</p></details>`;
}

/** The page. @param {{cluster: any}} props */
export function Topics({ cluster }) {
  const { parts: [name, tab], query } = useRoute();
  const { value: me } = useWatch("/api/me");
  if (name) return html`<${Topic} key=${name} name=${name} tab=${tab || "records"} cluster=${cluster} />`;
  const writes = cluster.console?.writes;
  return html`<div class="title"><h1>Topics</h1><span class="row" style="margin-left:auto"><label class="row"><input type="checkbox" style="min-height:0" checked=${!!query.internal} onChange=${() => ask({ internal: query.internal ? null : 1, page: null })} />Include internal topics</label>
      ${writes && html`<button type="button" class="main" onClick=${() => ask({ create: 1 })}>Create a topic</button>`}</span></div>
    ${cluster.troubles && html`<${TopicTabs} at="topics" />`}
    <${List} path="/api/topics" more=${{ internal: query.internal }} columns=${COLUMNS} id=${(row) => row.topic} sort="topic" what="topics"
      empty=${me && !me.sees_topics ? html`<${NoRight} user=${me.user} kind="topic" />` : !cluster.nodes.length || cluster.partitions.total ? "There are no topics that you may see." : html`<p>There are no topics yet. Publishing a record creates one:</p><${Command} text=${'echo "k1=Hello, Nebula!" | nebula topic produce greetings -K ='} />`} />
    ${query.create && writes && html`<${Create} close=${() => ask({ create: null })} />`}`;
}
