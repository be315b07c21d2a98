// @ts-check
/** The keyboard: every page can be used without a mouse. */

import { hold } from "./store.js";

/** Second key after `g`. @type {Record<string, string>} */
export const PAGES = { o: "", r: "raft", t: "topics", g: "groups", s: "schemas", n: "nodes", u: "rights", c: "chaos" };

export const HELP = [
  ["/", "search"], ["g o", "overview"], ["g t", "topics"], ["g g", "groups"], ["g s", "schemas"], ["g n", "nodes"], ["g r", "Raft and gossip"], ["g u", "ACLs and users"],
  ["j  k", "next and previous row"], ["Enter", "open it"], ["Esc", "close, or go up"], ["Space", "pause or resume updates"], ["?", "this list"],
];

let waits = 0;

/** Links and buttons that begin a row, in order. */
const rows = () => /** @type {HTMLElement[]} */ ([...document.querySelectorAll("main td .name")].filter((row) => row.getClientRects().length));

/** @param {number} by */
function step(by) {
  const all = rows();
  const at = all.findIndex((row) => row === document.activeElement || row.closest("tr") === document.activeElement?.closest("tr"));
  const next = all[at < 0 ? (by > 0 ? 0 : all.length - 1) : Math.max(0, Math.min(all.length - 1, at + by))];
  next?.focus();
  next?.scrollIntoView({ block: "nearest" });
}

/** Go up one level: close the open item, or else leave the section of the page. */
function up() {
  const shut = /** @type {HTMLElement | null} */ (document.querySelector("main [data-close]"));
  if (shut) return shut.click();
  const parts = location.hash.split("?")[0].split("/").filter((part) => part && part !== "#");
  if (parts.length > 1) location.hash = `#/${parts[0]}`;
}

/** @param {{search: () => void, help: () => void}} pages */
export function listen({ search, help }) {
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    const target = /** @type {HTMLElement} */ (event.target);
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    if (target.matches("input, textarea, select")) {
      if (event.key === "Escape") target.blur();
      return;
    }
    const { key } = event;
    const after = Date.now() - waits < 1500;
    waits = 0;
    if (after && key in PAGES) location.hash = `#/${PAGES[key]}`;
    else if (key === "g") waits = Date.now();
    else if (key === "/") search();
    else if (key === "?") help();
    else if (key === "j" || key === "k") step(key === "j" ? 1 : -1);
    else if (key === "Escape") up();
    else if (key === " " && !target.matches("a, button, summary, [tabindex]:not(main)")) hold();
    else return;
    event.preventDefault();
  };
  addEventListener("keydown", press);
  return () => removeEventListener("keydown", press);
}
