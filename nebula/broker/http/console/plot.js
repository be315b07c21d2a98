// @ts-check
/** A number over time, with axes: uPlot, which is fetched by the first page that needs it. */

import { html, useEffect, useRef } from "./vendor/preact.js";
import { clock, short } from "./format.js";
import { ceilingOf } from "./ui.js";

/** @type {Promise<any> | null} */
let library = null;

function load() {
  library ||= new Promise((done, fail) => {
    const looks = Object.assign(document.createElement("link"), { rel: "stylesheet", href: "console/vendor/uplot.css" });
    const code = Object.assign(document.createElement("script"), { src: "console/vendor/uplot.js", onerror: fail, onload: () => done(/** @type {any} */ (window).uPlot) });
    document.head.append(looks, code);
  });
  return library;
}

/** Steps of the other axis: records and milliseconds are counted in whole numbers. */
const WHOLE = Array.from({ length: 36 }, (_, at) => [1, 2, 5][at % 3] * 10 ** Math.floor(at / 3));

/** The times along the axis: with seconds if it is short, and none that its end would cut. @param {any} plot @param {number[]} times */
function hours(plot, times) {
  const [first, last] = [plot.scales.x.min, plot.scales.x.max];
  const room = plot.bbox.width / devicePixelRatio;
  return times.map((ts) => (((last - ts) / (last - first)) * room < 26 ? "" : clock(ts).slice(-8, last - first < 600 ? undefined : -3)));
}

/** @param {{name: string, values: (number | null)[], step: number, until: number, high?: number, least?: number, show?: (value: number) => string}} props */
export function Plot({ name, values, step, until, high = 150, least = 1, show = short }) {
  const box = useRef(null);
  const plot = useRef(null);
  const latest = useRef(values);
  latest.current = values;
  const end = Math.floor(until / step) * step;
  const data = [values.map((_, at) => end - (values.length - 1 - at) * step), values];
  const theme = document.documentElement.dataset.theme;
  useEffect(() => {
    let gone = false;
    const seen = new ResizeObserver(([{ contentRect }]) => plot.current?.setSize({ width: contentRect.width, height: high }));
    load().then((uPlot) => {
      if (gone) return;
      const style = getComputedStyle(document.documentElement);
      const ink = (name) => style.getPropertyValue(`--${name}`).trim();
      const axis = { stroke: ink("soft"), grid: { stroke: ink("hair"), width: 1 }, ticks: { show: false }, font: `12px ${ink("text")}` };
      plot.current = new uPlot({
        width: box.current.clientWidth, height: high, legend: { show: false }, cursor: { y: false }, padding: [8, 0, 0, 0],
        scales: { y: { range: () => [0, Math.max(least, 1.1 * ceilingOf(latest.current))] } },
        axes: [{ ...axis, space: 70, values: hours }, { ...axis, size: 54, incrs: WHOLE, values: (_, marks) => marks.map(show) }],
        series: [{}, { stroke: ink("ink"), width: 1.5, fill: ink("sunk"), points: { show: false } }],
      }, data, box.current);
      seen.observe(box.current);
    }, () => {});
    return () => (gone = true, seen.disconnect(), plot.current?.destroy(), (plot.current = null));
  }, [theme, high]);
  useEffect(() => plot.current?.setData(data), [values, end]);
  const known = values.filter((value) => value != null);
  return html`<div ref=${box} style=${`min-height:${high}px`} role="img" aria-label=${known.length ? `${name}: now ${show(Number(known.at(-1)))}, at most ${show(Math.max(...known.map(Number)))}` : `${name}: not known`}></div>`;
}
