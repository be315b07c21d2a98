// @ts-check
/** A key or value as a tree, as text, or as bytes. All of it is text to the browser, whatever it holds. */

import { html, useState } from "./vendor/preact.js";
import { indented, parse } from "./exact_json.js";
import { bytes } from "./format.js";
import { to } from "./route.js";
import { Copy } from "./ui.js";

/** @typedef {import("./search.js").Content} Content */

const DUMPED = 4096;

/** @param {Uint8Array} data */
export const toHex = (data) => Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** The bytes of hex digits, which may have spaces between them; null if the text is anything else. @param {string} text */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  return digits.length % 2 || /[^0-9a-f]/i.test(digits) ? null : Uint8Array.from(digits.match(/../g) || [], (pair) => parseInt(pair, 16));
}

/** The stored bytes as far as the page has them; null if it has only decoded text. @param {Content} content */
function knownBytes({ kind, text, base64, schema }) {
  if (base64 != null) return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
  if (kind === "hex") return fromHex(text.split(" ")[0]); // the error of a decoder may follow the digits
  return schema == null && (kind === "text" || kind === "json") ? new TextEncoder().encode(text) : null;
}

/** All stored bytes, or null if the page lacks some. @param {Content} content */
export function storedBytes(content) {
  const data = knownBytes(content);
  return data?.length === content.bytes ? data : null;
}

/** Whether the page has all bytes of a record. @param {import("./search.js").Found} record */
export const isComplete = ({ key, value, headers }) =>
  [key, value, ...headers.map((header) => header.value)].every((part) => !part || storedBytes(part));

/** A hex dump: offsets, bytes and printable characters. @param {Uint8Array} data */
function dump(data) {
  const rows = [];
  for (let at = 0; at < Math.min(data.length, DUMPED); at += 16) {
    const part = [...data.subarray(at, at + 16)];
    const hex = part.map((byte, i) => byte.toString(16).padStart(2, "0") + (i === 7 ? " " : "")).join(" ");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${hex.padEnd(49)}  ${part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("")}`);
  }
  if (data.length > DUMPED) rows.push(`… ${bytes(data.length - DUMPED)} more`);
  return rows.join("\n");
}

/** @param {string} source */
const leaf = (source) => html`<span class=${source[0] === '"' ? "s" : /^[-\d]/.test(source) ? "n" : "b"}>${source}</span>`;

/**
 * A JSON value that opens. `path` is its name in a search, or null if a search cannot name it.
 * @param {{json: import("./exact_json.js").Json, name?: string, path?: string | null, only?: (filter: string) => void, deep?: number}} props
 */
function Tree({ json, name, path = "", only, deep = 0 }) {
  const label = name == null ? "" : html`<span class="k">${name}: </span>`;
  const { source, members } = json;
  if (!members) {
    const filter = only && path && /^[A-Za-z_]/.test(path) ? `${path}=${source[0] === '"' ? JSON.parse(source) : source}` : null;
    return html`<div>${label}${filter ? html`<button type="button" class="leaf" title=${`Only records with ${filter}`} onClick=${() => only?.(filter)}>${leaf(source)}</button>` : leaf(source)}</div>`;
  }
  const member = ([key, value], at) => {
    const field = key ? JSON.parse(key) : String(at);
    const searchable = key && path != null && /^[\p{L}\p{N}_-]+$/u.test(field);
    return html`<li><${Tree} json=${value} name=${field} path=${searchable ? (path ? `${path}.${field}` : field) : null} only=${only} deep=${deep + 1} /></li>`;
  };
  const inside = html`<ul>${members.slice(0, 500).map(member)}${members.length > 500 && html`<li class="soft">… ${members.length - 500} more</li>`}</ul>`;
  if (!deep) return inside;
  return html`<details open=${deep < 4 && members.length < 50}><summary>${label}<span class="soft">${source === "[" ? `[${members.length}]` : `{${members.length}}`}</span></summary>${inside}</details>`;
}

/** A link to the schema that decoded a key or value. @param {{content: Content | null, subject: string, children: any}} props */
export const SchemaLink = ({ content, subject, children }) => content?.schema != null && html`<a href=${to(["schemas"], { id: content.schema, subject })}>${children} ${content.schema}</a>`;

/** A value with its views. @param {{content: Content | null, topic: string, only?: (filter: string) => void}} props */
export function Opened({ content, topic, only }) {
  const [chosen, choose] = useState("");
  if (!content) return html`<p class="soft">null: a tombstone, which deletes the key in a compacted topic.</p>`;
  if (content.kind === "hidden") return html`<p class="soft">Values are hidden because the setting console_values is false.</p>`;
  const json = content.kind !== "hex" && !content.cut ? parse(content.text) : undefined;
  const tree = json?.members ? json : undefined;
  const data = knownBytes(content);
  const views = [tree && "tree", (content.kind !== "hex" || !data) && "text", data && "hex"].filter(Boolean);
  const view = views.includes(chosen) ? chosen : views[0];
  return html`<div class="row" style="margin-bottom:6px"><span class="views" role="group" aria-label="Show as">${views.map((one) => html`<button type="button" aria-pressed=${one === view ? "true" : "false"} onClick=${() => choose(String(one))}>${one}</button>`)}</span>
      <span class="soft">${content.kind}, ${bytes(content.bytes)}${content.cut ? ", truncated here" : ""}</span><${SchemaLink} content=${content} subject=${`${topic}-value`}>Schema<//><${Copy} text=${content.text} /></div>
    ${view === "tree" ? html`<div class="tree mono"><${Tree} json=${tree} only=${only} /></div>`
      : html`<pre tabindex="0">${view === "hex" && data ? dump(data) : tree ? indented(tree) : content.text}</pre>`}`;
}
