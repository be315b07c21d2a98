// @ts-check
/** The ACLs page: access checks, the list of ACLs and users, and unused ACLs. */

import { html, useState } from "./vendor/preact.js";
import { clock, count } from "./format.js";
import { api, ask, to, useRoute } from "./route.js";
import { useWatch } from "./store.js";
import { Ask, Choice, Command, List, Sheet, Sign, Tabs, Wrong } from "./ui.js";

const DO = ["read", "write", "all", "create", "delete", "alter", "describe", "describe-configs", "alter-configs", "idempotent-write", "cluster-action", "create-tokens", "describe-tokens"];
const KINDS = ["topic", "group", "cluster", "transactional-id", "token", "user"];

/** The fields without the spaces around them, which nobody would see in an ACL. @param {Record<string, any>} fields */
const trimmed = (fields) => Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, value.trim?.() ?? value]));

/** The fields for a user, an operation and a resource. @param {{value: any, change: (name: string, value: any) => void, more?: any}} props */
const Asked = ({ value, change, more }) => {
  const set = (name) => (event) => change(name, event.target.value);
  const choice = (name, label, all) => html`<label class="field"><span>${label}</span><select value=${value[name]} onChange=${set(name)}>${all.map((one) => html`<option value=${one}>${one}</option>`)}</select></label>`;
  return html`<div class="filter"><label class="field"><span>User</span><input value=${value.user} placeholder="alice" autocapitalize="off" spellcheck=${false} onInput=${set("user")} /></label>
    ${choice("do", "Operation", DO)}${choice("kind", "Resource type", KINDS)}
    ${value.kind !== "cluster" && html`<label class="field"><span>Name</span><input value=${value.name} placeholder="orders" autocapitalize="off" spellcheck=${false} onInput=${set("name")} /></label>`}${more}</div>`;
};

/** The access check. Its inputs are kept in the URL. */
function May() {
  const { query } = useRoute();
  const value = { user: query.user || "", do: query.do || "read", kind: query.kind || "topic", name: query.name || "", host: query.host || "" };
  const whole = value.user && (value.name || value.kind === "cluster");
  const { value: said, error } = useWatch(whole ? api("/api/may", trimmed(value)) : null);
  return html`<${Sheet} title="Check access"><${Asked} value=${value} change=${(name, to) => ask({ [name]: to })}
    more=${html`<label class="field"><span>Address</span><input value=${value.host} placeholder="any" onInput=${(e) => ask({ host: e.target.value })} /></label>`} />
    <div id="check" aria-live="polite" style="margin-top:10px;min-height:160px">${error ? html`<${Wrong} error=${error} />` : said && whole
      ? html`<p class=${`note ${said.allowed && !said.other_hosts.length ? "ok" : "warn"}`} style="margin-bottom:8px"><b>${said.other_hosts.length ? "It depends on the address. In general," : said.allowed ? "Yes." : "No."} ${said.text}</b> ${said.why}</p>${said.command && html`<${Command} text=${said.command} />`}`
      : html`<p class="soft">Enter a user and a resource to see which ACL decides.</p>`}</div></${Sheet}>`;
}

/** @param {{close: () => void}} props */
function Add({ close }) {
  const [rule, setRule] = useState({ user: "", do: "read", kind: "topic", name: "", prefix: false, allow: true });
  const change = (name, value) => setRule({ ...rule, [name]: value });
  const whole = rule.user && (rule.name || rule.kind === "cluster");
  const tick = (name, on, said) => html`<label class="row"><input type="checkbox" checked=${rule[name] === on} onChange=${(e) => change(name, e.target.checked === on)} />${said}</label>`;
  return html`<${Ask} title="Add an ACL" name="right-add" press="Add" eager body=${whole ? trimmed(rule) : null} close=${close}><${Asked} value=${rule} change=${change} />
    <div class="row">${rule.kind !== "cluster" && tick("prefix", true, "Match the name as a prefix")}${tick("allow", false, "Deny")}</div></${Ask}>`;
}

/** Scroll to the access check, which a narrow window has below the list. */
const showCheck = () => document.getElementById("check")?.scrollIntoView({ block: "center" });

