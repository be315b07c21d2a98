// @ts-check
/** The form that publishes a record. A record that is published again keeps every byte that the user does not edit. */

import { html, useState } from "./vendor/preact.js";
import { fromHex, storedBytes, toHex } from "./content.js";
import { act } from "./store.js";
import { Command, Window, Wrong, useOnce } from "./ui.js";

/**
 * @typedef {import("./search.js").Found} Found
 * @typedef {{format: string, text: string}} Draft A key or value in the form. Its format is "text", "hex" or "null".
 */

/** Text fields change line breaks, so text that has such breaks is edited as hex. @param {import("./search.js").Content | null} content @param {RegExp} unsafe @returns {Draft} */
function draftOf(content, unsafe) {
  if (!content) return { format: "null", text: "" };
  if (["text", "json"].includes(content.kind) && content.base64 == null && !content.schema && !unsafe.test(content.text)) return { format: "text", text: content.text };
  return { format: "hex", text: toHex(storedBytes(content) || new Uint8Array()) };
}

/** The parameter of the action. @param {Draft} draft @param {string} label */
function encoded({ format, text }, label) {
  if (format !== "hex") return format === "null" ? null : text;
  const data = fromHex(text);
  if (!data) throw { text: `${label} is not valid hex.`, todo: "Write two hex digits for each byte." };
  return { base64: btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join("")) };
}

/** The same bytes in another format. If they have no such form, the text stays and is read in the new format. @param {Draft} draft @param {string} format @returns {Draft} */
function converted(draft, format) {
  if (draft.format === "text" && format === "hex") return { format, text: toHex(new TextEncoder().encode(draft.text)) };
  if (draft.format !== "hex" || format !== "text") return { ...draft, format };
  return { format, text: asText(draft.text) ?? draft.text };
}

/** The text that hex digits encode, or null if they are not printable UTF-8. @param {string} hex */
function asText(hex) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(fromHex(hex) || undefined);
    return fromHex(hex) && !/[\0-\x08\x0b-\x1f]/.test(text) ? text : null;
  } catch {
    return null;
  }
}

/** @param {{label: string, draft: Draft, change: (draft: Draft) => void, rows?: number}} props */
function Part({ label, draft, change, rows }) {
  const binary = draft.format === "hex" && asText(draft.text) == null;
  const edit = (event) => change({ format: draft.format === "null" ? "text" : draft.format, text: event.target.value });
  return html`<div class="part"><label class="field"><span>${label}</span><${rows ? "textarea" : "input"} rows=${rows} class="mono" spellcheck=${false} autocapitalize="off"
      value=${draft.format === "null" ? "" : draft.text} placeholder=${draft.format === "null" ? "null" : ""} onInput=${edit} /></label>
    <select aria-label=${`${label} format`} value=${draft.format} onChange=${(e) => change(converted(draft, e.target.value))}>
      <option value="text" disabled=${binary}>text</option><option value="hex">hex</option><option value="null">null</option></select></div>`;
}

/** @param {{topic: string, partitions: number, like?: Found | null, done: () => void, close: () => void}} props */
export function Publish({ topic, partitions, like, done, close }) {
  const [key, setKey] = useState(() => draftOf(like?.key || null, /[\r\n]/));
  const [value, setValue] = useState(() => (like ? draftOf(like.value, /\r/) : { format: "text", text: "" }));
  const [headers, setHeaders] = useState(() => (like?.headers || []).map(({ name, value }) => ({ name, value: draftOf(value, /[\r\n]/) })));
  // Clients hash keys differently, so a copy stays in its partition until its key is edited.
  const [partition, setPartition] = useState(like ? String(like.partition) : "");
  const [result, setResult] = useState(null);
  const [error, setError] = useState(null);
  const editKey = (draft) => {
    if (like && draft.format === key.format && partition === String(like.partition)) setPartition("");
    setKey(draft.format === "text" && key.format === "text" && !draft.text ? { format: "null", text: "" } : draft);
  };
  const editHeader = (at, changes) => setHeaders(headers.map((header, index) => (index === at ? { ...header, ...changes } : header)));
  const [busy, once] = useOnce();
  const send = async () => {
    try {
      const rows = headers.map(({ name, value }) => ({ name, value: encoded(value, `The header ${name}`) }));
      setResult(await act("publish", { topic, key: encoded(key, "The key"), value: encoded(value, "The value"), headers: rows, partition: partition === "" ? null : Number(partition) }));
      setError(null);
      done();
    } catch (failure) {
      setResult(null);
      setError(failure);
    }
  };
  const decoded = [like?.key, like?.value].find((part) => part?.base64 != null);
  return html`<${Window} title=${`Publish to ${topic}`} close=${close}><form onSubmit=${(e) => (e.preventDefault(), once(send))}>
    ${decoded && html`<p class="note">This record is encoded (${decoded.kind}), so the form shows its bytes. To change a field, publish with a serializer.</p>`}
    <${Part} label="Key" draft=${key} change=${editKey} /><${Part} label="Value" draft=${value} change=${setValue} rows=${7} />
    ${value.format === "null" && html`<p class="soft">A null value is a tombstone: it deletes the key in a compacted topic.</p>`}
    ${headers.map((header, at) => html`<div class="header"><label class="field"><span>Header ${at + 1} name</span><input class="mono" value=${header.name} spellcheck=${false} autocapitalize="off" onInput=${(e) => editHeader(at, { name: e.target.value })} /></label>
      <${Part} label=${`Header ${at + 1} value`} draft=${header.value} change=${(draft) => editHeader(at, { value: draft })} />
      <button type="button" class="bare" aria-label=${`Remove header ${at + 1}`} onClick=${() => setHeaders(headers.filter((_, index) => index !== at))}>✕</button></div>`)}
    <div class="row"><button type="button" onClick=${() => setHeaders([...headers, { name: "", value: { format: "text", text: "" } }])}>Add a header</button>
      <label class="row end"><span class="soft">Partition</span><select value=${partition} onChange=${(e) => setPartition(e.target.value)}><option value="">by key</option>${Array.from({ length: partitions }, (_, at) => html`<option value=${at}>${at}</option>`)}</select></label></div>
    ${error && html`<${Wrong} error=${error} />`}${result && html`<p class="note ok" role="status">${result.text}</p>${result.command && html`<${Command} text=${result.command} />`}`}
    <div class="row"><button class="main" aria-busy=${busy} onClick=${(e) => e.detail > 1 && e.preventDefault()}>Publish</button><button type="button" onClick=${close}>Close</button></div></form></${Window}>`;
}
