// @ts-check
/** A topic's records: the address is the filter, and the node searches. */

import { html, useEffect, useState } from "./vendor/preact.js";
import { Opened } from "./content.js";
import { bytes, clock, count, local, short } from "./format.js";
import { api, ask, useRoute } from "./route.js";
import { filterOf, useSearch } from "./search.js";
import { act } from "./store.js";
import { Command, Window, Wrong } from "./ui.js";

/** @typedef {import("./search.js").Found} Found */

const SINCE = [["", "the beginning"], ["-60", "1 minute ago"], ["-600", "10 minutes ago"], ["-3600", "1 hour ago"], ["-86400", "1 day ago"], ["-604800", "7 days ago"]];

/** A field that changes the address when somebody stops typing. @param {{name: string, label: string, hint: string, big?: boolean}} props */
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

/** The text with what was searched for marked. A long one begins so that the mark is seen. @param {{text: string, find?: string}} props */
function Marked({ text, find }) {
  const wanted = (find || "").replace(/^=/, "").replace(/^[\w.]+=/, "");
  const at = wanted ? text.indexOf(wanted) : -1;
  if (at < 0) return text.slice(0, 400);
  const room = Math.max(30, (innerWidth - 430) / 8);
  const from = at + wanted.length <= room ? 0 : Math.max(0, at - Math.round(room / 2));
  return html`${from ? "…" : ""}${text.slice(from, at)}<mark>${wanted}</mark>${text.slice(at + wanted.length, at + 400)}`;
}

/** @param {Found} record */
const nameOf = (record) => `${record.partition}/${record.offset}`;

/** @param {{record: Found, again?: (record: Found) => void}} props */
const Details = ({ record, again }) => html`<div class="opened">
  <${Opened} content=${record.value} only=${(filter) => ask({ value: filter, open: null })} />
  ${record.headers.length > 0 && html`<table style="width:auto;margin-top:8px"><caption class="aside">Headers</caption><tbody>${record.headers.map(({ name, value }) => html`<tr><td class="soft">${name}</td><td>${value?.text ?? "null"}</td></tr>`)}</tbody></table>`}
  <p class="row" style="margin-top:8px;font-family:var(--text)"><span class="soft">${clock(record.ts, true)}, partition ${record.partition}, offset ${count(record.offset)}, ${record.key ? `key of ${bytes(record.key.bytes)}` : "no key"}</span>
    ${record.key && html`<button type="button" onClick=${() => ask({ key: `=${record.key?.text}`, open: null })}>Only this key</button>`}${again && html`<button type="button" onClick=${() => again(record)}>Publish again, changed</button>`}</p></div>`;

/** @param {{record: Found, query: Record<string, string>, again?: (record: Found) => void}} props */
function Row({ record, query, again }) {
  const name = nameOf(record);
  const open = query.open === name;
  const { key, value } = record;
  return html`<tr data-open=${open ? "" : null} class=${open ? "at" : ""} onClick=${(e) => e.target.closest("button") || ask({ open: open ? null : name })}><td class="nowrap"><button type="button" class="name" data-close=${open ? "" : null} aria-expanded=${open ? "true" : "false"} onClick=${() => ask({ open: open ? null : name })}>${clock(record.ts, true)}</button></td>
      <td class="num wide">${record.partition}</td><td class="num wide">${record.offset}</td><td class="key">${key ? html`<${Marked} text=${key.text} find=${query.key} />` : html`<span class="soft">null</span>`}</td>
      <td class="value">${record.transaction && html`<b class="warn">${record.transaction === "open" ? "not committed yet" : "aborted"}</b> `}${value ? html`<${Marked} text=${value.text} find=${query.value} />` : html`<span class="soft">null</span>`}</td></tr>
    ${open && html`<tr class="at"><td colspan="5"><${Details} record=${record} again=${again} /></td></tr>`}`;
}

/** @param {{found: number, searched: any, oldest: boolean, busy: boolean, live: boolean, uncommitted: boolean, stop: () => void}} props */
const Progress = ({ found, searched, oldest, busy, live, uncommitted, stop }) => html`<div class="row" style="min-height:40px"><span role="status" class="soft">
    ${searched ? `Searched ${short(searched.records)} of ${short(searched.of_records)} records, ${bytes(searched.bytes)}: ${busy && !found ? "nothing yet" : searched.why === "limit" ? `the ${oldest ? "oldest" : "newest"} ${count(found)} are here` : `${count(found)} found`}` : busy ? "Searching…" : `${count(found)} found`}${live && busy ? ", waiting for new ones" : ""}</span>
  ${busy && html`<button type="button" onClick=${stop}>Stop</button>`}
  <label class="row end soft"><input type="checkbox" style="min-height:0" checked=${uncommitted} onChange=${() => ask({ uncommitted: uncommitted ? null : 1 })} />Aborted and open transactions too</label></div>`;

