// @ts-check
/** Formatting of numbers, times and sizes. */

const plain = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** "13,959"; "–" when it is not known. @param {number | null | undefined} n @param {number} [digits] */
export function count(n, digits = 0) {
  if (n == null || !Number.isFinite(n)) return "–";
  return digits ? n.toLocaleString("en", { maximumFractionDigits: digits }) : plain.format(n);
}

/** "1.2 M": for places where a long number does not fit. @param {number | null | undefined} n */
export function short(n) {
  if (n == null || !Number.isFinite(n)) return "–";
  if (Math.abs(n) < 100000) return count(n, Math.abs(n) < 10 ? 1 : 0);
  const [size, unit] = Math.abs(n) < 1e6 ? [1e3, "k"] : Math.abs(n) < 1e9 ? [1e6, "M"] : [1e9, "G"];
  return `${(n / size).toPrecision(3)} ${unit}`;
}

/** "212 MiB", in the units of configs and of the nodes' messages. @param {number | null | undefined} n */
export function bytes(n) {
  if (n == null || !Number.isFinite(n)) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let at = 0;
  while (n >= 1024 && at < units.length - 1) [n, at] = [n / 1024, at + 1];
  return `${at && n < 100 ? n.toPrecision(n < 10 ? 2 : 3).replace(/\.0$/, "") : Math.round(n)} ${units[at]}`;
}

/** "4 min": one unit, or two where the second matters. @param {number | null | undefined} s */
export function span(s) {
  if (s == null || !Number.isFinite(s)) return "–";
  if (s < 0.001) return s <= 0 ? "0 s" : "under 1 ms";
  if (s < 1) return `${count(s * 1000, s < 0.01 ? 1 : 0)} ms`;
  if (s < 120) return `${s < 10 ? Math.round(s * 10) / 10 : Math.round(s)} s`;
  if (s < 7200) return `${Math.round(s / 60)} min`;
  if (s < 172800) return `${Math.round(s / 3600)} h`;
  return `${Math.round(s / 86400)} days`;
}

/** @param {number} n @param {string} one @param {string} [many] */
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;

const two = (n) => String(n).padStart(2, "0");

/** "09:41:15", and with the date when it was another day. @param {number} ts in seconds @param {boolean} [millis] */
export function clock(ts, millis = false) {
  const at = new Date(ts * 1000);
  const time = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
  const whole = millis ? `${time}.${String(at.getMilliseconds()).padStart(3, "0")}` : time;
  return at.toDateString() === new Date().toDateString() ? whole : `${day(at)} ${whole}`;
}

/** The time zone of `clock`: "UTC+05:30". */
export function zone() {
  const minutes = -new Date().getTimezoneOffset();
  return minutes ? `UTC${minutes < 0 ? "−" : "+"}${two(Math.floor(Math.abs(minutes) / 60))}:${two(Math.abs(minutes) % 60)}` : "UTC";
}

/** "2026-12-20". @param {Date} at */
const day = (at) => `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;

/** The format of <input type="datetime-local">. @param {number} ts in seconds */
export function local(ts) {
  const at = new Date(ts * 1000);
  return `${day(at)}T${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
}

/** A word as a shell takes it. @param {string} word */
export const quoted = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

/** Text in which a question mark replaces each character that changes the direction of writing. @param {string | null} [text] */
export const printable = (text) => text?.replace(/\p{Bidi_C}/gu, "?");
