// @ts-check
/** The parts that all pages are made of. */

import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { ask, api, useRoute } from "./route.js";
import { act, useWatch } from "./store.js";
import { count, plural, quoted } from "./format.js";

export { html };

/** The error code of a confirmation whose preview no longer holds. */
const OUTDATED = "NEB-2406";
/** The characters of nodes in /api/map, where x stands for several nodes. */
export const LETTERS = "123456789abcdefghijklmnopqrstuvwyz";
/** @type {Map<string, {at: number, state: string}>} */
const places = new Map();

/** Record the nodes. Letters and colours follow their IDs, so they stay the same when another node leaves. @param {any[]} nodes */
export function learn(nodes) {
  places.clear();
  nodes.forEach(({ node, id, state }) => places.set(node, { at: (id - 1) % LETTERS.length, state }));
}

/** @param {string} node */
export const placeOf = (node) => places.get(node)?.at ?? -1;

/** A for node 1, B for node 2. In a row of partitions, a digit would read as a partition number. @param {string} node */
export const letterOf = (node) => (placeOf(node) < 0 ? "·" : String.fromCharCode(65 + (placeOf(node) % 26)));

/** A node's square, with its letter and colour; hatched while the node is unreachable. @param {{node: string | null, state?: string}} props */
export function Cell({ node, state }) {
  if (!node) return html`<span class="cell none" title="no leader">!</span>`;
  const place = places.get(node);
  const off = (state ?? place?.state ?? "up") !== "up";
  return html`<span class=${`cell ${off ? "off" : `c${(place?.at ?? 7) % 8}`}`} aria-hidden="true">${letterOf(node)}</span>`;
}

/** The square and the name. @param {{node: string | null, state?: string}} props */
export const Who = ({ node, state }) => html`<span class="who"><${Cell} node=${node} state=${state} />${node || "none"}</span>`;

const SHAPES = {
  ok: "M12 1a11 11 0 1 0 0 22 11 11 0 0 0 0-22zm-1.6 16.2-4.6-4.6 1.9-1.9 2.7 2.7 6-6 1.9 1.9z",
  warn: "M12 1 .5 22h23zm-1.3 7h2.6v7h-2.6zm0 8.7h2.6v2.6h-2.6z",
  bad: "M7 1 1 7v10l6 6h10l6-6V7l-6-6zm.3 4.6L12 10.3l4.7-4.7 1.7 1.7-4.7 4.7 4.7 4.7-1.7 1.7-4.7-4.7-4.7 4.7-1.7-1.7 4.7-4.7-4.7-4.7z",
  off: "M12 1a11 11 0 1 0 0 22 11 11 0 0 0 0-22zm0 2.6a8.4 8.4 0 1 1 0 16.8 8.4 8.4 0 0 1 0-16.8zM6.5 10.7h11v2.6h-11z",
  note: "M12 7a5 5 0 1 0 0 10 5 5 0 0 0 0-10z",
};
const WORDS = { ok: "healthy", warn: "needs attention", bad: "failing", off: "unreachable", note: "" };

/** A state as a shape, a colour and, for screen readers, a word. @param {{is: string, word?: string}} props */
export function Sign({ is, word }) {
  const kind = /** @type {keyof typeof SHAPES} */ (is in SHAPES ? is : "note");
  const said = word ?? WORDS[kind];
  return html`<svg class=${`sign ${kind === "off" || kind === "note" ? "soft" : kind}`} viewBox="0 0 24 24" role=${said ? "img" : null}
    aria-label=${said || null} aria-hidden=${said ? null : "true"}><path fill-rule="evenodd" d=${SHAPES[kind]} /></svg>`;
}

/** How a state of the API is shown. @type {Record<string, string>} */
export const SIGNS = {
  ok: "ok", up: "ok", Stable: "ok", behind: "warn", moving: "warn", silent: "off", away: "bad", leaderless: "bad", disputed: "bad",
  Hanging: "bad", Ongoing: "ok", Empty: "note", Dead: "bad", PreparingRebalance: "warn", CompletingRebalance: "warn", warn: "warn", bad: "bad",
};

/** States of partitions and groups in words, where their names do not say enough. @type {Record<string, string>} */
const MEANING = { behind: "under-replicated", silent: "a replica is unreachable", leaderless: "no leader", disputed: "several leaders", PreparingRebalance: "rebalancing", CompletingRebalance: "rebalancing" };

