// @ts-check
/** A group's jobs one by one, the actions on them, and the groups that the overview names. */

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { Opened } from "./content.js";
import { clock, count, plural, printable, quoted, short, span } from "./format.js";
import { ALL_GROUPS } from "./queues.js";
import { api, ask, to, useRoute } from "./route.js";
import { get, live } from "./store.js";
import { Ask, Choice, Command, Incomplete, Sheet, Sign, Table, Window, Wrong } from "./ui.js";

const POLL_MS = 2000;
/** A longer request lengthens the pause no further, because the browser may have been suspended during it. */
const MAX_DURATION_MS = 3000;
const [TOP_KEYS, WAITING_KEYS] = [5, 10];
const STATES = ["running", "retrying", "dead", "ready"];
const VERBS = { retry: "Run now", discard: "Discard", resend: "Send back" };

/**
 * A response that is fetched repeatedly. It is not watched, because a slow one would delay the whole stream.
 * A search for jobs is followed to its first result. @param {string} path @param {Record<string, any>} query
 * @param {number} rest The pause between two requests, as a multiple of their duration.
 */
function usePolled(path, query, rest = 4) {
  const [found, set] = useState(/** @type {any} */ ({}));
  const key = api(path, query);
  useEffect(() => {
    let [ended, timer] = [false, 0];
    const later = (ms) => (timer = setTimeout(() => (live.held || document.hidden ? later(POLL_MS) : poll()), ms));
    async function poll() {
      const began = Date.now();
      try {
        let value = await get(key);
        while (!ended && query.rows !== 0 && value.next && !value.rows.length && !value.incomplete) value = await get(api(path, { ...query, cursor: value.next }));
        if (!ended) set({ key, value });
      } catch (error) {
        if (!ended) set({ key, error });
      }
      if (!ended) later(Math.max(POLL_MS, rest * Math.min(MAX_DURATION_MS, Date.now() - began)));
    }
    poll();
    return () => ((ended = true), clearTimeout(timer));
  }, [key]);
  return { ...found, current: found.key === key };
}

/** The groups that need attention although the cluster works. */
export function QueueNotices() {
  const { value } = usePolled("/api/queues", { rows: 5 });
  return value?.total > 0 && html`<ul class="troubles" aria-label="Groups that need attention">${value.rows.map(({ group, text }) => html`<li class="note warn"><${Sign} is="warn" word="" /> <a href=${to(["groups", group])}><b>${group}</b></a> ${text}</li>`)}
    ${value.total > value.rows.length && html`<li><a href=${to(["groups"], { sort: "-dead_letters" })}>${plural(value.total - value.rows.length, "more group")}</a></li>`}</ul>`;
}

/** `list` gives the address of some jobs. @param {{rows: any[], list: (query: object) => string}} props */
export const RetryErrors = ({ rows, list }) => html`<div style="margin-top:16px"><${Table} caption="Errors of waiting retries" rows=${rows} id=${(row) => row.filter} columns=${[
  { key: "error", name: "Newest error of its kind", show: (row) => html`<a style="overflow-wrap:anywhere" href=${list({ state: row.state, error: row.filter })}>${row.filter ? printable(row.error) : "Other errors"}</a>` },
  { key: "jobs", name: "Waiting retries", num: count }]} /></div>`;

/** Pause a queue, or resume one that was paused when this opened. @param {{group: string, paused: boolean, close: () => void}} props */
export function Pause({ group, paused, close }) {
  const [seconds, set] = useState(0);
  const [resumes] = useState(paused);
  if (resumes) return html`<${Ask} title=${`Resume ${group}`} name="group-resume" press="Resume" body=${{ group }} close=${close} />`;
  return html`<${Ask} title=${`Pause ${group}`} name="group-pause" press="Pause" body=${{ group, seconds: seconds || null }} close=${close}>
    <label class="field"><span>Duration</span><select onChange=${(e) => set(Number(e.target.value))}>${[0, 300, 1800, 7200, 86400].map((one) => html`<option value=${one}>${one ? span(one) : "until it is resumed"}</option>`)}</select></label></${Ask}>`;
}

/** @param {number | null} ms @param {number} now */
const due = (ms, now) => (ms == null ? "–" : ms / 1000 <= now ? "due" : `in ${span(ms / 1000 - now)}`);

