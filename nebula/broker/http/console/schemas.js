// @ts-check
/** The schema registry: subjects, their versions, and the difference between two versions. It reads the registry's own REST API. */

import { html, useEffect, useState } from "./vendor/preact.js";
import { indented, parse } from "./exact_json.js";
import { count, plural } from "./format.js";
import { api, ask, to, useRoute } from "./route.js";
import { Command, Copy, Pager, Sheet, Table, Wrong } from "./ui.js";

const ROWS = 30;
const CONTEXT_LINES = 3;
/** Beyond this many pairs of changed lines, a diff shows the whole range as replaced. */
const MAX_DIFF_CELLS = 4_000_000;
const FORMATS = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
const LOADING = html`<p class="empty">Loading…</p>`;

/** @param {string} path @param {AbortSignal} signal */
async function request(path, signal) {
  const response = await fetch(path, { signal });
  const body = await response.json().catch(() => null);
  if (response.ok) return body;
  throw { text: body?.message || body?.error?.text || `The registry responded with status ${response.status}.` };
}

/** The response to a GET; `value` is undefined until it arrives. @param {string | null} path @returns {{value?: any, error?: any}} */
function useRegistry(path) {
  const [result, setResult] = useState(/** @type {any} */ ({}));
  useEffect(() => {
    if (!path) return;
    const stop = new AbortController();
    request(path, stop.signal).then((value) => setResult({ path, value }), (error) => stop.signal.aborted || setResult({ path, error: error.text ? error : { text: "This node does not respond." } }));
    return () => stop.abort();
  }, [path]);
  return result.path === path ? result : {};
}

/** @param {string} subject */
const versionsOf = (subject) => `subjects/${encodeURIComponent(subject)}/versions`;

/** @param {any} found a schema as the registry returns it */
const formatOf = (found) => FORMATS[found.schemaType || "AVRO"] || found.schemaType;

/** @param {any} found */
function textOf(found) {
  const tree = found.schemaType === "PROTOBUF" ? undefined : parse(found.schema);
  return tree ? indented(tree) : found.schema.trimEnd();
}

/** The lines of two texts, each marked " ", "-" or "+", by their longest common subsequence. @param {string[]} old @param {string[]} next @returns {[string, string][]} */
export function diff(old, next) {
  let head = 0;
  let tail = 0;
  const shorter = Math.min(old.length, next.length);
  while (head < shorter && old[head] === next[head]) head++;
  while (head + tail < shorter && old.at(-1 - tail) === next.at(-1 - tail)) tail++;
  const a = old.slice(head, old.length - tail);
  const b = next.slice(head, next.length - tail);
  const small = a.length * b.length <= MAX_DIFF_CELLS;
  const common = small ? Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1)) : [];
  for (let i = a.length - 1; small && i >= 0; i--)
    for (let j = b.length - 1; j >= 0; j--) common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  /** @type {[string, string][]} */
  const lines = old.slice(0, head).map((line) => [" ", line]);
  for (let i = 0, j = 0; i < a.length || j < b.length; ) {
    if (small && a[i] === b[j]) lines.push([" ", (j++, a[i++])]);
    else if (i < a.length && (!small || j === b.length || common[i + 1][j] >= common[i][j + 1])) lines.push(["-", a[i++]]);
    else lines.push(["+", b[j++]]);
  }
  return lines.concat(old.slice(old.length - tail).map((line) => [" ", line]));
}

/** A schema and the rest of what distinguishes a version, as lines. @param {any} found */
const linesOf = (found) => [...textOf(found).split("\n"), ...["references", "metadata", "ruleSet"].flatMap((name) => (found[name] ? `${name}: ${JSON.stringify(found[name], null, 2)}`.split("\n") : []))];

/** @param {{old: any, next: any}} props */
function Diff({ old, next }) {
  const lines = diff(linesOf(old), linesOf(next));
  const total = (mark) => lines.filter(([each]) => each === mark).length;
  const shown = lines.map((_, at) => lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1).some(([mark]) => mark !== " "));
  if (!shown.includes(true)) return html`<p class="soft" role="status">The two versions have the same text.</p>`;
  return html`<p class="soft" role="status" style="margin-bottom:8px">${plural(total("+"), "line")} added, ${count(total("-"))} removed</p>
    <pre class="schema diff" tabindex="0">${lines.map(([mark, line], at) => (shown[at] ? html`<${mark === "+" ? "ins" : mark === "-" ? "del" : "span"}>${mark} ${line}<//>` : (!at || shown[at - 1]) && html`<span class="soft">  ⋯</span>`))}</pre>`;
}

/** @param {{found: any}} props */
const Source = ({ found }) => html`<pre class="schema" tabindex="0">${textOf(found)}</pre>
  ${found.references?.length > 0 && html`<p style="margin-top:12px"><span class="soft">References: </span>${found.references.map(({ name, subject, version }, at) => html`${at ? ", " : ""}<a href=${to(["schemas", subject], { version })}>${name}</a>`)}</p>`}`;