/** A state with its sign, or with another `sign`. @param {{is: string, sign?: string, children?: any}} props */
export const State = ({ is, sign, children }) =>
  html`<span class="nowrap"><${Sign} is=${sign || SIGNS[is] || "note"} word="" /> ${children || MEANING[is] || is}</span>`;

/** How many partitions there are, and how they are. @param {any} partitions as /api/cluster has them */
export function condition({ total, leaderless, behind, moving }) {
  const wrong = [[leaderless, "without a leader"], [behind, "under-replicated"], [moving, "moving"]].filter(([number]) => number);
  return `${plural(total, "partition")}${wrong.length ? `: ${wrong.map(([number, how]) => `${number === total ? "all" : count(number)} ${how}`).join(", ")}` : ", all in sync"}`;
}

/** A graph's height. Peaks of up to half a minute, as at a start, are clipped, or everything else would look flat. @param {(number | null)[]} values */
export function ceilingOf(values) {
  const known = /** @type {number[]} */ (values.filter((value) => value != null)).sort((a, b) => b - a);
  const usual = known[Math.min(3, known.length - 1)] || 0;
  return (known.length > 12 && usual > 0 && known[0] > 4 * usual ? 1.25 * usual : known[0]) || 1;
}

/** Whether the window has this width. The default suffices for large graphs. */
export function useWide(pixels = 1500) {
  const [media] = useState(() => matchMedia(`(min-width: ${pixels}px)`));
  const [wide, setWide] = useState(media.matches);
  useEffect(() => {
    const changed = () => setWide(media.matches);
    media.addEventListener("change", changed);
    return () => media.removeEventListener("change", changed);
  }, []);
  return wide;
}

/** The way of a number, with gaps where it is not known. @param {{values?: (number | null)[], ceiling?: number}} props */
export function Spark({ values = [], ceiling = ceilingOf(values) }) {
  const known = values.map((value, at) => ({ at, value })).filter(({ value }) => value != null);
  if (known.length < 2) return html`<svg viewBox="0 0 10 30" aria-hidden="true"></svg>`;
  const top = ceiling;
  /** @type {string[]} */
  const runs = [];
  values.forEach((value, at) => {
    if (value == null) return;
    const point = `${at} ${(28 - (Math.min(value, 1.1 * top) / top) * 25).toFixed(1)}`;
    if (at && values[at - 1] != null) runs[runs.length - 1] += `L${point}`;
    else runs.push(`M${point}`);
  });
  const area = runs.map((run) => `${run}L${/.*[ML](\d+) /.exec(run)?.[1]} 30L${/^M(\d+)/.exec(run)?.[1]} 30z`).join("");
  return html`<svg viewBox=${`0 0 ${values.length - 1} 30`} preserveAspectRatio="none" aria-hidden="true">
    <path class="spark under" d=${area} /><path class="spark" d=${runs.join("")} /></svg>`;
}

/** Copy a text, also where the browser gives no clipboard. @param {string} text */
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const area = document.body.appendChild(document.createElement("textarea"));
    area.value = text;
    area.select();
    document.execCommand("copy");
    area.remove();
  }
}

/** A button that copies. @param {{text: string, children?: any}} props */
export function Copy({ text, children }) {
  const [done, setDone] = useState(false);
  const press = () => copy(text).then(() => (setDone(true), setTimeout(() => setDone(false), 1500)));
  return html`<button type="button" class=${children ? "" : "bare"} onClick=${press}>${done ? "Copied" : children || "Copy"}</button>`;
}

/** A command for the terminal. @param {{text: string}} props */
export const Command = ({ text }) => html`<div class="command"><code tabindex="0">${text}</code><${Copy} text=${text} /></div>`;

/** An error and its remedy. @param {{error: import("./store.js").ApiError}} props */
export const Wrong = ({ error }) =>
  html`<p class="note bad" role="alert"><b>${error.text}</b> ${error.todo || ""} ${error.code ? html`<span class="soft">${error.code}</span>` : ""}</p>`;

/** The node's reason why something may be missing, if it has one. With `usual`, that is no sign of a fault. @param {{why?: string | null, usual?: boolean}} props */
export const Incomplete = ({ why, usual }) => why && html`<p class=${usual ? "soft" : "note warn"} role="status" style="margin:8px 0">${worded(why)}</p>`;

