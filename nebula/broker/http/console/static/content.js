// @ts-check
/** A key or value as a tree, as text, or as bytes. All of it is text to the browser, whatever it holds. */

import { html, useState } from "./vendor/preact.js";
import { bytes } from "./format.js";
import { Copy } from "./ui.js";

/** @typedef {import("./search.js").Content} Content */

const DUMPED = 4096;

/** @param {Content} content */
const raw = (content) =>
  content.kind === "hex" ? Uint8Array.from(content.text.match(/../g) || [], (pair) => parseInt(pair, 16)) : new TextEncoder().encode(content.text);

/** Offsets, bytes and what is readable of them. @param {Uint8Array} data */
export function dump(data) {
  const rows = [];
  for (let at = 0; at < Math.min(data.length, DUMPED); at += 16) {
    const part = [...data.subarray(at, at + 16)];
    const hex = part.map((byte, i) => byte.toString(16).padStart(2, "0") + (i === 7 ? " " : "")).join(" ");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${hex.padEnd(49)}  ${part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("")}`);
  }
  if (data.length > DUMPED) rows.push(`… ${bytes(data.length - DUMPED)} more`);
  return rows.join("\n");
}

/** @param {any} value */
const leaf = (value) => html`<span class=${typeof value === "string" ? "s" : typeof value === "number" ? "n" : "b"}>${JSON.stringify(value)}</span>`;

/** A JSON value that opens. @param {{value: any, name?: string, path?: string, only?: (filter: string) => void, deep?: number}} props */
export function Tree({ value, name, path = "", only, deep = 0 }) {
  const label = name == null ? "" : html`<span class="k">${name}: </span>`;
  if (value === null || typeof value !== "object") {
    const filter = only && path && !/[=\[]/.test(path) ? `${path}=${value}` : null;
    return html`<div>${label}${filter ? html`<button type="button" class="leaf" title=${`Only records with ${filter}`} onClick=${() => only?.(filter)}>${leaf(value)}</button>` : leaf(value)}</div>`;
  }
  const rows = Array.isArray(value) ? value.map((one, at) => [String(at), one, `${path}[${at}]`]) : Object.entries(value).map(([key, one]) => [key, one, path ? `${path}.${key}` : key]);
  const inside = html`<ul>${rows.slice(0, 500).map(([key, one, at]) => html`<li><${Tree} value=${one} name=${key} path=${at} only=${only} deep=${deep + 1} /></li>`)}${rows.length > 500 && html`<li class="soft">… ${rows.length - 500} more</li>`}</ul>`;
  if (!deep) return inside;
  return html`<details open=${deep < 4 && rows.length < 50}><summary>${label}<span class="soft">${Array.isArray(value) ? `[${rows.length}]` : `{${rows.length}}`}</span></summary>${inside}</details>`;
}

/** @param {string} text */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** A value with its views. @param {{content: Content | null, only?: (filter: string) => void}} props */
export function Opened({ content, only }) {
  const tree = content && content.kind !== "hex" && !content.cut ? parsed(content.text) : undefined;
  const can = [tree && typeof tree === "object" && "tree", content?.kind !== "hex" && "text", "hex"].filter(Boolean);
  const [chosen, choose] = useState("");
  const view = can.includes(chosen) ? chosen : can[0];
  if (!content) return html`<p class="soft">null: in a compacted topic this deletes the key.</p>`;
  if (content.kind === "hidden") return html`<p class="soft">Values are not shown here: the setting console_values is false.</p>`;
  return html`<div class="row" style="margin-bottom:6px"><span class="views" role="group" aria-label="Show as">${can.map((one) => html`<button type="button" aria-pressed=${one === view ? "true" : "false"} onClick=${() => choose(String(one))}>${one}</button>`)}</span>
      <span class="soft">${content.kind}, ${bytes(content.bytes)}${content.cut ? `, of which ${bytes(raw(content).length)} are shown` : ""}</span><${Copy} text=${content.text} /></div>
    ${view === "tree" ? html`<div class="tree mono"><${Tree} value=${tree} only=${only} /></div>`
      : html`<pre tabindex="0">${view === "hex" ? dump(raw(content)) : tree && typeof tree === "object" ? JSON.stringify(tree, null, 2) : content.text}</pre>`}`;
}