/** A consumer group's failed records. Each holds back the later ones of its key. @param {{group: any}} props */
export function WaitingKeys({ group: { group, waiting, failures } }) {
  const { value, error } = usePolled(`/api/jobs/${encodeURIComponent(group)}`, { state: "retrying", rows: WAITING_KEYS });
  const list = (query) => to(["groups", group, "jobs"], query);
  return html`<${Sheet} title="Keys that wait" more=${value?.next && `the first ${WAITING_KEYS}`}>
    <p><a href=${list({ state: "retrying" })}>${plural(failures.waiting_retries, "record")}</a> will be tried again, and later records with the same key wait until then. The workers' logs have the errors.</p>
    ${waiting?.sentences.map((text) => html`<p class="soft">${printable(text)}</p>`)}${waiting?.undescribed > 0 && html`<p class="soft">The keys of ${plural(waiting.undescribed, "partition")} are not counted here.</p>`}
    <${Incomplete} why=${error?.text || value?.incomplete} />
    ${value?.rows.length > 0 && html`<${Table} caption="Keys that wait" rows=${value.rows} id=${(row) => row.id} columns=${[
      { key: "key", name: "Key", show: (row) => (row.key == null ? html`<span class="soft">${row.hidden ? "(hidden)" : "(no key)"}</span>` : html`<a class="key text" href=${list({ key: row.key })}>${row.key}</a>`) },
      { key: "id", name: "Failed record", show: (row) => html`<a class="text" href=${list({ job: row.id, as: row.state })}>${row.id}</a>` },
      { key: "attempts", name: "Failed attempts", num: count, wide: true },
      { key: "next", name: "Next attempt", show: (row) => due(row.next_attempt_ms, value.at) }]} />`}</${Sheet}>`;
}

/** The actions that apply to jobs in a state. A consumer group's retries are in its workers. @param {any} group @param {string} state */
const verbsOf = ({ queue, members }, state) => ({ dead: ["resend"], retrying: (queue || members.length) && ["retry", "discard"], ready: queue && ["discard"] })[state] || [];

/** The actions that apply to a listed job. One that was released with a delay cannot be run early. @param {any} group @param {any} job */
const verbsOfJob = (group, job) => verbsOf(group, job.state).filter((verb) => verb !== "retry" || !group.queue || job.stored_in.startsWith("__schedules."));

/** The jobs of an action, in words. @param {{verb: string, selection: any}} action */
function describeSelection({ verb, selection: { jobs, error, key, state } }) {
  const kind = verb === "resend" ? "dead letters" : state === "ready" ? "ready jobs" : verb === "discard" && (key || error) && !state ? "ready and retrying jobs" : "waiting retries";
  return jobs || (key || error ? `${kind} with this ${[key && "key", error && "error"].filter(Boolean).join(" and ")}` : `all ${kind}`);
}

/**
 * The keys with the most jobs. Counting them reads the jobs, so a long count is repeated rarely.
 * @param {{group: any, path: string, filters: any, buttons: (verbs: string[], selection: object, state?: string) => any, onShown: () => void}} props
 */
function Keys({ group, path, filters, buttons, onShown }) {
  const { value, current } = usePolled(path, { ...filters, rows: 0, top_keys: TOP_KEYS }, 20);
  const isShown = current && value?.keys?.some((row) => row.key != null);
  useEffect(() => void (isShown && onShown()), [isShown]);
  if (!isShown) return null;
  const actions = (row) => row.key != null && buttons([...new Set(STATES.flatMap((one) => (row[one] ? verbsOf(group, one) : [])))], { key: row.key, error: filters.error }, filters.state);
  const number = (key, wide) => ({ key, name: key[0].toUpperCase() + key.slice(1), num: count, wide });
  return html`<${Sheet} title="By key" more="the keys with the most jobs in each state"><${Incomplete} why=${value.keys_incomplete} />
    <${Table} caption="Jobs by key" rows=${value.keys} id=${(row) => String(row.key ?? "")} columns=${[
      { key: "key", name: "Key", show: (row) => (row.key == null ? html`<span class="soft">(no key)</span>` : html`<a class="key text" href=${to(["groups", group.group, "jobs"], { ...filters, key: row.key })}>${row.key}</a>`) },
      ...(group.queue ? [number("running", true)] : []), number("retrying"), number("dead"), number("ready"),
      { key: "oldest", name: "Oldest", wide: true, show: (row) => html`<span class="nowrap">${row.oldest_ms < 0 ? "–" : span(Math.max(0, value.at - row.oldest_ms / 1000))}</span>` },
      ...(buttons([], {}) && !filters.key ? [{ key: "actions", name: "Actions", below: true, show: actions }] : [])]} />
    ${filters.key && html`<nav aria-label="Actions on this key">${actions(value.keys[0])}</nav>`}
    ${group.queue && !group.restrictions?.fair && value.keys.length > 1 && html`<${FairKeys} group=${group.group} writes=${!!buttons([], {})} />`}</${Sheet}>`;
}

