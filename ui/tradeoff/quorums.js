// The three charts: what each quorum costs in latency, and buys in freshness and safety.
import { atLeader, call } from "../core/api.js";
import { latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { followerNodes } from "../core/nodes.js";
import { counted, listed, ms, percent } from "../core/numbers.js";
import { notify } from "../shell/notice.js";
import { cell, chart, fromZero, shares } from "./chart.js";
import { box, circle, estimate, label, labelAll, line, px, square } from "./marks.js";
import { isReached, pick, picked, quorums, READS_MIN, smallestQuorum } from "./prediction.js";

const QUANTILES = ["p50_ms", "p95_ms", "p99_ms"];
/** In the past tense, because the recorded writes outlast their load. */
const SATURATED = "These writes were recorded at saturation: they mostly waited for each other, not for their quorum.";
const UNAVAILABLE = "Too few followers are up for this quorum.";
const extras = $("extras");

/** @type {(each: import("./prediction.js").Quorum) => string} */
const styleOf = (each) => (each === picked() ? "accent" : "soft");
/** @type {() => import("./prediction.js").Quorum[]} */
const available = () => quorums().filter((each) => !each.isUnavailable);
/** @type {() => number[]} */
const numbers = () => quorums().map((each) => each.quorum);
/** @type {(y: (each: import("./prediction.js").Quorum) => ?number) => import("./marks.js").Point[]} */
const series = (y) => quorums().map((each) => [each.quorum, y(each)]);
/**
 * What writes with durability=disk have shown of this quorum, if anything.
 * @type {(each: import("./prediction.js").Quorum) => ?{p50_ms: number, writes: number}}
 */
const onDisk = ({ quorum, isUnavailable }) =>
  isUnavailable ? null : latest.prediction.predict.disk?.find((each) => each.quorum === quorum);
/** @type {(each: import("./prediction.js").Quorum) => number} */
const mayBeDown = ({ quorum }) => numbers().at(-1) - quorum;
/** @type {(band: import("./marks.js").Band) => string} */
function withBand({ value, low, high }) {
  const plain = (end) => (end === null ? "∞" : ms(end).replace("\u00a0ms", ""));
  return `${ms(value)} (${plain(low)}–${plain(high)})`;
}
/**
 * The reads that were sent right at the response, if they are enough.
 * @type {(each: import("./prediction.js").Quorum) => Record<string, number> | undefined}
 */
const readsOf = ({ measured }) => measured?.stale.find(({ t_ms, probes }) => t_ms === 0 && probes >= READS_MIN);
/** @type {(plot: uPlot, splits: number[]) => string[]} */
const texts = (_plot, splits) => splits.map(String);

/** @typedef {(each: import("./prediction.js").Quorum) => ?import("./marks.js").Band} Figure */

/**
 * The lines of the latency chart: the medians, on top of what the reader has asked for. The axis fits exactly these.
 * @type {() => Array<{name: string, style?: string, predicted: Figure, measured?: Figure}>}
 */
function lines() {
  const quantile = (name) => ({
    name: name.slice(0, 3),
    predicted: (each) => each[name],
    measured: (each) => each.measured?.[name],
  });
  const plain = (name, style, figure) => ({ name, style, predicted: (each) => ({ value: figure(each) }) });
  const all = [
    extras.ideal.checked && plain("ideal", "soft", (each) => each.ideal_p50_ms),
    extras.client.checked && plain("client", "client", (each) => each.client_p50_ms?.value),
    extras.disk.checked && plain("disk", "warn", (each) => onDisk(each)?.p50_ms),
    ...(extras.tails.checked ? QUANTILES.toReversed() : ["p50_ms"]).map(quantile),
  ];
  return all.filter(Boolean);
}

/**
 * A chart with the quorums on its x axis.
 * @type {(id: string, own: Partial<import("./chart.js").Chart> & {axis: object, range: unknown}) => Function}
 */
const byQuorum = (id, own) =>
  chart(id, {
    height: 200,
    axes: [{ label: "followers waited for", splits: numbers, values: texts }, own.axis],
    scales: {
      x: { time: false, range: () => [(numbers()[0] ?? 1) - 0.5, (numbers().at(-1) ?? 1) + 0.5] },
      y: { range: own.range },
    },
    before(plot) {
      const { quorum } = picked();
      box(plot, [quorum - 0.5, plot.scales.y.min], [quorum + 0.5, plot.scales.y.max], "tint");
    },
    cursor: () => [numbers()[0], numbers().at(-1), picked().quorum],
    move: (step) => pick(picked().quorum + step),
    jump: pick,
    ...own,
  });

const showCosts = byQuorum("cost", {
  range: fromZero,
  axis: { values: (_, splits) => splits.map((value, i) => `${value}${i === splits.length - 1 ? " ms" : ""}`) },
  data() {
    const highest = (each) =>
      lines().flatMap(({ predicted, measured }) => [predicted(each), measured?.(each)].map((band) => band?.value ?? 0));
    const bands = (each) => lines().map(({ predicted }) => predicted(each)?.high ?? 0);
    return [numbers(), quorums().map((each) => Math.max(...highest(each), ...bands(each)))];
  },
  draw(plot) {
    const labels = [];
    for (const { name, style, predicted, measured } of lines()) {
      const points = series((each) => predicted(each)?.value);
      const known = points.filter(([, y]) => Number.isFinite(y));
      if (known.length) labels.push({ text: name, point: known.at(-1), style: style ?? "soft" });
      plot.ctx.setLineDash(name === "ideal" ? [px(1.5), px(3.5)] : []);
      if (name !== "client") line(plot, points, 1.5, style ?? "faint");
      plot.ctx.setLineDash([]);
      // To the left of the rings, which would often cover them.
      if (name === "client") for (const [x, y] of known) square(plot, x - 0.24, y, style);
      if (name === "disk") for (const [x, y] of known) circle(plot, x, y, 2.75, style, true);
      if (!measured) continue;
      for (const each of quorums()) estimate(plot, each.quorum, predicted(each), measured(each), styleOf(each));
    }
    if (labels.length > 1) labelAll(plot, labels);
  },
  big: () => cell((extras.disk.checked && onDisk(picked())?.p50_ms) || picked().p50_ms?.value, ms),
  text() {
    if (picked().isUnavailable) return UNAVAILABLE;
    const { not_in_time } = picked();
    if (not_in_time.value > 0.5) return `${percent(not_in_time.value)} of writes would time out.`;
    if (extras.disk.checked && onDisk(picked())) return "was measured at the leader, with the fsync.";
    if (extras.disk.checked) return "is predicted without the fsync, until Load or a client has sent disk writes.";
    // The figure is that of a `memory` write, and must not pass for what this cluster's clients get.
    const isDiskDefault = latest.prediction.predict.durability === "disk";
    return `is predicted at the leader${isDiskDefault ? ", without the fsync that writes wait for by default" : ""}.`;
  },
  table() {
    const band = (found, of = "") => (found ? [withBand(found) + of, [found.value, found.low, found.high]] : "too few");
    const row = (each) => [
      String(each.quorum),
      ...QUANTILES.map((name) => band(each[name])),
      band(each.measured?.p50_ms, ` of ${each.measured?.writes}`),
      band(each.measured?.p99_ms, ` of ${each.measured?.writes}`),
      cell(each.ideal_p50_ms, ms),
      each.client_p50_ms ? band(each.client_p50_ms) : "–",
      cell(onDisk(each)?.p50_ms, (p50) => `${ms(p50)} of ${onDisk(each).writes}`),
    ];
    const heads = ["Quorum", "p50 at the leader", "p95", "p99", "p50 measured", "p99 measured", "p50 ideal"];
    return [[...heads, "p50 at a client", "p50 with the fsync"], () => available().map(row)];
  },
});

const showFreshness = byQuorum("fresh", {
  range: [0, 1.06],
  axis: { values: shares },
  data: () => [numbers(), quorums().map(() => 1)],
  draw(plot) {
    const values = series((each) => (isReached(each) ? 1 - each.stale[0].p : null));
    line(plot, values, 1.5, "faint");
    for (const each of quorums().filter(isReached)) {
      const [{ p, low, high }] = each.stale;
      estimate(plot, each.quorum, { value: 1 - p, low: 1 - high, high: 1 - low }, null, styleOf(each));
    }
    if (!extras.reads.checked) return;
    // No read can arrive at the very instant of the response, so real reads have a prediction of their own.
    const expected = series((each) => readsOf(each) && 1 - readsOf(each).expected);
    plot.ctx.setLineDash([px(3), px(3)]);
    line(plot, expected, 1.5, "client");
    plot.ctx.setLineDash([]);
    for (const each of quorums().filter(readsOf)) {
      const { p, expected } = readsOf(each);
      circle(plot, each.quorum, 1 - expected, 5.5, "client", false);
      circle(plot, each.quorum, 1 - p, 2.75, "client", true);
    }
  },
  big: () => (isReached(picked()) ? [percent(1 - picked().stale[0].p), picked().stale[0].p] : ["–"]),
  text() {
    if (picked().isUnavailable) return UNAVAILABLE;
    if (!isReached(picked())) return "Every write would time out.";
    const sentence = "of reads at connected followers see it at the response.";
    if (!extras.reads.checked) return sentence;
    const reads = readsOf(picked());
    if (!reads) return `${sentence} Too few real reads are recorded: Load and Race send them.`;
    const comparison = `${percent(1 - reads.expected)} predicted, ${percent(1 - reads.p)} measured`;
    return `${sentence} Real reads (dashed) come ${ms(reads.read_ms)} later: ${comparison}.`;
  },
  table() {
    const row = ({ quorum, stale: [first] }, reads) => [
      String(quorum),
      cell(first?.p, percent),
      first ? [`${percent(first.low)} – ${percent(first.high)}`, [first.low, first.high]] : "–",
      reads ? [`${percent(reads.p)} of ${reads.probes}, after ${ms(reads.read_ms)}`, reads.p] : "too few",
      cell(reads?.expected, percent),
    ];
    const heads = ["Quorum", "Stale at the response", "95 % band", "Stale, measured", "Predicted for those reads"];
    return [heads, () => available().map((each) => row(each, readsOf(each)))];
  },
});

const showSafety = byQuorum("losses", {
  // With room for the labels above the tallest stack.
  range: () => [0, (numbers().at(-1) ?? 1) * 1.16],
  axis: { grid: { show: false }, incrs: [1, 2, 5, 10], space: 20, values: texts },
  data: () => [numbers(), quorums().map((each) => each.losses_survived ?? 0)],
  draw(plot) {
    const stack = (left, height, style) => {
      for (let node = 1; node <= height; node++) box(plot, [left, node - 0.92], [left + 0.32, node - 0.08], style);
    };
    const { left, top, width } = plot.bbox;
    label(plot, "may be down", [left, top + px(8)], "client");
    label(plot, "survived", [left + width, top + px(8)], "accent", "end");
    for (const each of available()) {
      plot.ctx.globalAlpha = each === picked() ? 1 : 0.4;
      stack(each.quorum - 0.35, mayBeDown(each), "client");
      stack(each.quorum + 0.03, each.losses_survived, "accent");
    }
  },
  big: () => cell(picked().losses_survived),
  text() {
    if (picked().isUnavailable) return UNAVAILABLE;
    const { quorum, losses_survived } = picked();
    const promise = `${losses_survived === 1 ? "node" : "nodes"} in total may fail without losing an acknowledged write.`;
    const spare = mayBeDown(picked());
    const price = spare ? `Writes continue with ${counted(spare, "follower")} down.` : "One failure stops all writes.";
    // Counted as in the headline: a missing node may be one that had the write.
    const missing = followerNodes().filter(({ state }) => state !== "up").length;
    if (!missing || latest.status.role !== "leader") return `${promise} ${price}`;
    const left = losses_survived > missing ? `${losses_survived - missing} more` : "none";
    const leaves = quorum === latest.status.write_quorum ? "leaves" : "would leave";
    return `${promise} ${missing} ${missing === 1 ? "is" : "are"} already down or behind, which ${leaves} ${left}.`;
  },
  table() {
    const figures = (each) => [each.losses_survived, each.copies_at_answer, mayBeDown(each)];
    const row = (each) => [String(each.quorum), ...figures(each).map((figure) => cell(figure))];
    const heads = ["Quorum", "Failures survived", "Copies at the response", "Followers that may be down"];
    return [heads, () => available().map(row)];
  },
});

/** @type {() => void} */
function showPicker() {
  const { status } = latest;
  const followers = numbers().at(-1) ?? status.nodes.filter((node) => !node.replica).length - 1;
  const smallest = smallestQuorum(status.mode, followers);
  const running = status.write_quorum;
  const chosen = picked()?.quorum ?? running;
  const option = (value) =>
    el("label", {}, el("input", { type: "radio", name: "quorum", value }), el("span", {}, value));
  const all = Array.from({ length: followers }, (_, i) => i + 1);
  keepRows($("pick-options"), all, String, option, ({ firstChild }, quorum) => {
    Object.assign(firstChild, { checked: quorum === chosen, disabled: quorum < smallest });
  });
  $("pick").disabled = !picked();
  const majority = `The leader and ${counted(smallest, "follower")} are a majority: ${smallest + 1} of ${followers + 1} members.`;
  const floor = status.mode === "raft" && followers > 0 ? ` ${majority}` : "";
  const setting = running ? ` The cluster runs with ${running}.` : "";
  say($("pick-note"), `of ${counted(followers, "follower")}.${floor}${setting}`);
  say($("adopt"), `Switch the cluster to ${chosen}`).classList.toggle("invisible", chosen === running);
}

/**
 * Why the charts leave quorums out, if they do.
 * @type {() => string}
 */
function describeGaps() {
  const gaps = quorums().filter((each) => each.isUnavailable);
  if (!gaps.length) return "";

  const names = listed(gaps.map((each) => String(each.quorum)));
  const age = gaps[0].not_in_time.value < 0.5 ? " Most recorded writes are from before the failure." : "";
  return `Too few followers are up for ${gaps.length === 1 ? "quorum" : "quorums"} ${names}.${age}`;
}

/** @type {() => void} */
function show() {
  if (!latest.prediction || !latest.status) return;
  const { predict, receivedAt, shortage, isOutage } = latest.prediction;
  const caveat = describeGaps() || (predict?.saturated ? SATURATED : "");
  const reason = shortage.replace(/\.?$/, ".");
  set($("curves"), { class: !predict ? "empty" : shortage ? "old" : null });
  say($("too-few"), isOutage || !predict ? reason : "");
  $("load-offer").hidden = isOutage;
  say($("caveat"), predict && shortage ? `These charts are out of date. ${reason}` : caveat);
  showPicker();
  for (const showChart of [showCosts, showFreshness, showSafety]) showChart(predict, receivedAt);
  const { bands, held } = predict?.calibration?.coverage ?? {};
  say($("calibration"), bands > 9 ? `Measurements inside their band: ${held} of the last ${bands}.` : "", held);
}

on("prediction", show);
on("pick", show);
extras.onchange = show;
on("status", () => {
  if (latest.prediction && !$("pick-options").children.length) return show();
  showPicker();
  if (latest.prediction) showSafety(latest.prediction.predict, latest.prediction.receivedAt);
});
$("pick-options").onchange = (event) => pick(Number(event.target.value));
$("adopt").onclick = async () => {
  const { status, json } = await call("PUT", atLeader("/config"), { write_quorum: picked().quorum });
  notify(status === 200 ? `The write quorum is ${json.write_quorum} until the leader restarts.` : json.message);
};
