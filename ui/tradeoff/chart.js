// A chart: a uPlot in a <figure>, with a sentence, and a table of the same data in its panel's statistics. uPlot keeps
// the axes and scales, and marks.js draws. The cursor is a slider for arrow keys and screen readers. A chart has its size
// before it has data.
import { $, el, fillTable, onArrows, say, set } from "../core/dom.js";
import { count, counted } from "../core/numbers.js";
import { colour, font, px } from "./marks.js";

/**
 * @typedef {object} Chart
 * @property {[object, object]} axes uPlot's options for x and y
 * @property {object} scales uPlot's
 * @property {number} height
 * @property {() => [number[], number[]]} data the x values, and the highest y at each
 * @property {(plot: uPlot) => void} [before] draws below the grid
 * @property {(plot: uPlot) => void} draw
 * @property {() => [least: number, greatest: number, current: number]} cursor
 * @property {(step: number) => void} move moves the cursor
 * @property {(x: number) => void} [jump]
 * @property {() => string} text
 * @property {() => [text: string, exact?: number]} [big] the large figure
 * @property {() => [string[], () => import("../core/dom.js").Cell[][]]} table
 */

/** @type {(plot: uPlot, low: number, high: number) => [number, number]} */
export const fromZero = (_plot, _low, high) => [0, (high || 1) * 1.1];

/** @type {(plot: uPlot, splits: number[]) => string[]} */
export const shares = (_plot, splits) => splits.map((value) => `${Math.round(value * 100)} %`);

/** @type {(value: ?number, format?: (value: number) => string) => import("../core/dom.js").Cell} */
export const cell = (value, format = String) => [value == null ? "–" : format(value), value];

/**
 * The width of an axis that fits its longest label.
 * @type {(plot: uPlot, labels: ?string[]) => number}
 */
function fitLabels({ ctx }, labels) {
  ctx.save();
  ctx.font = font(1);
  const widest = Math.max(20, ...(labels ?? []).map((text) => ctx.measureText(text ?? "").width));
  ctx.restore();
  return Math.ceil(widest) + 10;
}

/**
 * Returns a function that shows a prediction, which came at `receivedAt`; or nothing, if it is null.
 * @type {(id: string, chart: Chart) => (source: ?{n_eff: number, window_s: number}, receivedAt?: number) => void}
 */
export function chart(id, { axes, scales, height, before, draw, cursor, move, jump, data, text, big, table }) {
  const figure = $(id);
  const title = figure.querySelector("h3").lastChild.textContent.trim();
  const name = `Cursor of the chart: ${title}`;
  const holder = el("div", { class: "plot", tabindex: 0, role: "slider", "aria-label": name });
  const [strong, span, figures] = [el("strong"), el("span"), el("table", { id: `${id}-table` })];
  const sample = figure.closest("section").querySelector(".sample");
  figure.firstElementChild.append(...(big ? [strong] : []), span);
  const scroller = el("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": `Table: ${title}` }, figures);
  figure.append(el("div", { class: "frame" }, holder));
  sample.closest("details").append(scroller);
  let hasData = false;

  const axis = (own) => ({
    stroke: () => colour("soft"),
    font: font(1),
    labelFont: font(1),
    labelSize: 20,
    gap: 6,
    size: fitLabels,
    ticks: { show: false },
    grid: { stroke: () => colour("line"), width: 1 },
    ...own,
  });
  // uPlot remembers the styles that it set, so they must be left as they were.
  const isolated = (drawing) => (plot) => {
    const { ctx, bbox } = plot;
    ctx.save();
    ctx.beginPath(); // with room for names on the right, and for marks on the axes
    ctx.rect(bbox.left - px(8), bbox.top - px(8), bbox.width + px(44), bbox.height + px(16));
    ctx.clip();
    if (hasData) drawing?.(plot);
    ctx.restore();
  };
  const options = {
    width: holder.clientWidth || 240,
    height,
    scales,
    padding: [10, 34, 0, 0],
    legend: { show: false },
    cursor: { show: false },
    axes: [axis({ size: 26, grid: { show: false }, ...axes[0] }), axis(axes[1])],
    series: [{}, { stroke: "transparent", points: { show: false } }],
    hooks: { drawClear: [isolated(before)], draw: [isolated(draw)] },
  };
  const plot = new uPlot(options, [[], []], holder);
  new ResizeObserver(() => holder.clientWidth && plot.setSize({ width: holder.clientWidth, height })).observe(holder);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => plot.redraw());
  onArrows(holder, move);
  plot.over.onclick = (event) => jump?.(plot.posToVal(event.offsetX, "x"));

  const show = (source, receivedAt) => {
    hasData = source !== null;
    figure.classList.toggle("empty", !hasData);
    const number = hasData ? big?.() : ["–"];
    const sentence = hasData ? text() : "";
    if (big) say(strong, ...number);
    say(span, sentence);
    scroller.hidden = !hasData;
    if (!hasData) return say(sample, "No writes are recorded.");
    const [least, greatest, current] = cursor();
    set(holder, { "aria-valuemin": least, "aria-valuemax": greatest, "aria-valuenow": current });
    set(holder, { "aria-valuetext": big ? `${number[0]} ${sentence}` : sentence });
    const age = Math.round((Date.now() - receivedAt) / 1000);
    const when = age < 4 ? "just now" : `${count(age)} s ago`;
    const writes = counted(source.n_eff, "independent write");
    say(sample, `${writes} in ${count(source.window_s)} s, evaluated ${when}.`, source.n_eff);
    fillTable(figures, ...table());
    plot.setData(data());
  };
  show(null);
  return show;
}