/** The offer to let a queue's keys take turns. @param {{group: string, writes: boolean}} props */
function FairKeys({ group, writes }) {
  const [open, setOpen] = useState(false);
  return html`<p class="row" style="margin:8px 0"><span class="soft">Jobs start in the order of their arrival, so one key's backlog delays the others.</span>${writes && html`<button type="button" onClick=${() => setOpen(true)}>Let keys take turns…</button>`}</p>
    ${!writes && html`<${Command} text=${`nebula group alter ${quoted(group)} -c nebula.fair.keys=true`} />`}
    ${open && html`<${Ask} title=${`Let the keys of ${group} take turns`} name="group-configure" press="Change" body=${{ group, configs: { "nebula.fair.keys": "true" } }} close=${() => setOpen(false)} />`}`;
}

/** @param {{group: any, path: string, id: string, state?: string, buttons: (verbs: string[], selection: object) => any}} props */
function Job({ group, path, id, state, buttons }) {
  const { value, error } = usePolled(path, { job: id, state });
  const job = value?.rows[0];
  const pair = (name, content) => content != null && html`<dt>${name}</dt><dd>${content}</dd>`;
  const verbs = () => (group.queue || verbsOf(group, job.state).length ? verbsOfJob(group, job) : ["discard"]);
  return html`<${Window} title=${`Job ${id}`} close=${() => ask({ job: null, as: null })}>${error ? html`<${Wrong} error=${error} />`
    : !job ? html`<p class="soft">${value ? value.incomplete || "It was not found among the unfinished jobs." : "Searching…"}</p>`
    : html`<div class="form job"><dl class="pairs">${pair("State", job.state)}${pair("Failed attempts", job.attempts)}${pair("Worker", job.worker)}
        ${pair("Next attempt", job.next_attempt_ms && `${clock(job.next_attempt_ms / 1000)}, ${due(job.next_attempt_ms, value.at)}`)}
        ${pair("Published", job.record && clock(job.record.ts))}${pair("Key", printable(job.record?.key?.text))}${job.record?.headers.map((one) => pair("Header", printable(`${one.name}=${one.value?.text ?? "null"}`)))}</dl>
      ${job.error && html`<p class="note bad">${printable(job.error)}</p>`}${job.traceback && html`<pre class="schema" tabindex="0">${printable(job.traceback)}</pre>`}
      <div>${job.record ? html`<${Opened} content=${job.record.value} topic=${job.record.topic} />` : html`<p class="soft">You may not read its record and its error here.</p>`}</div>
      ${buttons(verbs(), { jobs: [id] })}</div>`}</${Window}>`;
}

/** The error filter for a typed text. @param {string} text */
const inAnyCase = (text) => (text.startsWith("=") ? text : `~${text}`);

