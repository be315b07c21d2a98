// @ts-check
/** The console's data: one stream for the whole page, with the watched responses and all events. */

import { useEffect, useReducer } from "./vendor/preact.js";

/**
 * @typedef {{code?: string, text: string, todo?: string}} ApiError
 * @typedef {{value: any, shown: any, error: ApiError | null, users: number, whole: boolean}} Answer
 * @typedef {{id: number, ts: number, node: string, kind: string, group: string | null, type: string, from: string | null,
 *   to: string | null, term: number | null, offset: number | null, cause: string | null}} Happening
 */

const SILENT_MS = 4000;
/** A connection that broke has so long to come back. */
const BROKEN_MS = 1000;
/** The error after which the stream does not reconnect, so that a user who declines to authenticate is not prompted repeatedly. */
const CREDENTIALS_REQUIRED = "NEB-2404";
/** The user may not see this. */
export const DENIED = "NEB-2401";
const MAX_EVENTS = 2000;
const MAX_KEPT = 40;

/** @type {Map<string, Answer>} */
const answers = new Map();
/** @type {Set<() => void>} */
const watchers = new Set();
/** @type {EventSource | null} */
let stream = null;
let streamed = "";
let settling = false;

/** The state of the stream: whether it is connected, and whether updates are paused. */
export const live = { heard: 0, lost: true, held: false, events: /** @type {Happening[]} */ ([]), place: "" };

const tell = () => watchers.forEach((watcher) => watcher());

/** RFC 7396. @param {any} old @param {any} patch @returns {any} */
function merge(old, patch) {
  if (patch === null || typeof patch !== "object" || Array.isArray(patch)) return patch;
  const to = old && typeof old === "object" && !Array.isArray(old) ? { ...old } : {};
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) delete to[key];
    else to[key] = merge(to[key], value);
  }
  return to;
}

function heard() {
  live.heard = Date.now();
  if (live.lost) {
    live.lost = false;
    tell();
  }
}

/** The node does not respond, so the page may be stale. */
function silent() {
  if (live.lost) return;
  live.lost = true;
  tell();
}

/** @param {MessageEvent} message */
function answered(message) {
  heard();
  const { path, patch, error } = JSON.parse(message.data);
  const answer = answers.get(path);
  if (!answer) return;
  answer.error = error || null;
  if (!error) answer.value = merge(answer.whole ? answer.value : null, patch);
  answer.whole = !error;
  if (answer.value?.last_event) live.place = answer.value.last_event;
  if (live.held) return;
  answer.shown = answer.value;
  tell();
}

/** @param {MessageEvent} message */
function happened(message) {
  heard();
  const event = JSON.parse(message.data);
  if (live.events.some((known) => known.id === event.id && known.node === event.node && known.ts === event.ts)) return;
  live.events = [...live.events.slice(1 - MAX_EVENTS), event];
}

/** Make the stream watch the paths that are shown now. A page in the background watches nothing. */
function follow() {
  settling = false;
  const wanted = document.hidden ? [] : [...answers].filter(([, answer]) => answer.users > 0).map(([path]) => path);
  const key = wanted.join("\n");
  if (key === streamed && stream && stream.readyState !== EventSource.CLOSED) return;
  stream?.close();
  stream = null;
  streamed = key;
  if (!wanted.length) return;
  const query = wanted.map((path) => `watch=${encodeURIComponent(path)}`);
  if (live.place) query.push(`after=${encodeURIComponent(live.place)}`);
  stream = new EventSource(`api/events?${query.join("&")}`);
  stream.onopen = () => answers.forEach((answer) => (answer.whole = false));
  stream.onmessage = happened;
  stream.onerror = () => (live.heard = Math.min(live.heard, Date.now() - SILENT_MS + BROKEN_MS));
  stream.addEventListener("answer", answered);
}

function settle() {
  if (!settling) queueMicrotask(follow);
  settling = true;
}

document.addEventListener("visibilitychange", settle);
setInterval(() => {
  if (document.hidden) return void (live.heard = Date.now());
  if (Date.now() - live.heard > SILENT_MS) silent();
  if (stream?.readyState === EventSource.CLOSED) refused();
}, 1000);

/** The node closed the stream. A plain request finds the reason, and makes the browser prompt for a password if needed. */
async function refused() {
  stream = null;
  const path = "/api/cluster";
  const answer = answers.get(path);
  const wrong = await get(path).then(() => null, (error) => error);
  if (answer) answer.error = wrong;
  tell();
  if (wrong?.code !== CREDENTIALS_REQUIRED) setTimeout(follow, 1000);
}

/** Hold the picture, or let it run on. @param {boolean} [held] */
export function hold(held = !live.held) {
  live.held = held;
  if (!held) answers.forEach((answer) => (answer.shown = answer.value));
  tell();
}

/** Render the component again when new data arrives. */
export function useNews() {
  const [, draw] = useReducer((n) => n + 1, 0);
  useEffect(() => {
    const watcher = () => draw(0);
    watchers.add(watcher);
    return () => void watchers.delete(watcher);
  }, []);
}

/** The latest response of a path; `value` is undefined until it arrives. @param {string | null} path @returns {{value?: any, error?: ApiError | null}} */
export function useWatch(path) {
  useNews();
  useEffect(() => {
    if (!path) return;
    const answer = answers.get(path) || { value: undefined, shown: undefined, error: null, users: 0, whole: false };
    answers.delete(path);
    answers.set(path, answer);
    answer.users += 1;
    for (const [old, { users }] of answers) if (answers.size > MAX_KEPT && !users) answers.delete(old);
    settle();
    return () => {
      answer.users -= 1;
      settle();
    };
  }, [path]);
  const answer = path ? answers.get(path) : undefined;
  return answer ? { value: answer.shown, error: answer.error } : {};
}

/** @param {Response} response */
async function read(response) {
  const body = await response.json().catch(() => null);
  if (response.ok) return body;
  throw body?.error || { text: `The node responded with status ${response.status}.`, todo: "Check its log." };
}

const unreachable = (doubt = "") => {
  silent();
  throw { text: `This node does not respond.${doubt}`, todo: "Open the console of another node, on its port P+3000." };
};

/** @param {string} path @param {AbortSignal} [signal] */
export const get = (path, signal) => fetch(path.slice(1), { signal }).catch(signal ? undefined : () => unreachable()).then(read);

/** Change something. @param {string} name @param {object} body @returns {Promise<{done: boolean, text: string, command: string, changes?: any[], shortfall?: string | null, plan: object | null}>} */
export const act = (name, body) =>
  fetch(`api/actions/${name}`, {
    method: "POST", headers: { "content-type": "application/json", "x-nebula-console": "1" }, body: JSON.stringify(body),
  }).catch(() => unreachable("preview" in body ? "" : " The change may have been made.")).then(read);