/** A component whose module is fetched when it is first shown, so that the console opens quickly. @template T @param {() => Promise<T>} load @param {keyof T} name */
export const lazy = (load, name) => (props) => {
  const [{ component, error }, set] = useState(/** @type {any} */ ({}));
  useEffect(() => void load().then((module) => set({ component: module[name] }), () => set({ error: { text: "This part could not be loaded.", todo: "Reload the page." } })), []);
  return component ? html`<${component} ...${props} />` : error && html`<${Wrong} error=${error} />`;
};

/** A message from the node, with the parts in backticks as code. @param {string} text */
export const worded = (text) => text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** The health problems that need attention. @param {{rows: any[]}} props */
export function HealthProblems({ rows }) {
  const [all, setAll] = useState(false);
  if (!rows.length) return "";
  return html`<ul class="troubles" aria-label="Health problems">${rows.slice(0, all ? undefined : 4).map((row) => html`<li class=${`note ${row.status}`}><${Sign} is=${row.status} /> <b>${row.text}</b> ${worded(row.todo)}</li>`)}
    ${!all && rows.length > 4 && html`<li><button type="button" onClick=${() => setAll(true)}>Show ${count(rows.length - 4)} more</button></li>`}</ul>`;
}

/** An empty list, for a user who may not see anything that it could contain. @param {{user: string | null, kind: string}} props */
export const NoRight = ({ user, kind }) => html`<p>${user || "You"} may not describe any ${kind}. An administrator can allow it with:</p><${Command} text=${`nebula acl add ${quoted(user || "USER")} read ${kind} NAME`} />`;

/** A part of a page with a heading. @param {{title: any, more?: any, children?: any, label?: string}} props */
export const Sheet = ({ title, more, children }) =>
  html`<section class="sheet"><h2><span>${title}</span>${more ? html`<small>${more}</small>` : ""}</h2>${children}</section>`;

/** Views of the same thing, each with an address. @param {{label: string, at: string, tabs: string[][]}} props */
export const Tabs = ({ label, at, tabs }) => html`<nav class="tabs" aria-label=${label}>${tabs.map(([tab, name, href]) => html`<a href=${href} aria-current=${tab === at ? "page" : null}>${name}</a>`)}</nav>`;

/** The tabs of the lists under Topics. @param {{at: string}} props */
export const TopicTabs = ({ at }) => html`<${Tabs} label="Views of topics" at=${at} tabs=${[["topics", "All", "#/topics"], ["schedules", "Schedules", "#/schedules"], ["tiers", "Tiered storage", "#/tiers"], ["mirrors", "Mirrors", "#/mirrors"]]} />`;

/** A checkbox. @param {{on: boolean, change: (on: boolean) => void, children?: any}} props */
export const Choice = ({ on, change, children }) => html`<label class="row" style="flex-wrap:nowrap"><input type="checkbox" style="min-height:0" checked=${on} onChange=${(e) => change(e.target.checked)} />${children}</label>`;

/**
 * A window over the page. Esc closes it. It is rendered outside the page, whose updates move elements: a moved dialog is no longer modal.
 * @param {{title: any, close: () => void, children?: any}} props
 */
export function Window(props) {
  const [root] = useState(() => document.body.appendChild(document.createElement("div")));
  useLayoutEffect(() => () => (render(null, root), root.remove()), []);
  useLayoutEffect(() => render(html`<${Dialog} ...${props} />`, root));
  return null;
}

/** @param {{title: any, close: () => void, children?: any}} props */
function Dialog({ title, close, children }) {
  const box = useRef(null);
  const pressed = useRef(null); // a selection of text that ends outside is a click on the backdrop too
  useEffect(() => {
    const before = /** @type {HTMLElement} */ (document.activeElement);
    box.current.showModal();
    return () => before?.isConnected && before.focus();
  }, []);
  return html`<dialog ref=${box} aria-label=${title} onClose=${close} onPointerDown=${(e) => (pressed.current = e.target)}
    onClick=${(e) => e.target === box.current && pressed.current === box.current && box.current.close()}>
    <h2><span>${title}</span><button type="button" class="bare" onClick=${() => box.current.close()} aria-label="Close">✕</button></h2>${children}</dialog>`;
}