/** Keep what somebody looks at while other things change. @param {{topic: string, partitions: number, again?: (record: Found) => void}} props */
export function Records({ topic, partitions, again }) {
  const { query } = useRoute();
  const filter = filterOf(query);
  const { found, searched, busy, error, stop } = useSearch(topic, filter);
  const narrow = ["key", "value", "header", "from", "to", "partition"].some((name) => filter[name]);
  const more = !busy && searched?.why === "limit";
  const limit = Number(filter.limit || 100);
  return html`<form class="filter" onSubmit=${(e) => e.preventDefault()}><${Filter} name="key" label="Key contains" hint="k12, or =k12" />
      <${Filter} name="value" label="Value contains" hint="status=failed" big /><${Filter} name="header" label="Header" hint="trace=4bf9" />
      <${When} name="from" label="From" choices=${SINCE} /><${When} name="to" label="To" choices=${[["", "now"]]} />
      <label class="field"><span>Partition</span><select value=${query.partition || ""} onChange=${(e) => ask({ partition: e.target.value, open: null })}><option value="">all</option>${Array.from({ length: partitions }, (_, at) => html`<option value=${at}>${at}</option>`)}</select></label>
      <button type="button" aria-pressed=${query.live ? "true" : "false"} onClick=${() => ask({ live: query.live ? null : 1 })}>Live</button></form>
    <${Progress} found=${found.length} searched=${searched} oldest=${filter.order === "oldest"} busy=${busy} live=${!!query.live} uncommitted=${!!query.uncommitted} stop=${stop} />
    ${error && html`<${Wrong} error=${error} />`}${searched?.done && searched.why && !["end", "limit"].includes(searched.why) && html`<p class="note warn">${searched.why}</p>`}
    ${found.length > 0 && html`<div class="wrap"><table class="records"><caption class="aside">Records of ${topic}</caption><thead><tr><th scope="col">Time</th><th scope="col" class="num wide">Part.</th><th scope="col" class="num wide">Offset</th><th scope="col">Key</th><th scope="col" class="value">Value</th></tr></thead>
      <tbody>${found.map((record) => html`<${Row} key=${nameOf(record)} record=${record} query=${query} again=${again} />`)}</tbody></table></div>
      <p class="row" style="margin-top:12px">${more && html`<button type="button" onClick=${() => ask({ limit: Math.min(10000, limit * 3) })}>Show more</button>`}
        ${[["csv", "a table (CSV)"], ["json", "lines of JSON"]].map(([form, said]) => html`<a class="button" download href=${api("/api/records", { topic, ...filter, limit: null, live: null, uncommitted: null, download: form }).slice(1)}>Download as ${said}</a>`)}</p>`}
    ${!found.length && !busy && !error && html`<p class="empty">${narrow ? "No record fits. Is the time range long enough?" : searched?.records ? "None of its records is committed." : "This topic has no records yet."}</p>`}`;
}

/** @param {{topic: string, partitions: number, like?: Found | null, close: () => void}} props */
export function Publish({ topic, partitions, like, close }) {
  const [said, setSaid] = useState(null);
  const [error, setError] = useState(null);
  const send = (event) => {
    event.preventDefault();
    const { key, value, headers, partition, none } = event.target.elements;
    const pairs = headers.value.split("\n").filter((line) => line.includes("=")).map((line) => ({ name: line.slice(0, line.indexOf("=")), value: line.slice(line.indexOf("=") + 1) }));
    act("publish", { topic, key: key.value || null, value: none.checked ? null : value.value, headers: pairs, partition: partition.value === "" ? null : Number(partition.value) }).then(
      (answer) => (setSaid(answer), setError(null)), (wrong) => setError(wrong));
  };
  return html`<${Window} title=${`Publish to ${topic}`} close=${close}><form onSubmit=${send}>
    <div class="filter"><label class="field big"><span>Key</span><input name="key" defaultValue=${like?.key?.text || ""} spellcheck=${false} autocapitalize="off" /></label>
      <label class="field"><span>Partition</span><select name="partition"><option value="">by key</option>${Array.from({ length: partitions }, (_, at) => html`<option value=${at}>${at}</option>`)}</select></label></div>
    <label class="field"><span>Value</span><textarea name="value" rows="8" class="mono" spellcheck=${false} defaultValue=${like?.value?.text || ""} /></label>
    <label class="row"><input type="checkbox" name="none" style="min-height:0" />No value: deletes the key in a compacted topic</label>
    <label class="field"><span>Headers, name=value, one a line</span><textarea name="headers" rows="2" class="mono" spellcheck=${false} defaultValue=${(like?.headers || []).map(({ name, value }) => `${name}=${value?.text ?? ""}`).join("\n")} /></label>
    ${error && html`<${Wrong} error=${error} />`}${said && html`<p class="note ok" role="status">${said.text}</p>${said.command && html`<${Command} text=${said.command} />`}`}
    <div class="row"><button class="main">Publish</button><button type="button" onClick=${close}>Close</button></div></form></${Window}>`;
}
