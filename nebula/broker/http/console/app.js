// @ts-check
/** The frame around all pages: navigation, search, keyboard shortcuts and connection status. */

import { html, render, useEffect, useRef, useState } from "./vendor/preact.js";
import { clock } from "./format.js";
import { Groups } from "./groups.js";
import { HELP, listen } from "./keys.js";
import { Nodes } from "./nodes.js";
import { Overview } from "./overview.js";
import { Raft } from "./raft.js";
import { api, route, to, useRoute } from "./route.js";
import { DENIED, get, hold, live, useNews, useWatch } from "./store.js";
import { Topics } from "./topics.js";
import { Window, Wrong, lazy, learn } from "./ui.js";

const Acls = lazy(() => import("./acls.js"), "Acls");
const Chaos = lazy(() => import("./chaos.js"), "Chaos");
const Schemas = lazy(() => import("./schemas.js"), "Schemas");
const Schedules = lazy(() => import("./schedules.js"), "Schedules");
const Tiers = lazy(() => import("./tiers.js"), "Tiers");
const Mirrors = lazy(() => import("./mirrors.js"), "Mirrors");

/** @type {{page: string, name: string, draw: (props: any) => any, icon?: string, under?: string}[]} `under`: the page is a tab of that one, and not in the navigation. */
const PAGES = [
  { page: "overview", name: "Overview", draw: Overview, icon: "M3 12h4l3-8 4 16 3-8h4" },
  { page: "topics", name: "Topics", draw: Topics, icon: "M4 6h16M4 12h16M4 18h10" },
  { page: "groups", name: "Groups", draw: Groups, icon: "M8 11a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM2.5 19c.5-3 2.5-5 5.5-5s5 2 5.5 5M16 11a2.5 2.5 0 1 0 0-5M16.5 14c2.5.2 4.5 2 5 5" },
  { page: "schemas", name: "Schemas", draw: Schemas, icon: "M9 4H8a2 2 0 0 0-2 2v4l-2 2 2 2v4a2 2 0 0 0 2 2h1M15 4h1a2 2 0 0 1 2 2v4l2 2-2 2v4a2 2 0 0 1-2 2h-1" },
  { page: "nodes", name: "Nodes", draw: Nodes, icon: "M4 5h16v5H4zM4 14h16v5H4zM7 7.5h1M7 16.5h1" },
  { page: "raft", name: "Raft", draw: Raft, icon: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z" },
  { page: "rights", name: "ACLs", draw: Acls, icon: "M8 15a4 4 0 1 1 3.5-6H21v4h-3v3h-3v-3h-3.5A4 4 0 0 1 8 15z" },
  { page: "chaos", name: "Chaos", draw: Chaos, icon: "M13 2 5 13.5h6L10 22l9-12.5h-6.5z" },
  { page: "schedules", name: "Schedules", draw: Schedules, under: "topics" },
  { page: "tiers", name: "Tiered storage", draw: Tiers, under: "topics" },
  { page: "mirrors", name: "Mirrors", draw: Mirrors, under: "topics" },
];

/** The home page of a user who may not describe the cluster: their own topics, groups and schemas. */
const OWN = { pages: PAGES.filter(({ page }) => ["topics", "groups", "schemas"].includes(page)), cluster: { nodes: [], partitions: { total: 0 }, console: {} } };

/** Light, dark, or as the system has it. */
function useTheme() {
  const dark = matchMedia("(prefers-color-scheme: dark)");
  const [chosen, choose] = useState(localStorage.getItem("theme") || "");
  const [system, setSystem] = useState(dark.matches);
  useEffect(() => {
    const changed = () => setSystem(dark.matches);
    dark.addEventListener("change", changed);
    return () => dark.removeEventListener("change", changed);
  }, []);
  const theme = chosen || (system ? "dark" : "light");
  document.documentElement.dataset.theme = theme;
  return /** @type {[string, () => void]} */ ([theme, () => {
    const next = theme === "dark" ? "light" : "dark";
    localStorage.setItem("theme", next === (system ? "dark" : "light") ? "" : next);
    choose(next === (system ? "dark" : "light") ? "" : next);
  }]);
}

/** Resources of every kind with this text in their name; if there are none, topics whose records may contain it. @param {string} text @param {any[]} nodes @param {AbortSignal} signal */
async function find(text, nodes, signal) {
  const [topics, groups, partitions, schedules, subjects] = await Promise.all([
    get(api("/api/topics", { q: text, rows: 6 }), signal), get(api("/api/groups", { q: text, rows: 6 }), signal),
    nodes.length && /\d$/.test(text) ? get(api("/api/raft", { q: text, rows: 6 }), signal) : { rows: [] },
    nodes.length ? get(api("/api/schedules", { q: text, rows: 3 }), signal).catch(() => ({ rows: [] })) : { rows: [] },
    get("/subjects", signal).catch(() => []),
  ]);
  const named = [
    ...nodes.filter(({ node }) => node.includes(text)).map(({ node }) => ({ name: node, kind: "node", href: to(["nodes", node]) })),
    ...topics.rows.map((row) => ({ name: row.topic, kind: "topic", href: to(["topics", row.topic]) })),
    ...groups.rows.map((row) => ({ name: row.group, kind: "group", href: to(["groups", row.group]) })),
    ...schedules.rows.map((row) => ({ name: row.topic, kind: "schedules", href: to(["schedules", row.topic]) })),
    ...subjects.filter((name) => name.toLowerCase().includes(text.toLowerCase())).slice(0, 6).map((name) => ({ name, kind: "subject", href: to(["schemas", name]) })),
    ...partitions.rows.map((row) => ({ name: row.name, kind: "partition", href: to(["raft"], { open: row.name }) })),
  ];
  if (named.length) return named;
  const { page, parts: [here] } = route();
  const largest = (await get(api("/api/topics", { sort: "-records", rows: 3 }), signal)).rows.map((row) => row.topic);
  return [...new Set([...(page === "topics" && here ? [here] : []), ...largest])].flatMap((topic) =>
    ["key", "value"].map((part) => ({ name: `Search ${part}s of ${topic}`, kind: "records", href: to(["topics", topic], { [part]: text }) })));
}

/** @param {{box: any, nodes: any[]}} props */
function Search({ box, nodes }) {
  const [text, setText] = useState("");
  const [found, setFound] = useState(/** @type {any[] | null} */ (null));
  const list = useRef(null);
  useEffect(() => {
    if (!text) return void setFound(null);
    const stop = new AbortController();
    const timer = setTimeout(() => find(text, nodes, stop.signal).then(setFound, () => {}), 120);
    return () => (clearTimeout(timer), stop.abort());
  }, [text]);
  const done = () => setText("");
  const keys = (event) => {
    const links = [...(list.current?.querySelectorAll("a") || [])];
    const at = links.indexOf(document.activeElement);
    if (event.key === "ArrowDown") links[at + 1]?.focus();
    else if (event.key === "ArrowUp") (links[at - 1] || box.current).focus();
    else if (event.key === "Enter" && at < 0) (links[0]?.click(), box.current.blur());
    else if (event.key === "Escape") (done(), /** @type {any} */ (document.activeElement).blur());
    else return;
    event.preventDefault();
  };
  const leave = (event) => /** @type {any} */ (event.currentTarget).contains(event.relatedTarget) || done();
  return html`<div class="find" role="search" onKeyDown=${keys} onFocusOut=${leave}><input ref=${box} type="search" value=${text} aria-label="Search topics, groups, nodes and partitions"
      placeholder="Topic, group, node, orders-3" onInput=${(e) => setText(e.target.value)} autocomplete="off" spellcheck=${false} />${!text && html`<kbd aria-hidden="true">/</kbd>`}
    ${found && html`<div class="found" ref=${list}>${found.every(({ kind }) => kind === "records") && html`<p class="soft" style="padding:7px 9px">Nothing has “${text}” in its name.</p>`}
      ${found.map((hit) => html`<a href=${hit.href} onClick=${done}>${hit.name}<small>${hit.kind}</small></a>`)}</div>`}</div>`;
}

/** @param {{cluster: any}} props */
function Seen({ cluster }) {
  const up = cluster.nodes.filter((node) => node.state === "up").length;
  const liveness = live.lost ? "disconnected" : live.held ? "paused" : "live";
  return html`<button class="bare seen" onClick=${() => hold()} aria-pressed=${live.held ? "true" : "false"} title="Space pauses and resumes updates"><i class=${`beat ${live.lost ? "off" : live.held ? "held" : "on"}`}></i>
    <span>${liveness}</span><span class="long">from ${cluster.seen_from}: ${up} of ${cluster.nodes.length}${cluster.console?.user ? `, as ${cluster.console.user}` : ""}</span></button>`;
}

/** Consoles of other nodes that this browser may reach: those on the same machine. @param {{cluster: any}} props */
function Others({ cluster }) {
  const near = cluster.nodes.filter(({ node, state }) => node !== cluster.seen_from && state === "up" && doors[node]);
  return near.length ? html`Continue on ${near.map(({ node }, at) => html`${at ? " or " : ""}<a href=${doors[node] + location.hash}>${node}</a>`)}.` : "Try the console of another node, on its port P+3000.";
}

/** The console addresses of the nodes on this machine. @type {Record<string, string>} */
const doors = {};

/** @param {any} answer what /api/nodes says */
function learnDoors({ nodes }) {
  const mine = nodes.find(({ address }) => Number(address?.split(":").pop()) + 3000 === Number(location.port));
  if (!mine || !["127.0.0.1", "localhost"].includes(location.hostname)) return;
  for (const { node, address } of nodes) if (address?.startsWith("127.0.0.1:")) doors[node] = `http://127.0.0.1:${Number(address.split(":")[1]) + 3000}/`;
}

const MARK = html`<svg viewBox="0 0 24 24" aria-hidden="true"><path d="M6.5 16.5 12 7l5.5 9.5z" fill="none" stroke="var(--gone)" stroke-width="1.5" /><circle cx="12" cy="6.5" r="3.3" fill="var(--n1)" /><circle cx="6.5" cy="16.5" r="3.3" fill="var(--n0)" /><circle cx="17.5" cy="16.5" r="3.3" fill="var(--n2)" /></svg>`;

function App() {
  useNews();
  const { page, parts: [thing] } = useRoute();
  const [theme, turn] = useTheme();
  const [help, setHelp] = useState(false);
  const box = useRef(null);
  const main = useRef(null);
  const { value: cluster, error } = useWatch("/api/cluster");
  useEffect(() => listen({ search: () => box.current?.focus(), help: () => setHelp(true) }), []);
  const known = cluster?.nodes.length;
  useEffect(() => void (known && get("/api/nodes").then(learnDoors, () => {})), [known]);
  const own = !cluster && error?.code === DENIED;
  const { value: me } = useWatch(own ? "/api/me" : null);
  const access = cluster?.console || me;
  const readOnly = access && !access.writes;
  const pages = own ? OWN.pages : PAGES.filter((each) => each.page !== "chaos" || cluster?.console?.chaos);
  const shown = pages.find((each) => each.page === page) || pages[0];
  const unknown = cluster && shown.page !== page;
  useEffect(() => void (document.title = `${thing && !unknown ? `${thing} – ` : ""}${shown.name} – Nebula`), [shown, thing, unknown]);
  useEffect(() => void scrollTo(0, 0), [shown]);
  // A link that opens another page disappears, and would leave the focus on the body.
  const place = useRef(`${page}/${thing}`);
  useEffect(() => {
    if (place.current !== `${page}/${thing}` && document.activeElement === document.body) main.current.focus({ preventScroll: true });
    place.current = `${page}/${thing}`;
  }, [page, thing]);
  useEffect(() => void (own && shown.page !== page && location.replace("#/topics")), [own, page]);
  if (cluster) learn(cluster.nodes);
  const empty = error ? "" : html`<p class="empty">${live.lost && live.heard ? "The node does not respond." : "Loading…"}</p>`;
  return html`<header class="top"><a class="skip" href=${location.hash || "#/"} onClick=${(e) => (e.preventDefault(), main.current.focus())}>Skip to content</a><a class="brand" href="#/" aria-label="Nebula, overview">${MARK}<b>Nebula</b></a>
      <nav class="pages" aria-label="Pages">${pages.filter(({ under }) => !under).map(({ page: one, name, icon }) => html`<a href=${one === "overview" ? "#/" : `#/${one}`} aria-current=${one === (shown.under || shown.page) ? "page" : null}>
        <svg viewBox="0 0 24 24" aria-hidden="true"><path d=${icon} /></svg>${name}</a>`)}</nav>
      <${Search} box=${box} nodes=${cluster?.nodes || []} />${cluster && html`<${Seen} cluster=${cluster} />`}
      <button class="bare" onClick=${turn} aria-label=${`Switch to the ${theme === "dark" ? "light" : "dark"} theme`} title=${`Switch to the ${theme === "dark" ? "light" : "dark"} theme`}>${theme === "dark" ? "☀" : "☾"}</button></header>
    ${(access?.open || readOnly) && html`<aside class="strip">${access.open && html`<a href="#/rights">Open cluster</a>: anyone who can reach this port sees everything. `}${readOnly && html`Read-only: actions need <span class="nowrap">--console write</span>.`}</aside>`}
    <main ref=${main} tabindex="-1" class=${live.lost && cluster ? "stale" : ""}>
      ${cluster && live.lost && html`<p class="note bad" role="alert" style="margin-bottom:16px"><b>${cluster.seen_from} does not respond.</b> This page shows the state at ${clock(cluster.at)}. <${Others} cluster=${cluster} /></p>`}
      ${own ? html`<p class="soft" style="margin-bottom:16px">${me?.user ? html`Signed in as <b>${me.user}</b>. ` : ""}${error.text}</p>` : error && html`<${Wrong} error=${error} />`}
      ${unknown && html`<p class="note warn" role="status" style="margin-bottom:16px">There is no page “${page}” here. This is the overview.</p>`}
      ${cluster || own ? html`<${shown.draw} cluster=${cluster || { ...OWN.cluster, console: me || {} }} />` : empty}</main>
    ${help && html`<${Window} title="Keyboard shortcuts" close=${() => setHelp(false)}><table><tbody>${HELP.map(([key, what]) => html`<tr><td><kbd>${key}</kbd></td><td>${what}</td></tr>`)}</tbody></table></${Window}>`}`;
}

render(html`<${App} />`, document.body);
