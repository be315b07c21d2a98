// @ts-check
/** The configs of a topic or a group: overrides and the most used ones first, a filter, and a form that changes one. */

import { html, useState } from "./vendor/preact.js";
import { count } from "./format.js";
import { ask, useRoute } from "./route.js";
import { Ask, Table, worded } from "./ui.js";

const COMMON = ["retention.ms", "retention.bytes", "cleanup.policy", "max.message.bytes", "compression.type"];

/** Whether Nebula accepts a config only for compatibility. @param {any} row */
const isIgnored = (row) => !row.set && /without effect|no effect/i.test(row.about);

/** @param {any} row */
const rank = (row) => (row.set ? 0 : 100) + (COMMON.includes(row.name) ? COMMON.indexOf(row.name) : isIgnored(row) ? 99 : 50);

/** @param {{kind: "topic" | "group", name: string, configs: any[], writes: boolean}} props */
export function Configs({ kind, name, configs, writes }) {
  const { query } = useRoute();
  const [open, setOpen] = useState(null);
  const [value, setValue] = useState("");
  const edit = (row) => (setOpen(row), setValue(row.value ?? ""));
  const wanted = (query.q || "").trim().toLowerCase();
  const ignored = configs.filter(isIgnored).length;
  const rows = configs.filter((row) => (wanted ? `${row.name} ${row.about}`.toLowerCase().includes(wanted) : query.all || !isIgnored(row))).sort((a, b) => rank(a) - rank(b));
  return html`<div class="row" style="margin-bottom:8px"><input type="search" aria-label="Filter configs" placeholder="Filter configs" value=${query.q || ""} onInput=${(e) => ask({ q: e.target.value })} />
      <span class="soft" role="status">${count(rows.length)} of ${count(configs.length)}</span>
      ${ignored > 0 && !wanted && html`<label class="row end soft"><input type="checkbox" style="min-height:0" checked=${!!query.all} onChange=${() => ask({ all: query.all ? null : 1 })} />Show ${count(ignored)} without effect</label>`}</div>
    ${rows.length ? html`<div class="configs"><${Table} caption=${`Configs of ${name}`} rows=${rows} id=${(row) => row.name} columns=${[
      { key: "name", name: "Config", show: (row) => (writes ? html`<button type="button" class="name linked" onClick=${() => edit(row)}>${row.name}</button>` : html`<b>${row.name}</b>`) },
      { key: "value", name: "Value", show: (row) => html`<span class="mono">${row.value || "–"}</span>${row.means ? html` <span class="soft nowrap">${row.means}</span>` : ""}${row.set ? html` <span class="tag">override</span>` : ""}` },
      { key: "about", name: "Description", wide: true, show: (row) => html`<span class="soft">${worded(row.about)}</span>` }]} /></div>` : html`<p class="empty">No config matches “${query.q}”.</p>`}
    ${open && html`<${Ask} title=${open.name} name=${`${kind}-configure`} press="Change" eager close=${() => setOpen(null)} body=${{ [kind]: name, configs: { [open.name]: value === "" ? null : value } }}>
      <p class="soft">${worded(open.about)}</p><label class="field"><span>Value (units such as 3d or 1g are accepted; empty restores the default)</span><input value=${value} onInput=${(e) => setValue(e.target.value)} /></label></${Ask}>`}`;
}
