// @ts-check
/** A topic's records: the address is the filter, and the node searches. */

import { html, useEffect, useState } from "./vendor/preact.js";
import { Opened, SchemaLink, isComplete } from "./content.js";
import { bytes, clock, count, local, printable, short } from "./format.js";
import { api, ask, useRoute } from "./route.js";
import { filterOf, useSearch } from "./search.js";
import { Incomplete, Wrong } from "./ui.js";

/** @typedef {import("./search.js").Found} Found */

const SINCE = [["", "the beginning"], ["-60", "1 minute ago"], ["-600", "10 minutes ago"], ["-3600", "1 hour ago"], ["-86400", "1 day ago"], ["-604800", "7 days ago"]];

/** A field that updates the URL when the user stops typing. @param {{name: string, label: string, hint: string, big?: boolean}} props */
function Filter({ name, label, hint, big }) {
  const { query } = useRoute();
  const [text, setText] = useState(query[name] || "");
  useEffect(() => setText(query[name] || ""), [query[name]]);
  useEffect(() => {
    if (text === (query[name] || "")) return;
    const timer = setTimeout(() => ask({ [name]: text, open: null }), 350);
    return () => clearTimeout(timer);
  }, [text]);
  return html`<label class=${`field ${big ? "big" : ""}`}><span>${label}</span><input type="search" value=${text} placeholder=${hint} spellcheck=${false} autocapitalize="off"
    onInput=${(e) => setText(e.target.value)} onKeyDown=${(e) => e.key === "Enter" && ask({ [name]: text, open: null })} /></label>`;
}

/** A moment: some time ago, or a date. @param {{name: string, label: string, choices: string[][]}} props */
function When({ name, label, choices }) {
  const { query } = useRoute();
  const value = query[name] || "";
  const exact = value && !choices.some(([known]) => known === value);
  const pick = (e) => ask({ [name]: e.target.value === "exact" ? Math.round(Date.now() / 1000) - 600 : e.target.value, open: null });
  return html`<label class="field"><span>${label}</span>${exact
    ? html`<input type="datetime-local" step="1" value=${local(Number(value) < 0 ? Date.now() / 1000 + Number(value) : Number(value))} onChange=${(e) => ask({ [name]: e.target.value ? new Date(e.target.value).getTime() / 1000 : null, open: null })} />`
    : html`<select value=${value} onChange=${pick}>${choices.map(([known, said]) => html`<option value=${known}>${said}</option>`)}<option value="exact">a date…</option></select>`}</label>`;
}

/** The text with the search term highlighted. A long text is scrolled so that the match is visible. @param {{text: string, find?: string}} props */
function Marked({ text, find }) {
  const wanted = (find || "").replace(/^=/, "").replace(/^[^=]+=/, "");
  const at = wanted ? text.indexOf(wanted) : -1;
  if (at < 0) return text.slice(0, 400);
  const room = Math.max(30, (innerWidth - 430) / 8);
  const from = at + wanted.length <= room ? 0 : Math.max(0, at - Math.round(room / 2));
  return html`${from ? "…" : ""}${text.slice(from, at)}<mark>${wanted}</mark>${text.slice(at + wanted.length, at + 400)}`;
}

/** A key or a value in a row. @param {{content: import("./search.js").Content | null, find?: string}} props */
const Part = ({ content, find }) => (!content || content.kind === "hidden" ? html`<span class="soft">${content ? "(hidden)" : "null"}</span>` : html`<${Marked} text=${content.text} find=${find} />`);

/** @param {Found} record */
const nameOf = (record) => `${record.partition}/${record.offset}`;

/** @typedef {{again?: (record: Found) => void, resend?: () => void}} Writes What the user may do with a record. */

/** @param {Found} record */
const isDeadLetter = (record) => record.headers.some(({ name }) => name === "dead.topic" || name === "__dlq.errors.topic");

/** Why a dead letter failed, if its headers say so. @param {Found} record */
const errorOf = (record) => printable(record.headers.findLast(({ name }) => name === "dead.error" || name === "__dlq.errors.message")?.value?.text);

/** The header with the traceback of a dead letter's latest error. @param {Found} record */
const tracebackOf = (record) => record.headers.findLast(({ name }) => name === "dead.traceback");