/** @param {{writes: boolean}} props */
function Rules({ writes }) {
  const { query } = useRoute();
  const [open, setOpen] = useState(/** @type {any} */ (null));
  /** @type {import("./ui.js").Column[]} */
  const columns = [
    { key: "right", name: "ACL", show: (row) => html`<${Sign} is=${row.allow ? "ok" : "bad"} word=${row.allow ? "" : "denied"} /> <a class="name" onClick=${showCheck} href=${to(["rights"], { of: query.of, user: row.user, do: row.do, kind: row.kind, name: row.name })}>${row.right}</a>` },
    { key: "used", name: "Used", show: (row) => (row.used ? "yes" : row.used == null ? "unknown" : html`<b>never</b>`) },
    ...(writes ? [{ key: "x", name: html`<span class="aside">Remove</span>`, num: true, sorts: false, show: (row) => html`<button type="button" class="bare" onClick=${() => setOpen(row)} aria-label=${`Remove: ${row.right}`}>Remove…</button>` }] : []),
  ];
  const { value } = useWatch("/api/rights?rows=1");
  return html`<div class="row"><label class="row"><input type="checkbox" checked=${!!query.unused} onChange=${() => ask({ unused: query.unused ? null : 1, page: null })} />Only unused ACLs</label>
      ${query.of && html`<${Choice} on change=${() => ask({ of: null, page: null })}>Only those of ${query.of}</${Choice}>`}
      ${writes && html`<button type="button" class="main end" onClick=${() => setOpen("add")}>Add an ACL</button>`}</div>
    <${List} path="/api/rights" more=${{ unused: query.unused, user: query.of }} columns=${columns} id=${(row) => row.right} sort="right" what="ACLs" empty=${query.of ? `No such ACL names ${query.of}.` : query.unused && value?.total ? "No ACL is known to be unused." : "There are no ACLs, so only super users have access."} />
    <p class="soft" style="margin-top:12px">${value?.used_since ? `“Never” means that the ACL has not decided any request since ${clock(value.used_since)}.` : "While a node is unreachable, it is unknown which ACLs it uses."}</p>
    ${open === "add" ? html`<${Add} close=${() => setOpen(null)} />`
      : open && html`<${Ask} title="Remove an ACL" name="right-remove" press="Remove" grave body=${open} close=${() => setOpen(null)} />`}`;
}

const UNITS = { producer_byte_rate: "bytes/s published", consumer_byte_rate: "bytes/s read", request_percentage: "% of a node's time", controller_mutation_rate: "partitions/s created", connection_creation_rate: "connections/s" };

/** @param {Record<string, number> | null} quotas */
const limits = (quotas) => (quotas ? Object.entries(quotas).map(([name, value]) => `${count(value)} ${UNITS[name] || name}`).join(", ") || "none" : "–");

/** @type {import("./ui.js").Column[]} */
const USERS = [
  { key: "user", name: "User", show: (row) => html`<a class="name" href=${to(["rights"], { of: row.user })}>${row.user}</a>` },
  { key: "rights", name: "ACLs", num: true, show: (row) => (row.super ? "all" : count(row.rights)) },
  { key: "password", name: "Authentication", show: (row) => row.authentication || html`<b class="warn">no such user</b>` },
  { key: "quotas", name: "Quotas per node", sorts: false, show: (row) => limits(row.quotas) },
];

function Users() {
  const { value } = useWatch("/api/users?rows=1");
  return html`<${List} path="/api/users" columns=${USERS} id=${(row) => row.user} sort="user" what="users" />
    ${value?.other_quotas.length > 0 && html`<div class="gap"></div><${Sheet} title="Other quotas" more=${value.other_quotas.length >= 100 ? "the first 100" : ""}><dl class="pairs">${value.other_quotas.map((row) => html`<dt>${row.for}</dt><dd>${limits(row.quotas)}</dd>`)}</dl></${Sheet}>`}
    <p class="soft" style="margin-top:14px">These commands change users and quotas:</p><${Command} text="nebula user --help; nebula quota --help" />`;
}

/** The page. @param {{cluster: any}} props */
export function Acls({ cluster }) {
  const { parts: [tab = "rules"] } = useRoute();
  const { writes, open } = cluster.console;
  if (open) {
    return html`<div class="title"><h1>ACLs</h1></div><p class="note warn"><b>This cluster is not secured: anyone who can reach its ports has full access.</b> Authentication is disabled, so ACLs have no effect.
      That is fine on your own machine. To secure it, see the manual's page “TLS and the cluster secret”.</p>`;
  }
  return html`<div class="title"><h1>ACLs and users</h1></div><div class="grid beside"><div>
      <${Tabs} label="ACLs and users" at=${tab} tabs=${[["rules", "ACLs", to(["rights"])], ["users", "Users", to(["rights", "users"])]]} />
      ${tab === "users" ? html`<${Users} />` : html`<${Rules} writes=${!!writes} />`}</div><${May} /></div>`;
}
