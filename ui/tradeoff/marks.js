// Marks on a uPlot chart, given in values of its axes. Hollow marks are predicted, solid ones measured.

/** @typedef {[x: number, y: number]} Point */
/** @typedef {{value: number, low?: number, high?: ?number}} Band */

/** @type {(name: string) => string} */
export const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** @type {(ratio: number) => string} */
export const font = (ratio) => `500 ${12 * ratio}px ${getComputedStyle(document.body).fontFamily}`;

/** @type {(size: number) => number} */
export const px = (size) => size * uPlot.pxRatio;

/**
 * The pixel of a point.
 * @type {(plot: uPlot, x: number, y: number) => Point}
 */
export const at = (plot, x, y) => [plot.valToPos(x, "x", true), plot.valToPos(y, "y", true)];

/**
 * A missing value is a gap.
 * @type {(plot: uPlot, points: Point[], width: number, style: string) => void}
 */
export function line(plot, points, width, style) {
  const { ctx } = plot;
  Object.assign(ctx, { lineWidth: px(width), strokeStyle: colour(style) });
  ctx.beginPath();
  let draw = "moveTo";
  for (const [x, y] of points) {
    if (Number.isFinite(y)) ctx[draw](...at(plot, x, y));
    draw = Number.isFinite(y) ? "lineTo" : "moveTo";
  }
  ctx.stroke();
}

/** @type {(plot: uPlot, lows: Point[], highs: Point[], style: string) => void} */
export function area(plot, lows, highs, style) {
  plot.ctx.fillStyle = colour(style);
  plot.ctx.beginPath();
  for (const [x, y] of [...lows, ...highs.toReversed()]) plot.ctx.lineTo(...at(plot, x, y));
  plot.ctx.fill();
}

/** @type {(plot: uPlot, from: Point, to: Point, style: string) => void} */
export function box(plot, [left, bottom], [right, top], style) {
  const edge = (y) => [left, right].map((x) => [x, y]);
  area(plot, edge(bottom), edge(top), style);
}

/** @type {(plot: uPlot, x: number, y: number, radius: number, style: string, isSolid: boolean) => void} */
export function circle(plot, x, y, radius, style, isSolid) {
  const { ctx } = plot;
  Object.assign(ctx, { lineWidth: px(1.75), strokeStyle: colour(style), fillStyle: colour(isSolid ? style : "paper") });
  ctx.beginPath();
  ctx.arc(...at(plot, x, y), px(radius), 0, 2 * Math.PI);
  ctx.fill();
  if (!isSolid) ctx.stroke();
}

/** @type {(plot: uPlot, x: number, y: number, style: string) => void} */
export function square(plot, x, y, style) {
  const [left, top] = at(plot, x, y).map((centre) => centre - px(3.5));
  Object.assign(plot.ctx, { lineWidth: px(1.75), strokeStyle: colour(style), fillStyle: colour("paper") });
  plot.ctx.fillRect(left, top, px(7), px(7));
  plot.ctx.strokeRect(left, top, px(7), px(7));
}

/** @type {(plot: uPlot, text: string, pixel: Point, style: string, textAlign?: string) => void} */
export function label(plot, text, [x, y], style, textAlign = "left") {
  Object.assign(plot.ctx, { fillStyle: colour(style), textAlign, textBaseline: "middle", font: font(uPlot.pxRatio) });
  plot.ctx.fillText(text, x, y);
}

/**
 * Labels to the right of their points. Those that would overlap are pushed apart, and all stay above the x axis.
 * @type {(plot: uPlot, labels: Array<{text: string, point: Point, style: string}>) => void}
 */
export function labelAll(plot, labels) {
  const placed = labels.map((each) => ({ ...each, pixel: at(plot, ...each.point) }));
  placed.sort((a, b) => b.pixel[1] - a.pixel[1]);
  let below = plot.bbox.top + plot.bbox.height + px(8);
  for (const [i, { text, pixel, style }] of placed.entries()) {
    const highest = plot.bbox.top + px(14) * (placed.length - 1 - i);
    below = Math.max(highest, Math.min(pixel[1], below - px(14)));
    label(plot, text, [pixel[0] + px(10), below], style);
  }
}

/**
 * A prediction is a ring on its 95 % band, a measurement a dot: a dot inside its ring was predicted well.
 * @type {(plot: uPlot, x: number, predicted: ?Band, measured: ?Band, style: string) => void}
 */
export function estimate(plot, x, predicted, measured, style) {
  if (predicted) {
    const ends = [predicted.low, predicted.high ?? plot.scales.y.max].map((y) => [x, y]);
    line(plot, ends, 6, "band");
    circle(plot, x, predicted.value, 5.5, style, false);
  }
  if (measured) circle(plot, x, measured.value, 2.75, style, true);
}
