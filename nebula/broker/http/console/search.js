// @ts-check
/** A search through a topic's records: lines that come as the node finds them. */

import { useEffect, useRef, useState } from "./vendor/preact.js";
import { api } from "./route.js";
import { live } from "./store.js";

/**
 * @typedef {{kind: string, text: string, bytes: number, cut: boolean, base64?: string, schema?: number | string}} Content
 * @typedef {{topic: string, partition: number, offset: number, ts: number, key: Content | null, value: Content | null,
 *   headers: {name: string, value: Content | null}[], transaction?: string | null}} Found
 * @typedef {{records: number, bytes: number, of_records: number, found: number, has_deleted: boolean, done: boolean, why: string | null}} Searched
 */

/** The records that a live search keeps. */
const MAX_FOUND = 1000;
const FILTER = ["key", "value", "header", "from", "to", "partition", "offset", "order", "limit", "live", "uncommitted"];

/** The part of the address that is the filter. @param {Record<string, string>} query */
export const filterOf = (query) => Object.fromEntries(FILTER.filter((name) => query[name]).map((name) => [name, query[name]]));

/** @param {string} path @param {AbortSignal} signal @param {(line: any) => void} tell */
export async function lines(path, signal, tell) {
  const response = await fetch(path.slice(1), { signal });
  if (!response.ok || !response.body) throw (await response.json().catch(() => null))?.error || { text: `The node responded with status ${response.status}.` };
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop() || "";
    for (const part of parts) if (part) tell(JSON.parse(part));
  }
}

/** Newest first, also when live ones come after old ones. @param {Found} a @param {Found} b */
const newest = (a, b) => b.ts - a.ts || b.partition - a.partition || b.offset - a.offset;

/**
 * @param {string} topic @param {Record<string, string>} filter @param {number} round a new value repeats the search
 * @returns {{found: Found[], searched: Searched | null, busy: boolean, error: any, stop: () => void}}
 */
export function useSearch(topic, filter, round = 0) {
  const [seen, see] = useState(/** @type {any} */ ({ found: [], searched: null, busy: true, error: null }));
  const halt = useRef(/** @type {AbortController | null} */ (null));
  const path = api("/api/records", { topic, ...filter, ...(filter.live ? { from: filter.from || "-60", limit: 10000 } : {}) });
  useEffect(() => {
    const stop = (halt.current = new AbortController());
    /** @type {{found: Found[], searched: Searched | null}} */
    const kept = { found: [], searched: null };
    let [fresh, busy] = [true, true];
    /** @type {any} */
    let error = null;
    const show = () => {
      if (!fresh || live.held || (halt.current !== stop && halt.current)) return;
      fresh = false;
      if (filter.order !== "oldest") kept.found.sort(newest);
      if (filter.live && kept.found.length > MAX_FOUND) kept.found.length = MAX_FOUND;
      see({ found: [...kept.found], searched: kept.searched, busy, error });
    };
    const timer = setInterval(show, 200);
    const end = (wrong) => {
      [busy, fresh] = [false, true];
      if (wrong && wrong.name !== "AbortError") error = wrong.text ? wrong : { text: "The search was interrupted.", todo: "Check that the node is running." };
      show();
    };
    const wait = setTimeout(() => {
      see((old) => ({ ...old, busy: true, error: null }));
      lines(path, stop.signal, ({ record, searched }) => {
        if (record) kept.found.push(record);
        if (searched) kept.searched = searched;
        fresh = true;
      }).then(() => end(null), end);
    }, 150);
    return () => (clearInterval(timer), clearTimeout(wait), stop.abort());
  }, [path, round]);
  return { ...seen, stop: () => halt.current?.abort() };
}