/** @param {{group: any, writes: boolean}} props */
export function Jobs({ group, writes }) {
  const { state, error: wanted, key, cursor, job, as } = useRoute().query;
  const path = `/api/jobs/${encodeURIComponent(group.group)}`;
  const { value, error, current } = usePolled(path, { state, error: wanted, key, cursor });
  const [action, setAction] = useState(null);
  const [typed, setTyped] = useState(null);
  const [changes, setChanges] = useState(0);
  const list = useRef(null);
  // The summaries above the list arrive after the filter has changed, and push the list down.
  const revealList = () => void (wanted && list.current.scrollIntoView({ block: "start" }));
  useEffect(revealList, [wanted, current]);
  const show = (query) => (setTyped(null), ask({ cursor: null, ...typed, ...query }, false));
  const search = (name, label, shown) => html`<input type="search" aria-label=${label} placeholder=${label} value=${(typed?.[name] ?? shown ?? "").replace(name === "error" ? /^~/ : "", "")}
    onInput=${(e) => (e.target.value ? setTyped({ ...typed, [name]: name === "error" ? inAnyCase(e.target.value) : e.target.value }) : show({ [name]: null }))} />`;
  const buttons = (verbs, selection, only) => writes && html`<span class="row">${verbs.map((verb) => html`<button type="button" onClick=${() => (ask({ job: null, as: null }), setAction({ verb, selection: { ...selection, state: (verb === "discard" && only) || undefined } }))}>${VERBS[verb]}…</button>`)}</span>`;
  const errors = (value?.errors || []).filter((row) => !key && (!state || row.state === state));
  const verbs = verbsOf(group, state).filter((verb) => value?.rows.some((row) => verbsOfJob(group, row).includes(verb)));
  const { key: chosen, error: filter } = action?.selection || {};
  return html`<div class="grid jobs">${errors.length > 0 && html`<${Sheet} title="By error" more="# stands for any number"><${Table} caption="Jobs by error" rows=${errors} id=${(row) => row.state + row.filter} columns=${[
      { key: "error", name: "Last error", show: (row) => (row.filter ? html`<a class="text" title=${printable(row.error)} href=${to(["groups", group.group, "jobs"], { state: row.due ? null : row.state, error: row.filter })}>${printable(row.filter.replace(/^=/, ""))}</a>` : "Other errors") },
      { key: "state", name: "State", show: (row) => (row.due ? `${row.state}, ${count(row.due)} due` : row.state) }, { key: "jobs", name: "Jobs", num: count },
      ...(writes ? [{ key: "actions", name: "Actions", below: true, show: (row) => row.filter && buttons(verbsOf(group, row.state), { error: row.filter }) }] : [])]} /><${Incomplete} why=${value.errors_incomplete} usual /></${Sheet}>`}
    <${Keys} key=${changes} group=${group} path=${path} filters=${{ state, error: wanted, key }} buttons=${buttons} onShown=${revealList} />
    <${Sheet} title="Unfinished jobs"><form class="row" ref=${list} style="scroll-margin-top:120px" onSubmit=${(e) => (e.preventDefault(), show({}))}>
        <span class="views" role="group" aria-label="State">${["", ...STATES].filter((one) => one !== "running" || group.queue).map((one) => html`<button type="button" aria-pressed=${String(one === (state || ""))} onClick=${() => show({ state: one })}>${one ? `${one} ${one === "ready" && value?.counts.ready && !value.ready_is_exact ? "at most " : ""}${short(value?.counts[one])}` : "all"}</button>`)}</span>
        ${search("error", "Error contains", wanted)}${search("key", "Key", key)}
        ${typed != null ? html`<button>Search</button>` : !key && buttons(verbs, wanted ? { error: wanted } : { all: true }, state)}</form>
      ${!current ? html`<p class="empty">Loading…</p>` : error ? html`<${Wrong} error=${error} />` : html`<${Incomplete} why=${value.incomplete} />
        ${value.rows.length ? html`<${Table} caption="Jobs" rows=${value.rows} id=${(row) => String(value.rows.indexOf(row))} columns=${[
          { key: "id", name: "Job", show: (row) => html`<button type="button" class="linked" onClick=${() => ask({ job: row.id, as: row.state })}><span class="nowrap">${row.id}</span></button>` },
          ...(value.rows.some((row) => row.key != null) ? [{ key: "key", name: "Key", wide: true, show: (row) => html`<span class="key text">${row.key}</span>` }] : []),
          { key: "state", name: "State", show: (row) => row.state }, { key: "attempts", name: "Failed attempts", num: count, wide: true },
          { key: "next", name: "Next attempt", wide: true, show: (row) => html`<span class="nowrap">${due(row.next_attempt_ms, value.at)}</span>` },
          { key: "preview", name: "Value", wide: true, show: (row) => html`<span class="mono text">${row.hidden ? "(hidden)" : printable(row.preview)}</span>` },
          { key: "error", name: "Last error", show: (row) => html`<span class="text">${printable(row.error)}</span>` }]} />` : html`<p class="empty">${value.incomplete ? "No other job was found." : "No job was found."}</p>`}
        ${(cursor || value.next) && html`<nav class="row" aria-label="Pages of the list"><button type="button" disabled=${!cursor} onClick=${() => show({})}>First</button>
          <button type="button" disabled=${!value.next} onClick=${() => show({ cursor: value.next })}>Next</button></nav>`}`}</${Sheet}></div>
    ${job && html`<${Job} key=${job} group=${group} path=${path} id=${job} state=${as} buttons=${buttons} />`}
    ${action && html`<${Ask} title=${`${VERBS[action.verb]}: ${describeSelection(action)}`} name=${`job-${action.verb}`} press=${VERBS[action.verb]}
      body=${{ group: group.group, ...action.selection }} close=${() => setAction(null)} done=${() => setChanges(changes + 1)} stays>${chosen && html`<p class="note job">${chosen}</p>`}${filter && html`<p class="note job">${filter.replace(/^[=~]/, "")}</p>`}
      ${action.verb === "resend" && html`<${Choice} on=${!!action.selection.all_groups} change=${(on) => setAction({ ...action, selection: { ...action.selection, all_groups: on } })}>${ALL_GROUPS}</${Choice}>`}
      ${action.verb !== "discard" && group.restrictions?.paused && html`<p class="soft">The queue is paused, so the jobs start when it is resumed.</p>`}</${Ask}>`}`;
}
