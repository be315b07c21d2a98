// @ts-check
/** The URL holds the state: page, filters, sorting and the open item. So every view can be shared as a link. */

import { useEffect, useReducer } from "./vendor/preact.js";

/** @typedef {{page: string, parts: string[], query: Record<string, string>}} Route */

/** @returns {Route} */
export function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [page, ...parts] = path.split("/").map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  return { page: page || "overview", parts, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** An address in this console. @param {string[]} path @param {Record<string, any>} [query] */
export function to(path, query = {}) {
  const kept = Object.entries(query).filter(([, value]) => value != null && value !== "");
  const said = new URLSearchParams(kept.map(([key, value]) => [key, String(value)])).toString();
  return `#/${path.map(encodeURIComponent).join("/")}${said ? `?${said}` : ""}`;
}

/** Change the query of the present page. @param {Record<string, any>} changes @param {boolean} [quietly] without a step to go back to */
export function ask(changes, quietly = true) {
  const { page, parts, query } = route();
  const address = to([page, ...parts], { ...query, ...changes });
  if (!quietly) return void (location.hash = address);
  history.replaceState(null, "", address);
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/** The present address; the component is drawn again when it changes. */
export function useRoute() {
  const [, draw] = useReducer((n) => n + 1, 0);
  useEffect(() => {
    const changed = () => draw(0);
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route();
}

/** A path of the API. @param {string} path @param {Record<string, any>} query */
export function api(path, query) {
  const kept = Object.entries(query).filter(([, value]) => value != null && value !== "");
  const said = new URLSearchParams(kept.map(([key, value]) => [key, String(value)])).toString();
  return said ? `${path}?${said}` : path;
}
