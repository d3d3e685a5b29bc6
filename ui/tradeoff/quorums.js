// The three charts: what each quorum costs in latency, and buys in freshness and safety.
import { atLeader, call } from "../core/api.js";
import { latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { ms, percent } from "../core/numbers.js";
import { notify } from "../shell/notice.js";
import { cell, chart, fromZero, shares } from "./chart.js";
import { at, box, estimate, label, line, px, square } from "./marks.js";
import { isReached, pick, picked, quorums } from "./prediction.js";

const QUANTILES = ["p50_ms", "p95_ms", "p99_ms"];

/** @type {(each: import("./prediction.js").Quorum) => string} */
const styleOf = (each) => (each === picked() ? "accent" : "soft");
/** @type {() => number[]} */
const numbers = () => quorums().map((each) => each.quorum);
/** @type {(y: (each: import("./prediction.js").Quorum) => ?number) => import("./marks.js").Point[]} */
const series = (y) => quorums().map((each) => [each.quorum, y(each)]);
/**
 * The median with durability=disk, if the followers' disks reach this quorum.
 * @type {(each: import("./prediction.js").Quorum) => number | undefined}
 */
const onDisk = ({ quorum }) => latest.prediction?.predict?.disk?.find((each) => each.quorum === quorum)?.p50_ms;
/** @type {(plot: uPlot, splits: number[]) => string[]} */
const texts = (_plot, splits) => splits.map(String);

/**
 * A chart with the quorums on its x axis.
 * @type {(id: string, own: Partial<import("./chart.js").Chart> & {axis: object, range: unknown}) => Function}
 */
const byQuorum = (id, own) =>
  chart(id, {
    height: 200,
    axes: [{ label: "followers waited for", splits: numbers, values: texts }, own.axis],
    scales: { x: { time: false, range: () => [0.5, (quorums().length || 1) + 0.5] }, y: { range: own.range } },
    before(plot) {
      const { quorum } = picked();
      box(plot, [quorum - 0.5, plot.scales.y.min], [quorum + 0.5, plot.scales.y.max], "tint");
    },
    cursor: () => [1, quorums().length, picked().quorum],
    move: (step) => pick(picked().quorum + step),
    jump: pick,
    ...own,
  });

const showCosts = byQuorum("cost", {
  range: fromZero,
  axis: { values: (_, splits) => splits.map((value, i) => `${value}${i === splits.length - 1 ? " ms" : ""}`) },
  data() {
    // What is far above the medians leaves the chart at the top: the sentence and the table name it.
    const limit = 4 * Math.max(...quorums().map((each) => each.p50_ms?.value ?? 0)) || Infinity;
    const highest = (each) => Math.max(...QUANTILES.map((name) => each[name]?.high ?? each[name]?.value ?? 0));
    const top = (each) => Math.max(Math.min(limit, highest(each)), each.client_p50_ms?.value ?? 0, onDisk(each) ?? 0);
    return [numbers(), quorums().map(top)];
  },
  draw(plot) {
    const last = quorums().at(-1);
    let above = Infinity; // names of lines that end close together are pushed apart
    for (const name of QUANTILES) {
      const values = series((each) => each[name]?.value);
      line(plot, values, 1.5, "faint");
      for (const each of quorums()) estimate(plot, each.quorum, each[name], each.measured?.[name], styleOf(each));
      if (!last[name]) continue;
      const [x, y] = at(plot, last.quorum, Math.min(last[name].value, plot.scales.y.max));
      above = Math.min(y, above - px(13));
      label(plot, name.slice(0, 3), [x + px(9), above], "soft");
    }
    // To the left of the rings, which they would often cover.
    for (const { quorum, client_p50_ms } of quorums()) {
      if (client_p50_ms) square(plot, quorum - 0.24, client_p50_ms.value, "client");
    }
    line(plot, series(onDisk), 2, "warn");
    const synced = quorums().findLast(onDisk);
    if (synced) {
      const [x, y] = at(plot, synced.quorum, onDisk(synced));
      label(plot, "disk", [x, y - px(10)], "warn", "center");
    }
    plot.ctx.setLineDash([px(1.5), px(3.5)]);
    const ideal = series((each) => each.ideal_p50_ms);
    line(plot, ideal, 1.5, "soft");
  },
  big: () => cell(picked().p50_ms?.value, ms),
  text() {
    const { p99_ms, client_p50_ms, not_in_time } = picked();
    if (not_in_time.value > 0.5) return `${percent(not_in_time.value)} of writes would time out.`;
    const slowest = p99_ms ? `; 99 % are within ${ms(p99_ms.value)}` : "";
    const client = client_p50_ms ? ` A nearby client would see a median of ${ms(client_p50_ms.value)}.` : "";
    const disk = onDisk(picked()) ? ` in memory (${ms(onDisk(picked()))} on disk)` : "";
    return `is the median at the leader${disk}${slowest}.${client}`;
  },
  table() {
    const plain = (value) => ms(value).replace("\u00a0ms", "");
    const band = (found, of = "") =>
      found
        ? [`${ms(found.value)} (${plain(found.low)}–${plain(found.high)})${of}`, [found.value, found.low, found.high]]
        : "too few";
    const row = (each) => [
      String(each.quorum),
      ...QUANTILES.map((name) => band(each[name])),
      band(each.measured?.p99_ms, ` of ${each.measured?.writes}`),
      cell(each.ideal_p50_ms, ms),
      each.client_p50_ms ? band(each.client_p50_ms) : "–",
      cell(onDisk(each), ms),
    ];
    const heads = ["Quorum", "p50 at the leader", "p95", "p99", "p99 measured", "p50 ideal", "p50 at a client"];
    return [[...heads, "p50 on disk"], () => quorums().map(row)];
  },
});

const showFreshness = byQuorum("fresh", {
  range: [0, 1.06],
  axis: { values: shares },
  data: () => [numbers(), quorums().map(() => 1)],
  draw(plot) {
    const values = series((each) => (isReached(each) ? 1 - each.stale[0].p : null));
    line(plot, values, 1.5, "faint");
    // No dots: no read can be made at the very instant of the response.
    for (const each of quorums().filter(isReached)) {
      const [{ p, low, high }] = each.stale;
      estimate(plot, each.quorum, { value: 1 - p, low: 1 - high, high: 1 - low }, null, styleOf(each));
    }
  },
  big: () => (isReached(picked()) ? [percent(1 - picked().stale[0].p), picked().stale[0].p] : ["–"]),
  text() {
    if (!isReached(picked())) return "Every write would time out.";
    const soon = picked().fresh_99_ms ? `; 99 % do ${ms(picked().fresh_99_ms)} later` : "";
    return `of reads at a random follower see it at the instant of the response${soon}.`;
  },
  table() {
    const row = ({ quorum, stale: [first] }) => [
      String(quorum),
      cell(first?.p, percent),
      first ? [`${percent(first.low)} – ${percent(first.high)}`, [first.low, first.high]] : "–",
    ];
    return [["Quorum", "Stale at the response", "95 % band"], () => quorums().map(row)];
  },
});

const showSafety = byQuorum("losses", {
  range: () => [0, (quorums().length || 1) + 0.3],
  axis: { grid: { show: false }, splits: numbers, values: texts },
  data: () => [numbers(), quorums().map((each) => each.losses_survived)],
  draw(plot) {
    for (const each of quorums()) {
      const style = each === picked() ? "accent" : "faint";
      for (let node = 1; node <= each.losses_survived; node++) {
        box(plot, [each.quorum - 0.26, node - 0.92], [each.quorum + 0.26, node - 0.08], style);
      }
    }
  },
  big: () => cell(picked().losses_survived),
  text() {
    const { losses_survived, copies_at_answer } = picked();
    const copies = copies_at_answer ? `; on average ${copies_at_answer.toFixed(1)} hold it at the response` : "";
    return `${losses_survived === 1 ? "node" : "nodes"} may be lost at once without losing a new write${copies}.`;
  },
  table() {
    const row = (each) => [String(each.quorum), cell(each.losses_survived), cell(each.copies_at_answer)];
    return [["Quorum", "Losses survived", "Copies at the response"], () => quorums().map(row)];
  },
});

/** @type {() => void} */
function showPicker() {
  const { status } = latest;
  const followers = quorums().length || status.nodes.filter((node) => node.role !== "leader" && !node.replica).length;
  const running = status.write_quorum;
  const chosen = picked()?.quorum ?? running;
  const option = (value) =>
    el("label", {}, el("input", { type: "radio", name: "quorum", value }), el("span", {}, value));
  const all = Array.from({ length: followers }, (_, i) => i + 1);
  keepRows($("pick-options"), all, String, option, ({ firstChild }, quorum) => {
    firstChild.checked = quorum === chosen;
  });
  $("pick").disabled = !picked();
  say($("pick-note"), `of ${followers} followers.${running ? ` The cluster runs with ${running}.` : ""}`);
  say($("adopt"), `Switch the cluster to ${chosen}`).classList.toggle("invisible", chosen === running);
}

/** @type {() => void} */
function show() {
  if (!latest.prediction || !latest.status) return;
  const { predict, receivedAt, shortage, isOutage } = latest.prediction;
  const saturation = predict?.saturated ? "The cluster is saturated: a lower quorum would buy clients little." : "";
  const reason = shortage.replace(/\.?$/, ".");
  set($("curves"), { class: !predict ? "empty" : shortage ? "old" : null });
  say($("too-few"), isOutage || !predict ? reason : "");
  $("load-offer").hidden = isOutage;
  say($("caveat"), predict && shortage ? `These charts are older. ${reason}` : saturation);
  $("disk-legend").hidden = !predict?.disk;
  showPicker();
  for (const showChart of [showCosts, showFreshness, showSafety]) showChart(predict, receivedAt);
  const { bands, held } = predict?.calibration?.coverage ?? {};
  say($("calibration"), bands > 9 ? `${held} of the last ${bands} measurements were inside their band.` : "", held);
}

on("prediction", show);
on("pick", show);
on("status", () => (latest.prediction && !$("pick-options").children.length ? show() : showPicker()));
$("pick-options").onchange = (event) => pick(Number(event.target.value));
$("adopt").onclick = async () => {
  const { status, json } = await call("PUT", atLeader("/config"), { write_quorum: picked().quorum });
  notify(status === 200 ? `The write quorum is ${json.write_quorum} until the leader restarts.` : json.message);
};