/** Why a dead letter failed. @param {{record: Found}} props */
const Failure = ({ record }) => html`<div class="failure">${errorOf(record) && html`<p class="note bad">${errorOf(record)}</p>`}
  ${tracebackOf(record) && html`<pre class="schema" tabindex="0">${printable(tracebackOf(record)?.value?.text)}</pre>`}</div>`;

/** @param {{record: Found} & Writes} props */
const Details = ({ record, again, resend }) => html`<div class="opened"><${Failure} record=${record} />
  <${Opened} content=${record.value} topic=${record.topic} only=${(filter) => ask({ value: filter, open: null })} />
  ${record.headers.length > 0 && html`<table class="headers"><caption class="aside">Headers</caption><tbody>${record.headers.filter((header) => header !== tracebackOf(record)).map(({ name, value }) => html`<tr><td class="soft">${name}</td><td>${value?.text ?? "null"}${value?.kind === "hex" && html` <span class="tag">hex</span>`}</td></tr>`)}</tbody></table>`}
  <p class="row" style="margin-top:8px;font-family:var(--text)"><span class="soft">${clock(record.ts, true)}, partition ${record.partition}, offset ${count(record.offset)}, ${record.key ? `key of ${bytes(record.key.bytes)}${record.key.kind === "hex" ? ", shown as hex" : ""}` : "no key"}</span>
    <${SchemaLink} content=${record.key} subject=${`${record.topic}-key`}>Key schema<//>
    ${record.key && !record.key.cut && !["hex", "hidden"].includes(record.key.kind) && html`<button type="button" onClick=${() => ask({ key: `=${record.key?.text}`, open: null })}>Only this key</button>`}
    ${again && (isComplete(record) ? html`<button type="button" onClick=${() => again(record)}>Publish again…</button>` : html`<span class="soft">This page does not have the whole record, so it cannot publish it again.</span>`)}
    ${resend && isDeadLetter(record) && html`<button type="button" onClick=${resend}>Send all dead letters back…</button>`}</p></div>`;

/** @param {{record: Found, query: Record<string, string>, errors: boolean} & Writes} props */
function Row({ record, query, errors, again, resend }) {
  const name = nameOf(record);
  const open = query.open === name;
  const { key, value } = record;
  return html`<tr data-open=${open ? "" : null} class=${open ? "at" : ""} onClick=${(e) => e.target.closest("button") || ask({ open: open ? null : name })}><td class="nowrap"><button type="button" class="name" data-close=${open ? "" : null} aria-expanded=${open ? "true" : "false"} onClick=${() => ask({ open: open ? null : name })}>${clock(record.ts, true)}</button></td>
      <td class="num wide">${record.partition}</td><td class="num wide">${record.offset}</td><td class="key"><${Part} content=${key} find=${query.key} /></td>
      <td class=${errors ? "value wide" : "value"}>${record.transaction && html`<b class="warn">${record.transaction === "open" ? "not committed yet" : "aborted"}</b> `}<${Part} content=${value} find=${query.value} /></td>${errors && html`<td class="error"><p>${errorOf(record)}</p></td>`}</tr>
    ${open && html`<tr class="at"><td colspan=${errors ? 6 : 5}><${Details} record=${record} again=${again} resend=${resend} /></td></tr>`}`;
}

/** @param {{found: number, searched: any, oldest: boolean, busy: boolean, live: boolean, uncommitted: boolean, folded: boolean, stop: () => void, refresh: () => void}} props */
const Progress = ({ found, searched, oldest, busy, live, uncommitted, folded, stop, refresh }) => html`<div class="row" style="min-height:40px;padding:6px 0"><span role="status" class="soft">
    ${searched ? `Searched ${searched.why === "end" ? `all ${short(searched.records)}` : `${short(searched.records)}${searched.done && searched.why !== "limit" ? "" : ` of up to ${short(searched.of_records)}`}`} ${searched.why === "end" && searched.records === 1 ? "record" : "records"}, ${bytes(searched.bytes)}: ${busy && !found ? "nothing yet" : searched.why === "limit" ? `the ${oldest ? "oldest" : "newest"} ${count(found)} are shown` : `${count(found)} found`}` : busy ? "Searching…" : `${count(found)} found`}${live && busy ? ", waiting for new ones" : ""}</span>
  <button type="button" onClick=${busy ? stop : refresh}>${busy ? "Stop" : "Refresh"}</button>
  <label class=${`row end soft ${folded ? "wide" : ""}`}><input type="checkbox" style="min-height:0" checked=${uncommitted} onChange=${() => ask({ uncommitted: uncommitted ? null : 1 })} />Include aborted and open transactions</label></div>`;

