// The charts behind the advice: staleness against time, and cost against benefit.
import { atLeader, get } from "../core/api.js";
import { latest, on } from "../core/bus.js";
import { clamp, listed, ms, nearest, percent } from "../core/numbers.js";
import { cell, chart, fromZero, shares } from "./chart.js";
import { area, at, box, circle, estimate, label, labelAll, line, px } from "./marks.js";
import { ifAvailable, isReached, lacksFollowers, pick, picked, quorums, quorumsOf, READS_MIN } from "./prediction.js";

/** @typedef {import("./prediction.js").Quorum} Quorum */
/** @typedef {{quorum: number, p99_ms: ?{value: number}, stale: ?{p: number}, is_fast: boolean, is_fresh: boolean}} Candidate */

const NINES_MAX = 4;
/** Predictions for reads that ask R followers, by R. */
const wider = new Map();
/** A prediction for the instants of `grid`, with the `advice` for `target`. */
let detail = null;
let cursorAt = 3;
let lastR = 1;
let isAsking = false;

/** @type {(value: number) => number} */
const round = (value) => Number(value.toPrecision(2));
/** @type {(each: Quorum, t: number) => Record<string, number>} */
const staleAt = ({ stale }, t) => nearest(stale, ({ t_ms }) => Math.abs(t_ms - t)) ?? {};
/** @type {() => Quorum} */
const shown = () => detail.quorums.find((each) => each.quorum === picked()?.quorum) ?? detail.quorums[0];

/** @type {(advice: {needs: import("./advice.js").Needs} & Record<string, any>) => Promise<void>} */
async function ask(advice) {
  if (isAsking || !quorums().length || latest.prediction.isOutage) return;
  // Where a quorum is not fresh within what the rows show, the slowest acknowledgements say how far to look.
  const slowest = quorums().findLast(isReached);
  const horizon = slowest?.p99_ms ?? slowest?.p50_ms;
  const longest = Math.max(...quorums().map((each) => each.fresh_99_ms ?? horizon?.value ?? 0)) || 1;
  const target = { t_ms: 0, max_stale: 1, p99_ms: Infinity, ...advice.needs };
  const { t_ms } = target;
  const grid = [...new Set(Array.from({ length: 13 }, (_, i) => round((longest * 1.2 * i) / 12)))];
  // One R each time, because the leader works for each.
  const followers = quorums().at(-1).quorum;
  lastR = Math.min(followers, lastR < followers ? lastR + 1 : 2);
  isAsking = true;
  const [curves, wide] = await Promise.all([
    get(atLeader(`/predict?r=1&t_ms=${grid}`)),
    get(atLeader(`/predict?r=${lastR}&t_ms=${t_ms}`)),
  ]);
  isAsking = false;
  if (!curves.json.quorums?.length) return;
  if (detail?.target.t_ms !== t_ms) wider.clear();
  wider.set(lastR, wide.json.quorums ?? []);
  const candidates = advice.candidates.filter((each) => !lacksFollowers(each));
  detail = { ...curves.json, grid, target, advice: { ...advice, candidates }, receivedAt: Date.now() };
  detail.quorums = quorumsOf(curves.json).map(ifAvailable);
  // Their figures count reads at failed followers as stale.
  if (detail.quorums[0].absent) wider.clear();
  show();
}

/** @type {() => Array<Record<string, number>>} */
const dots = () =>
  (picked()?.measured?.stale ?? []).filter(
    ({ probes, read_ms }) => probes >= READS_MIN && read_ms <= detail.grid.at(-1),
  );

const showFading = chart("stale", {
  height: 250,
  axes: [{ label: "ms after the response" }, { values: shares }],
  scales: { x: { time: false }, y: { range: (_plot, _low, high) => [0, Math.max(0.05, high * 1.08)] } },
  data() {
    const predicted = [...detail.quorums.map((each) => staleAt(each, 0).p), staleAt(shown(), 0).high];
    const measured = dots().flatMap(({ high, expected }) => [high, expected]);
    const highest = Math.max(0, ...[...predicted, staleAt(shown(), 0).clock_high, ...measured].filter(Boolean));
    return [detail.grid, detail.grid.map(() => highest)];
  },
  draw(plot) {
    const { grid } = detail;
    const curve = (each, name) => grid.map((t) => [t, staleAt(each, t)[name]]);
    area(plot, curve(shown(), "clock_low"), curve(shown(), "clock_high"), "tint");
    area(plot, curve(shown(), "low"), curve(shown(), "high"), "band");
    const labels = [];
    for (const each of detail.quorums.filter(isReached)) {
      const isPicked = each === shown();
      const { p } = staleAt(each, 0);
      line(plot, curve(each, "p"), isPicked ? 2.5 : 1.5, isPicked ? "accent" : "faint");
      labels.push({ text: String(each.quorum), point: [0, p], style: isPicked ? "accent" : "soft" });
    }
    labelAll(plot, labels);
    for (const { read_ms, p, low, high, expected } of dots()) {
      const ends = [low, high].map((y) => [read_ms, y]);
      line(plot, ends, 1, "accent");
      estimate(plot, read_ms, { value: expected }, { value: p }, "accent");
    }
    circle(plot, grid[cursorAt], staleAt(shown(), grid[cursorAt]).p, 4.5, "accent", false);
  },
  cursor: () => [0, detail.grid.at(-1), detail.grid[cursorAt]],
  move(step) {
    cursorAt = clamp(cursorAt + step, 0, detail.grid.length - 1);
    show();
  },
  jump(time) {
    cursorAt = detail.grid.indexOf(nearest(detail.grid, (t) => Math.abs(t - time)));
    show();
  },
  text() {
    const t = detail.grid[cursorAt];
    if (shown().isUnavailable) return `Too few followers are up for quorum ${shown().quorum}.`;
    if (!isReached(shown())) return `With quorum ${shown().quorum}, every write would time out.`;
    const when = t ? `${ms(t)} after` : "at the instant of";
    const reads = dots().map(({ probes }) => probes);
    const measured = reads.length ? ` Each dot is measured from at least ${Math.min(...reads)} reads.` : "";
    return `With quorum ${shown().quorum}, ${percent(staleAt(shown(), t).p)} of reads at a connected follower are stale ${when} the response.${measured}`;
  },
  table() {
    const predicted = (t) => [String(t), ...detail.quorums.map((each) => cell(staleAt(each, t).p, percent))];
    const measured = ({ read_ms, p, probes, expected }) => [
      `${read_ms}, measured`,
      [`${percent(p)} of ${probes}`, p],
      [`expected ${percent(expected)}`, expected],
    ];
    return [
      ["ms after", ...detail.quorums.map((each) => `Quorum ${each.quorum}`)],
      () => [...detail.grid.map(predicted), ...(picked()?.measured?.stale ?? []).map(measured)],
    ];
  },
});