/** @param {{subject: string}} props */
function Subject({ subject }) {
  const { query } = useRoute();
  const { value: versions, error } = useRegistry(versionsOf(subject));
  const version = query.version || versions?.at(-1);
  const read = (number) => (number ? `${versionsOf(subject)}/${encodeURIComponent(number)}` : null);
  const { value: found, error: missing } = useRegistry(read(version));
  const { value: other, error: otherMissing } = useRegistry(read(query.compare));
  const { value: config } = useRegistry(`config/${encodeURIComponent(subject)}?defaultToGlobal=true`);
  const topic = /^([\w.-]+)-(key|value)$/.exec(subject)?.[1];
  const title = html`<div class="title"><h1>${subject}</h1>${versions && html`<small>${plural(versions.length, "version")}${config?.compatibilityLevel ? `, compatibility ${config.compatibilityLevel}` : ""}${topic && html`, for the topic <a href=${to(["topics", topic])}>${topic}</a>`}</small>`}</div>`;
  if (error) return html`${title}<${Wrong} error=${error} /><p style="margin-top:12px"><a href="#/schemas">All subjects</a></p>`;
  if (!versions) return html`${title}${LOADING}`;
  const options = (numbers) => [...numbers].reverse().map((number) => html`<option value=${number}>${number}${number === versions.at(-1) ? " (latest)" : ""}</option>`);
  const [old, next] = found && other ? [found, other].sort((a, b) => a.version - b.version) : [];
  const failure = missing || otherMissing;
  return html`${title}<div class="row" style="margin-bottom:20px;align-items:end">
      <label class="field"><span>Version</span><select value=${version} onChange=${(e) => ask({ version: e.target.value, compare: e.target.value === query.compare ? null : query.compare })}>${options(versions)}</select></label>
      ${versions.length > 1 && html`<label class="field"><span>Compare with</span><select value=${query.compare || ""} onChange=${(e) => ask({ compare: e.target.value })}><option value="">none</option>${options(versions.filter((number) => number !== Number(version)))}</select></label>`}
      ${found && html`<span class="end"><${Copy} text=${textOf(found)}>Copy schema</${Copy}></span>`}</div>
    ${failure ? html`<${Wrong} error=${failure} />` : !found || (query.compare && !other) ? LOADING
      : old ? html`<${Sheet} title=${`Changes from version ${old.version} to ${next.version}`} more=${`id ${old.id} → ${next.id}`}><${Diff} old=${old} next=${next} /></${Sheet}>`
      : html`<${Sheet} title=${`Version ${found.version}`} more=${`${formatOf(found)}, id ${found.id}`}><${Source} found=${found} /></${Sheet}>`}`;
}

/** The schema that a record names, by id or GUID, with the versions that use it. @param {{id: string, subject?: string}} props */
function ById({ id, subject }) {
  const numeric = /^\d+$/.test(id);
  const path = `schemas/${numeric ? "ids" : "guids"}/${encodeURIComponent(id)}`;
  const { value: found, error } = useRegistry(api(path, { subject }));
  const { value: uses } = useRegistry(numeric ? api(`${path}/versions`, { subject }) : null);
  return html`<div class="title"><h1>Schema ${id}</h1>${uses?.length > 0 && html`<small>${uses.slice(0, ROWS).map((use, at) => html`${at ? ", " : ""}<a href=${to(["schemas", use.subject], { version: use.version })}>${use.subject}, version ${use.version}</a>`)}</small>`}</div>
    ${error ? html`<${Wrong} error=${error} />` : found ? html`<${Sheet} title=${formatOf(found)} more=${html`<${Copy} text=${textOf(found)} />`}><${Source} found=${found} /></${Sheet}>` : LOADING}`;
}

/** @param {{subject: string}} props */
function Latest({ subject }) {
  const { value: found, error } = useRegistry(`${versionsOf(subject)}/latest`);
  return found ? `${formatOf(found)}, version ${found.version}, id ${found.id}` : error ? "–" : "…";
}

function Subjects() {
  const { query } = useRoute();
  const { value: subjects, error } = useRegistry("subjects");
  if (error) return html`<${Wrong} error=${error} />`;
  if (!subjects) return LOADING;
  if (!subjects.length) return html`<div class="empty"><p>There are no schemas that you may see. Serializers register theirs, or you can run:</p><${Command} text="nebula schema register orders-value order.avsc" /></div>`;
  const found = subjects.filter((name) => name.toLowerCase().includes((query.q || "").toLowerCase()));
  const pages = Math.max(1, Math.ceil(found.length / ROWS));
  const page = Math.min(pages, Number(query.page) || 1);
  return html`<div class="row" style="margin-bottom:8px"><input type="search" aria-label="Only subjects whose name contains" placeholder="Name contains" value=${query.q || ""} onInput=${(e) => ask({ q: e.target.value, page: null })} />
      <span class="soft" role="status">${found.length < subjects.length ? `${count(found.length)} of ` : ""}${plural(subjects.length, "subject")}</span><${Pager} page=${page} pages=${pages} /></div>
    ${found.length ? html`<${Table} caption="Subjects" rows=${found.slice((page - 1) * ROWS, page * ROWS)} id=${(name) => name} columns=${[
      { key: "subject", name: "Subject", show: (name) => html`<a class="name" href=${to(["schemas", name])}>${name}</a>` },
      { key: "latest", name: "Latest version", show: (name) => html`<${Latest} subject=${name} />` }]} />` : html`<p class="empty">No name contains “${query.q}”.</p>`}`;
}

/** The page. */
export function Schemas() {
  const { parts: [subject], query } = useRoute();
  if (subject) return html`<${Subject} key=${subject} subject=${subject} />`;
  return query.id ? html`<${ById} id=${query.id} subject=${query.subject} />` : html`<div class="title"><h1>Schemas</h1></div><${Subjects} />`;
}