/** Keep the item that the user is viewing while other data changes. @param {{topic: string, partitions: number, published: number} & Writes} props */
export function Records({ topic, partitions, published, again, resend }) {
  const { query } = useRoute();
  const filter = filterOf(query);
  const [round, setRound] = useState(0);
  const { found, searched, busy, error, stop } = useSearch(topic, filter, round + published);
  const narrow = ["key", "value", "header", "from", "to", "partition"].some((name) => filter[name]);
  const more = !busy && searched?.why === "limit";
  const failed = searched?.why && !["end", "limit"].includes(searched.why);
  const errors = found.some(errorOf);
  const limit = Number(filter.limit || 100);
  const [expanded, setExpanded] = useState(false);
  const others = ["key", "header", "from", "to", "partition", "live", "uncommitted"].filter((name) => filter[name]).length;
  return html`<form class=${`filter search ${expanded ? "" : "folded"}`} onSubmit=${(e) => e.preventDefault()}><${Filter} name="value" label="Value contains" hint="status=failed" big />
      <button type="button" class="narrow" aria-expanded=${expanded ? "true" : "false"} onClick=${() => setExpanded(!expanded)}>Filters${others ? ` (${others})` : ""}</button>
      <${Filter} name="key" label="Key contains" hint="k12, or =k12" /><${Filter} name="header" label="Header" hint="trace=4bf9" />
      <${When} name="from" label="From" choices=${SINCE} /><${When} name="to" label="To" choices=${[["", "now"]]} />
      <label class="field"><span>Partition</span><select value=${query.partition || ""} onChange=${(e) => ask({ partition: e.target.value, open: null })}><option value="">all</option>${Array.from({ length: partitions }, (_, at) => html`<option value=${at}>${at}</option>`)}</select></label>
      <button type="button" aria-pressed=${query.live ? "true" : "false"} onClick=${() => ask({ live: query.live ? null : 1 })}>Live</button></form>
    <${Progress} found=${found.length} searched=${searched} oldest=${filter.order === "oldest"} busy=${busy} live=${!!query.live} uncommitted=${!!query.uncommitted} folded=${!expanded} stop=${stop} refresh=${() => setRound(round + 1)} />
    ${error && html`<${Wrong} error=${error} />`}<${Incomplete} why=${failed && searched.why} />
    ${found.length > 0 && html`<div class="wrap"><table class=${errors ? "records letters" : "records"}><caption class="aside">Records of ${topic}</caption><thead><tr><th scope="col">Time</th><th scope="col" class="num wide">Part.</th><th scope="col" class="num wide">Offset</th><th scope="col">Key</th><th scope="col" class=${errors ? "value wide" : "value"}>Value</th>${errors && html`<th scope="col" class="error">Error</th>`}</tr></thead>
      <tbody>${found.map((record) => html`<${Row} key=${nameOf(record)} record=${record} query=${query} errors=${errors} again=${again} resend=${resend} />`)}</tbody></table></div>
      <p class="row" style="margin-top:12px">${more && html`<button type="button" onClick=${() => ask({ limit: Math.min(10000, limit * 3) })}>Show more</button>`}
        ${[["csv", "CSV"], ["json", "JSON lines"]].map(([form, said]) => html`<a class="button" download href=${api("/api/records", { topic, ...filter, limit: null, live: null, uncommitted: null, download: form }).slice(1)}>Download ${said}</a>`)}<span class="soft">${filter.uncommitted && "Downloads have only committed records. "}A CSV file takes its columns from the first 1,000 records; later fields are in “other fields”.</span></p>`}
    ${!found.length && !busy && !error && !failed && html`<p class="empty">${filter.live ? "No record has arrived." : searched && !searched.done ? "Nothing was found before the search was stopped." : narrow ? `No record matches.${filter.from || filter.to ? " Check the time range." : ""}` : searched?.of_records ? "It has no committed records." : searched?.has_deleted ? "All its records have been deleted." : filter.offset ? "No record follows this offset." : "This topic has no records yet."}</p>`}`;
}