/** Whether a request is in progress, and a function that starts one unless it is, so that a double click acts once. */
export function useOnce() {
  const running = useRef(false);
  const [busy, setBusy] = useState(false);
  const once = async (request) => {
    if (running.current) return;
    setBusy((running.current = true));
    await request().finally(() => setBusy((running.current = false)));
  };
  return /** @type {[boolean, (request: () => Promise<any>) => void]} */ ([busy, once]);
}

/** A request in progress. After two seconds it gets a moving bar and its duration. @param {{text: string}} props */
function Waiting({ text }) {
  const [seconds, setSeconds] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setSeconds((old) => old + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  return html`<p class="soft"><span aria-live="polite">${text}</span>${seconds > 1 && html` <progress aria-label=${text} /> ${seconds} s`}</p>`;
}

/**
 * Ask before something is changed: what it would do comes from the node, and the command that does the same.
 * `body` is null while something is missing. With `stays`, or if something is left undone, the window shows the result instead of closing.
 * Confirming applies the plan of the preview. With `eager`, Enter also confirms a preview that has not arrived yet, unless that warns.
 * Otherwise such an Enter moves the focus to the button when the preview is there.
 * @param {{title: string, name: string, body: object | null, press: string, grave?: boolean, stays?: boolean, eager?: boolean, close: () => void, done?: (answer: any) => void, children?: any}} props
 */
export function Ask({ title, name, body, press, grave, stays, eager, close, done, children }) {
  const [seen, setSeen] = useState(null);
  const [error, setError] = useState(null);
  const [busy, once] = useOnce();
  const [attempt, setAttempt] = useState(0);
  const [outdated, setOutdated] = useState(null);
  const early = useRef("");
  const button = useRef(null);
  const [result, setResult] = useState(null);
  const said = JSON.stringify(body);
  useEffect(() => {
    let late = false;
    setSeen(null);
    setError(null);
    if (!body) return;
    act(name, { ...body, preview: true }).then((answer) => late || arrived(answer), (wrong) => late || setError(wrong));
    return () => void (late = true);
  }, [name, said, attempt]);
  const arrived = (answer) => {
    setSeen({ ...answer, said });
    if (early.current === said) eager && !answer.warning ? confirm(answer) : button.current.focus();
    early.current = "";
  };
  const again = (wrong) => ((early.current = ""), setOutdated(wrong), setAttempt(attempt + 1));
  const confirm = ({ plan }) => once(() => act(name, { ...body, plan }).then((answer) => (done?.(answer), stays || answer.shortfall ? setResult(answer) : close()),
    (wrong) => (wrong.code === OUTDATED ? again(wrong) : setError(wrong))));
  const go = (event) => (event.preventDefault(), seen?.said === said ? confirm(seen) : (early.current = said));
  if (result) return html`<${Window} title=${title} close=${close}><div class="form"><p class=${`note ${result.shortfall ? "warn" : "ok"}`} role="status">${result.text}</p><div class="row"><button type="button" onClick=${close}>Done</button></div></div></${Window}>`;
  return html`<${Window} title=${title} close=${close}><form onSubmit=${go}>
    ${children}
    ${error ? html`<${Wrong} error=${error} />` : outdated && html`<${Wrong} error=${outdated} />`}
    ${(busy || (body && !seen && !error)) && html`<${Waiting} key=${busy} text=${busy ? "Working…" : "Checking…"} />`}
    ${seen && !error && html`${seen.warning && html`<p class="note warn" role="alert"><${Sign} is="warn" word="" /> ${seen.warning}</p>`}<p aria-live="polite">${seen.text}</p>
      ${seen.changes?.length > 0 && html`<div class="wrap" style="max-height:230px;overflow:auto" tabindex="0"><table><thead><tr><th>Name</th><th class="num">Current</th><th class="num">New</th></tr></thead>
        <tbody>${seen.changes.map((row) => html`<tr><td>${row.what}</td>${[row.from, row.to].map((value, at) => html`<td class="num">${row.means?.[at] || (value ?? "–")}</td>`)}</tr>`)}</tbody></table></div>`}
      ${seen.command && html`<${Command} text=${seen.command} />`}`}
    <div class="row"><button ref=${button} class=${grave || seen?.warning ? "grave" : "main"} disabled=${busy || !body || !!error} aria-disabled=${!(seen || eager)}>${press}</button>
      ${error && html`<button type="button" onClick=${() => again(null)}>Check again</button>`}
      <button type="button" onClick=${close}>${busy ? "Close and let it finish" : "Cancel"}</button></div>
  </form></${Window}>`;
}

/**
 * @typedef {{key: string, name: any, num?: boolean | ((value: any) => any), wide?: boolean, below?: boolean, sorts?: boolean, show?: (row: any) => any}} Column
 * `num`: the column has numbers, which this function writes, and the first press sorts the largest first.
 * `below`: on a phone, the cell has a line of its own under the rest of its row.
 */

/** @param {{columns: Column[], rows: any[], id: (row: any) => string, sort?: string, order?: (by: string) => void, at?: string, caption: string}} props */
export function Table({ columns, rows, id, sort, order, at, caption }) {
  const look = (column) => [column.num && "num", column.wide && "wide", column.below && "below"].filter(Boolean).join(" ");
  const head = (column) => {
    const down = sort === `-${column.key}`;
    const on = down || sort === column.key;
    const next = on ? (down ? column.key : `-${column.key}`) : column.num ? `-${column.key}` : column.key;
    return html`<th scope="col" class=${look(column)} aria-sort=${on ? (down ? "descending" : "ascending") : null}>${order && column.sorts !== false
      ? html`<button type="button" onClick=${() => order(next)}>${column.name}${on ? (down ? " ↓" : " ↑") : ""}</button>` : column.name}</th>`;
  };
  return html`<div class="wrap"><table><caption class="aside">${caption}</caption><thead><tr>${columns.map(head)}</tr></thead>
    <tbody>${rows.map((row) => html`<tr key=${id(row)} class=${at === id(row) ? "at" : ""}>${columns.map((column) => html`<td class=${look(column)}>${column.show ? column.show(row) : /** @type {any} */ (column.num)(row[column.key])}</td>`)}</tr>`)}</tbody></table></div>`;
}

/** Buttons for the pages of a list, whose number is in the address. @param {{page: number, pages: number}} props */
export const Pager = ({ page, pages }) => pages > 1 && html`<nav class="row end" aria-label="Pages of the list"><button type="button" disabled=${page <= 1} onClick=${() => ask({ page: page - 1 })}>Back</button>
  <span>${page} of ${pages}</span><button type="button" disabled=${page >= pages} onClick=${() => ask({ page: page + 1 })}>Next</button></nav>`;

const ROWS = 30;

/**
 * A list that the node filters, sorts and cuts into pages; the address says how.
 * @param {{path: string, columns: Column[], id: (row: any) => string, sort: string, what: string, more?: Record<string, any>, empty?: any, at?: string}} props
 */
export function List({ path, columns, id, sort, what, more = {}, empty, at }) {
  const { query } = useRoute();
  const by = query.sort || sort;
  const { value, error } = useWatch(api(path, { ...more, q: query.q, sort: by, page: query.page }));
  const kept = useRef(null);
  if (value) kept.current = value;
  const seen = value || kept.current;
  if (error) return html`<${Wrong} error=${error} />`;
  if (!seen) return html`<p class="empty">Loading…</p>`;
  const pages = Math.max(1, Math.ceil(seen.found / ROWS));
  const page = Number(query.page || 1);
  if (!seen.total && seen.incomplete) return html`<${Incomplete} why=${seen.incomplete} />`;
  if (!seen.total) return html`<div class="empty">${empty || `There are no ${what} yet.`}</div>`;
  return html`<div class="row" style="margin-bottom:8px">
      <input type="search" aria-label=${`Only ${what} whose name contains`} placeholder="Name contains" value=${query.q || ""}
        onInput=${(e) => ask({ q: e.target.value, page: null })} />
      <span class="soft" role="status">${seen.found === seen.total ? plural(seen.total, what.replace(/s$/, "")) : `${count(seen.found)} of ${count(seen.total)} ${what}`}</span>
      <${Pager} page=${page} pages=${pages} />
    </div>
    <${Incomplete} why=${seen.incomplete && `${seen.incomplete} There may be more than these.`} />
    ${seen.found ? html`<${Table} columns=${columns} rows=${seen.rows} id=${id} sort=${by} at=${at} caption=${what} order=${(next) => ask({ sort: next, page: null })} />`
      : html`<p class="empty">No name contains “${query.q}”.</p>`}`;
}