/**
 * 1 for 90 % fresh, 2 for 99 %: a log scale, on which good and very good can be told apart.
 * @type {(stale: number) => number}
 */
const nines = (stale) => (stale > 0 ? Math.min(NINES_MAX, -Math.log10(stale)) : NINES_MAX);

/**
 * The chart draws the very figures that the advice was made from, so the two cannot disagree.
 * @type {() => Candidate[]}
 */
const priced = () => detail.advice.candidates.filter((each) => each.p99_ms && each.stale);

/** @type {(each: Candidate) => import("./marks.js").Point} */
const pointOf = (each) => [each.p99_ms.value, nines(each.stale.p)];

const showChoice = chart("plane", {
  height: 250,
  axes: [
    { label: "p99 at the leader, ms" },
    {
      label: "fresh reads, log scale",
      splits: () => [0, 1, 2, 3, 4],
      values: () => ["0 %", "90 %", "99 %", "99.9 %", "100 %"],
    },
  ],
  scales: { x: { time: false, range: fromZero }, y: { range: [0, NINES_MAX + 0.25] } },
  data() {
    const prices = priced().map((each) => each.p99_ms.value);
    return [prices, prices.map(() => 1)];
  },
  draw(plot) {
    const floor = nines(detail.target.max_stale);
    const right = Math.min(detail.target.p99_ms, plot.scales.x.max);
    const [x, y] = at(plot, 0, floor);
    if (floor > 0 || detail.target.p99_ms < Infinity) {
      box(plot, [0, floor], [right, plot.scales.y.max], "tint");
      if (at(plot, right, 0)[0] - x > px(90)) label(plot, "your limits", [x + px(8), y - px(11)], "soft");
    }
    // The Pareto front: quorums that no other one beats on both axes.
    const points = priced().map(pointOf);
    const beats = (a, b) => a[0] <= b[0] && a[1] >= b[1] && (a[0] < b[0] || a[1] > b[1]);
    const front = points.filter((point) => !points.some((other) => beats(other, point)));
    line(plot, front, 1.5, "faint");
    // Reads of several followers take the newest copy: fresher at the same cost of a write.
    for (const { quorum, stale } of [...wider.values()].flat()) {
      const price = priced().find((each) => each.quorum === quorum)?.p99_ms;
      if (price && stale.length) circle(plot, price.value, nines(stale[0].p), 3, "faint", false);
    }
    const isAdvised = (each) => each.quorum === detail.advice.quorum;
    for (const each of priced().sort((a, b) => isAdvised(a) - isAdvised(b))) {
      circle(plot, ...pointOf(each), 10, isAdvised(each) ? "accent" : "soft", isAdvised(each));
      label(plot, String(each.quorum), at(plot, ...pointOf(each)), isAdvised(each) ? "paper" : "ink", "center");
    }
  },
  cursor: () => [detail.quorums[0].quorum, detail.n, shown().quorum],
  move: (step) => pick(shown().quorum + step),
  text() {
    if (!priced().length) return "There is no p99 yet.";
    const { candidates, eligible } = detail.advice;
    const inside = candidates.filter((each) => eligible.includes(each.quorum) && each.is_fast && each.is_fresh);
    const names = listed(inside.map((each) => String(each.quorum)));
    const subject = ["No quorum meets", `Quorum ${names} meets`][inside.length] ?? `Quorums ${names} meet`;
    const rings = wider.size ? " Small rings: reads that ask several followers." : "";
    return `${subject} your needs. Left is faster, up is fresher.${rings}`;
  },
  table() {
    const row = (each) => [String(each.quorum), cell(each.p99_ms?.value, ms), cell(each.stale?.p, percent)];
    return [
      ["Quorum", "p99 at the leader", `Stale after ${detail.target.t_ms} ms`],
      () => detail.advice.candidates.map(row),
    ];
  },
});

/** @type {() => void} */
function show() {
  if (!quorums().length) detail = null;
  if (detail) cursorAt = Math.min(cursorAt, detail.grid.length - 1);
  for (const showChart of [showFading, showChoice]) showChart(detail, detail?.receivedAt);
}

on("advice", ask);
on("pick", show);
on("prediction", ({ predict, isOutage }) => (!predict || isOutage) && show());
