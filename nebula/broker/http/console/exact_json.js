// @ts-check
/** JSON without JavaScript's values in between: `JSON.parse` rounds long numbers, reorders numeric keys and drops repeated ones. */

/**
 * @typedef {{source: string, members?: undefined}} Scalar
 * @typedef {{source: "{" | "[", members: [string, Json][]}} Container
 * @typedef {Scalar | Container} Json
 * A scalar keeps its source text. A member's name is the source text of its key, and empty in an array.
 */

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s,:{}[\]"]+/g;
const MAX_DEPTH = 100;

/** The tree of a JSON text, or undefined if it is not valid or is nested too deeply. @param {string} text @returns {Json | undefined} */
export function parse(text) {
  /** @type {string[]} */
  let tokens = [];
  let at = 0;
  /** @param {number} depth @returns {Json} */
  function value(depth) {
    const source = tokens[at++];
    if (source !== "{" && source !== "[") return { source };
    if (depth > MAX_DEPTH) throw new RangeError("nested too deeply");
    /** @type {[string, Json][]} */
    const members = [];
    while (tokens[at] !== "}" && tokens[at] !== "]") members.push([source === "{" ? tokens[at++] : "", value(depth + 1)]);
    at++;
    return { source, members };
  }
  try {
    JSON.parse(text);
    tokens = text.match(TOKEN) || [];
    return value(0);
  } catch {
    return undefined;
  }
}

/** The same JSON with one member on each line. @param {Json} json @returns {string} */
export function indented(json, indent = "") {
  if (!json.members) return json.source;
  const end = json.source === "{" ? "}" : "]";
  const lines = json.members.map(([key, member]) => `${indent}  ${key && `${key}: `}${indented(member, `${indent}  `)}`);
  return lines.length ? `${json.source}\n${lines.join(",\n")}\n${indent}${end}` : json.source + end;
}
