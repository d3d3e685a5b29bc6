// What every quorum costs and buys: five charts of the server's prediction, each with a sentence and a table made from
// the same data. Rings are predicted, dots are measured. uPlot keeps axes and scales; the marks are drawn here.
import { $, call, clamp, count, el, emit, fillTable, latest, ms, nearest, on, onArrows, percent, pickedQuorum, say, set }
  from "./page.js";

// ---- Marks on a chart, given in values of its axes
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const font = (ratio) => `500 ${12 * ratio}px ${getComputedStyle(document.body).fontFamily}`;
const px = (size) => size * uPlot.pxRatio;
const at = (plot, x, y) => [plot.valToPos(x, "x", true), plot.valToPos(y, "y", true)];

function line(plot, points, width, style) {
  const { ctx } = plot;
  Object.assign(ctx, { lineWidth: px(width), strokeStyle: colour(style) });
  ctx.beginPath();
  let draw = "moveTo"; // also after a missing value, which is a gap
  for (const [x, y] of points) {
    if (Number.isFinite(y)) ctx[draw](...at(plot, x, y));
    draw = Number.isFinite(y) ? "lineTo" : "moveTo";
  }
  ctx.stroke();
}
function area(plot, lows, highs, style) {
  plot.ctx.fillStyle = colour(style);
  plot.ctx.beginPath();
  for (const [x, y] of [...lows, ...highs.toReversed()]) plot.ctx.lineTo(...at(plot, x, y));
  plot.ctx.fill();
}
function box(plot, [left, bottom], [right, top], style) {
  area(plot, [[left, bottom], [right, bottom]], [[left, top], [right, top]], style);
}
function circle(plot, x, y, radius, style, isSolid) {
  const { ctx } = plot;
  Object.assign(ctx, { lineWidth: px(1.75), strokeStyle: colour(style), fillStyle: colour(isSolid ? style : "paper") });
  ctx.beginPath();
  ctx.arc(...at(plot, x, y), px(radius), 0, 2 * Math.PI);
  ctx.fill();
  if (!isSolid) ctx.stroke();
}
function label(plot, text, [x, y], style, textAlign = "left") {
  Object.assign(plot.ctx, { fillStyle: colour(style), textAlign, textBaseline: "middle", font: font(uPlot.pxRatio) });
  plot.ctx.fillText(text, x, y);
}
/** A prediction is a ring on its 95 % band, a measurement a dot: a dot inside its ring was predicted well. */
function estimate(plot, x, predicted, measured, style) {
  if (predicted) line(plot, [[x, predicted.low], [x, predicted.high ?? plot.scales.y.max]], 6, "band");
  if (predicted) circle(plot, x, predicted.value, 4.5, style, false);
  if (measured) circle(plot, x, measured.value, 2.25, style, true);
}

// ---- A chart: a uPlot inside a <figure>, whose cursor is a slider for arrow keys and screen readers
/**
 * `data()` answers [x values, highest y values]; `draw(plot)` draws the marks, `before(plot)` what lies under the grid.
 * `text()` answers the sentence, `big()` the large number as [text, value], `table()` the heads and the rows.
 * `cursor()` answers [least, greatest, current]; `move(step)` and `jump(x)` move it.
 */
function chart(id, { axes, scales, height, before, draw, cursor, move, jump, data, text, big, table }) {
  const figure = $(id), name = `Cursor of the chart: ${figure.querySelector("h3").textContent}`;
  const holder = el("div", { class: "plot", tabindex: 0, role: "slider", "aria-label": name });
  const strong = el("strong"), span = el("span"), summary = el("summary"), figures = el("table");
  figure.firstElementChild.append(...(big ? [strong] : []), span);
  figure.append(holder, el("details", {}, summary, figures));
  const axis = (own) => ({
    stroke: () => colour("soft"), font: font(1), labelFont: font(1), labelSize: 20, gap: 6, size: 46,
    ticks: { show: false }, grid: { stroke: () => colour("line"), width: 1 }, ...own,
  });
  const alone = (drawing) => (plot) => { // uPlot remembers the styles it set: they must be as it left them
    const { left, top, width, height: high } = plot.bbox;
    plot.ctx.save();
    plot.ctx.beginPath(); // room for names on the right, and for marks on the axes
    plot.ctx.rect(left - px(8), top - px(8), width + px(40), high + px(16));
    plot.ctx.clip();
    if (latest.predict?.quorums.length) drawing?.(plot);
    plot.ctx.restore();
  };
  const plot = new uPlot({
    width: holder.clientWidth || 300, height, scales, padding: [10, 30, 0, 0],
    legend: { show: false }, cursor: { show: false },
    axes: [axis({ size: 26, grid: { show: false }, ...axes[0] }), axis(axes[1])],
    series: [{}, { stroke: "transparent", points: { show: false } }],
    hooks: { drawClear: [alone(before)], draw: [alone(draw)] },
  }, [[], []], holder);
  new ResizeObserver(() => holder.clientWidth && plot.setSize({ width: holder.clientWidth, height })).observe(holder);
  onArrows(holder, move);
  plot.over.onclick = (event) => jump?.(plot.posToVal(event.offsetX, "x"));
  /** `source` is the prediction that the chart shows, `receivedAt` its time: both are told below the chart. */
  return (source, receivedAt) => {
    const sentence = text(), number = big?.(), [least, greatest, current] = cursor();
    const age = Math.round((Date.now() - receivedAt) / 1000);
    if (number) say(strong, ...number);
    say(span, sentence);
    set(holder, { "aria-valuemin": least, "aria-valuemax": greatest, "aria-valuenow": current,
      "aria-valuetext": number ? `${number[0]} ${sentence}` : sentence });
    say(summary, `${count(source.n_eff)} independent writes in ${count(source.window_s)} s, `
      + (age < 4 ? "just now" : `${age} s ago`), source.n_eff);
    fillTable(figures, ...table());
    plot.setData(data());
  };
}

// ---- Cost and benefit against quorum
const QUANTILES = ["p50_ms", "p95_ms", "p99_ms"];
const quorums = () => latest.predict?.quorums ?? [];
const picked = () => quorums().find((each) => each.quorum === pickedQuorum()) ?? quorums()[0];
/** With followers down a quorum may never be reached: it has no latency, and nothing to be fresh after. */
const isReached = (each) => each.stale.length > 0;
const styleOf = ({ quorum }) => (quorum === picked().quorum ? "accent" : "soft");
const pick = (quorum) => emit("pick", clamp(Math.round(quorum), 1, latest.predict.n));
const fromZero = (_, low, high) => [0, (high || 1) * 1.1];
const share = (_, splits) => splits.map((value) => `${Math.round(value * 100)} %`);
const cell = (value, format = String) => [value == null ? "–" : format(value), value];

const numbers = () => quorums().map((each) => each.quorum), texts = (_, splits) => splits.map(String);
const byQuorum = (own, y) => ({
  height: 190,
  scales: { x: { time: false, range: () => [0.5, (latest.predict?.n ?? 1) + 0.5] }, y: { range: y } },
  before(plot) {
    const { min, max } = plot.scales.y, { quorum } = picked();
    box(plot, [quorum - 0.5, min], [quorum + 0.5, max], "tint");
  },
  cursor: () => [1, latest.predict.n, picked().quorum],
  move: (step) => pick(picked().quorum + step),
  jump: pick,
  ...own,
  axes: [{ label: "followers waited for", splits: numbers, values: texts }, own.axis],
});

const showCosts = chart("cost", byQuorum({
  axis: { values: (_, splits) => splits.map((value, i) => `${value}${i === splits.length - 1 ? " ms" : ""}`) },
  data() { // what is far above the medians leaves the chart at the top: the sentence and the table name it
    const limit = 4 * Math.max(...quorums().map((each) => each.p50_ms?.value ?? 0)) || Infinity;
    const highest = (each) => Math.max(...QUANTILES.map((name) => each[name]?.high ?? 0));
    return [numbers(), quorums().map((each) => Math.min(limit, highest(each)))];
  },
  draw(plot) {
    const last = quorums().at(-1);
    let above = Infinity; // names of lines that end close together are pushed apart
    for (const name of QUANTILES) {
      line(plot, quorums().map((each) => [each.quorum, each[name]?.value]), 1.5, "faint");
      for (const each of quorums()) estimate(plot, each.quorum, each[name], each.measured?.[name], styleOf(each));
      if (!last[name]) continue;
      const [x, y] = at(plot, last.quorum, Math.min(last[name].value, plot.scales.y.max));
      above = Math.min(y, above - px(13));
      label(plot, name.slice(0, 3), [x + px(9), above], "soft");
    }
    plot.ctx.setLineDash([px(1.5), px(3.5)]);
    line(plot, quorums().map((each) => [each.quorum, each.ideal_p50_ms]), 1.5, "soft");
  },
  big: () => [ms(picked().p50_ms?.value), picked().p50_ms?.value],
  text() {
    const { p99_ms, not_in_time } = picked();
    if (not_in_time.value > 0.5) return `${percent(not_in_time.value)} of writes would not be answered in time.`;
    const slowest = p99_ms ? `99 % are within ${ms(p99_ms.value)}` : "too few writes to tell the slowest 1 %";
    return `until half of all writes are answered; ${slowest}.`;
  },
  table() {
    const plain = (value) => ms(value).slice(0, -3);
    const band = (found, of = "") => (!found ? "too few"
      : [`${ms(found.value)} (${plain(found.low)}–${plain(found.high)})${of}`, [found.value, found.low, found.high]]);
    return [["Quorum", "p50", "p95", "p99", "p99 measured", "p50 ideal"], () =>
      quorums().map((each) => [
        String(each.quorum), ...QUANTILES.map((name) => band(each[name])), band(each.measured?.p99_ms, ` of ${each.measured?.writes}`),
        cell(each.ideal_p50_ms, ms)])];
  },
}, fromZero));

const showBenefits = chart("fresh", byQuorum({
  axis: { values: share },
  data: () => [numbers(), quorums().map(() => 1)],
  draw(plot) {
    line(plot, quorums().map((each) => [each.quorum, isReached(each) ? 1 - each.stale[0].p : null]), 1.5, "faint");
    for (const each of quorums().filter(isReached)) { // no dots: no read can be made at the very instant of the answer
      const [{ p, low, high }] = each.stale;
      estimate(plot, each.quorum, { value: 1 - p, low: 1 - high, high: 1 - low }, null, styleOf(each));
    }
  },
  big: () => (isReached(picked()) ? [percent(1 - picked().stale[0].p), picked().stale[0].p] : ["–"]),
  text() {
    if (!isReached(picked())) return "No write would be answered in time.";
    const soon = picked().fresh_99_ms ? `; 99 % are after ${ms(picked().fresh_99_ms)}` : "";
    return `of reads at a random follower are fresh right after the answer${soon}.`;
  },
  table: () => [["Quorum", "Stale right after", "95 % band"], () =>
    quorums().map(({ quorum, stale: [first] }) => [
      String(quorum), cell(first?.p, percent),
      first ? [`${percent(first.low)} – ${percent(first.high)}`, [first.low, first.high]] : "–"])],
}, [0, 1.06]));

const showSafety = chart("losses", byQuorum({
  axis: { grid: { show: false }, splits: numbers, values: texts },
  data: () => [numbers(), quorums().map((each) => each.losses_survived)],
  draw(plot) { // a block for each node that may be lost
    for (const each of quorums()) {
      for (let node = 1; node <= each.losses_survived; node++) {
        const style = each === picked() ? "accent" : "faint";
        box(plot, [each.quorum - 0.26, node - 0.92], [each.quorum + 0.26, node - 0.08], style);
      }
    }
  },
  big: () => cell(picked().losses_survived),
  text() {
    const { losses_survived, copies_at_answer } = picked();
    return `${losses_survived === 1 ? "node" : "nodes"} may be lost at once without losing the write`
      + (copies_at_answer ? `; ${copies_at_answer.toFixed(1)} hold it at the answer, on average.` : ".");
  },
  table: () => [["Quorum", "Losses survived", "Copies at the answer"], () =>
    quorums().map((each) => [String(each.quorum), cell(each.losses_survived), cell(each.copies_at_answer)])],
}, () => [0, (latest.predict?.n ?? 1) + 0.3]));

function showQuorums() {
  const { predict, status } = latest, hasCurves = quorums().length > 0;
  say($("too-few"), `${shortage}${hasCurves ? " These curves are older." : ""}`).hidden = !shortage;
  $("curves").classList.toggle("old", shortage !== "");
  $("curves").hidden = $("pick").hidden = !hasCurves;
  if (!hasCurves) return;
  const option = (quorum) =>
    el("label", {}, el("input", { type: "radio", name: "quorum", value: quorum }), el("span", {}, String(quorum)));
  const options = $("pick-options"), running = status?.write_quorum;
  if (options.children.length !== predict.n) options.replaceChildren(...numbers().map(option));
  for (const input of options.querySelectorAll("input")) input.checked = Number(input.value) === picked().quorum;
  const note = picked().quorum === running ? ", as this cluster runs now" : `. This cluster runs with ${running}`;
  say($("pick-note"), `of ${predict.n} followers${note}`);
  say($("adopt"), `Make ${picked().quorum} the cluster's write quorum`).hidden = !note.startsWith(".");
  for (const show of [showCosts, showBenefits, showSafety]) show(predict, predictedAt);
  const { bands, held } = predict.calibration?.coverage ?? {};
  say($("calibration"), bands > 9 ? `${held} of the last ${bands} measurements were inside their band.` : "", held);
}

// ---- Staleness against time, and cost against benefit: a prediction for instants that suit cluster and target
let predictedAt = 0, detail = null, detailAt = 0, askedAt = 0, cursorAt = 3, lastR = 1;
const wider = new Map(); // predictions for reads that ask R followers, by R
const slo = $("slo"), round = (value) => Number(value.toPrecision(2));
const target = () => Object.fromEntries([...new FormData(slo)].map(([name, text]) => [name, Number(text.replace(",", "."))]));
const staleAt = ({ stale }, t) => nearest(stale, ({ t_ms }) => Math.abs(t_ms - t)) ?? {}; // {}: too few are answered
const shown = () => detail.quorums.find((each) => each.quorum === picked().quorum);

async function askDetail() {
  askedAt = Date.now();
  // Where a quorum is not fresh within what the rows show, the slowest acknowledgements say how far to look.
  const horizon = quorums().at(-1).p99_ms ?? quorums().at(-1).p50_ms;
  const longest = Math.max(...quorums().map((each) => each.fresh_99_ms ?? horizon?.value ?? 0)) || 1;
  if (!slo.p99_ms.value) { // the first target is what the cluster does now
    slo.p99_ms.value = round(((picked().p99_ms ?? picked().p50_ms)?.value ?? 1) * 1.2);
    slo.t_ms.value = round((picked().fresh_99_ms || longest) * 1.2);
  }
  const grid = [...new Set(Array.from({ length: 13 }, (_, i) => round((longest * 1.2 * i) / 12)))];
  const { t_ms, max_stale, p99_ms } = target();
  if (!(t_ms >= 0 && max_stale >= 0 && p99_ms > 0)) return say($("advice"), "The target needs three numbers.");
  const times = [...new Set([...grid, t_ms])].sort((a, b) => a - b);
  const { n } = latest.predict, r = Math.min(n, lastR < n ? lastR + 1 : 2); // one R each time: the leader works for each
  const [answer, advice, wide] = await Promise.all([
    call("GET", `/predict?r=1&t_ms=${times}`),
    call("GET", `/predict/recommend?max_stale=${max_stale / 100}&t_ms=${t_ms}&p99_ms=${p99_ms}`),
    call("GET", `/predict?r=${r}&t_ms=${t_ms}`),
  ]);
  if (answer.status !== 200 || !answer.json.quorums.length) return;
  detail = { ...answer.json, grid, t: t_ms, advice: advice.json };
  wider.set(lastR = r, wide.json.quorums ?? []);
  detailAt = Date.now();
  showDetail();
}

/** With fewer reads, a measured share says too little to stand beside its prediction. */
const READS_MIN = 20;
const dots = () => (picked().measured?.stale ?? []).filter(({ probes, read_ms }) =>
  probes >= READS_MIN && read_ms <= detail.grid.at(-1));
const showFading = chart("stale", {
  height: 260, axes: [{ label: "ms after the answer" }, { values: share }],
  scales: { x: { time: false }, y: { range: (_, low, high) => [0, Math.max(0.05, high * 1.08)] } },
  data: () => [detail.grid, detail.grid.map(() => staleAt(detail.quorums[0], 0).p ?? 0)], // the highest there is
  draw(plot) {
    if (!detail) return;
    const { grid } = detail, edge = (name) => grid.map((t) => [t, staleAt(shown(), t)[name]]);
    area(plot, edge("clock_low"), edge("clock_high"), "tint");
    area(plot, edge("low"), edge("high"), "band");
    for (const each of detail.quorums.filter(isReached)) {
      const isPicked = each === shown(), first = staleAt(each, 0).p, [x, y] = at(plot, 0, first);
      line(plot, grid.map((t) => [t, staleAt(each, t).p]), isPicked ? 2.5 : 1.5, isPicked ? "accent" : "faint");
      if (first > 0.02) label(plot, String(each.quorum), [x + px(8), y - px(2)], isPicked ? "accent" : "soft");
    }
    for (const { read_ms, p, low, high, expected } of dots()) {
      line(plot, [[read_ms, low], [read_ms, high]], 1, "accent");
      estimate(plot, read_ms, { value: expected }, { value: p }, "accent");
    }
    circle(plot, grid[cursorAt], staleAt(shown(), grid[cursorAt]).p, 4.5, "accent", false);
  },
  cursor: () => [0, detail.grid.at(-1), detail.grid[cursorAt]],
  move: (step) => { cursorAt = clamp(cursorAt + step, 0, detail.grid.length - 1); showDetail(); },
  jump(time) {
    cursorAt = detail.grid.indexOf(nearest(detail.grid, (t) => Math.abs(t - time)));
    showDetail();
  },
  text() {
    const t = detail.grid[cursorAt];
    if (!isReached(shown())) return `With quorum ${shown().quorum}, no write would be answered in time.`;
    const when = t ? `${ms(t)} after` : "right after", share = percent(staleAt(shown(), t).p);
    const reads = dots().map(({ probes }) => probes);
    return `With quorum ${shown().quorum}, ${share} of reads at a random follower are stale ${when} the answer.`
      + (reads.length ? ` Each dot is measured from at least ${Math.min(...reads)} reads.` : "");
  },
  table: () => [["ms after", ...detail.quorums.map((each) => `Quorum ${each.quorum}`)], () => [
    ...detail.grid.map((t) => [String(t), ...detail.quorums.map((each) => cell(staleAt(each, t).p, percent))]),
    ...(picked().measured?.stale ?? []).map(({ read_ms, p, probes, expected }) =>
      [`${read_ms}, measured`, [`${percent(p)} of ${probes}`, p], [`expected ${percent(expected)}`, expected]])]],
});

const NINES_MAX = 4;
/** 1 for 90 % fresh, 2 for 99 %: a log scale, on which good and very good can be told apart. */
const nines = (stale) => (stale > 0 ? Math.min(NINES_MAX, -Math.log10(stale)) : NINES_MAX);
const priced = (all = detail.quorums) => all.filter((each) => each.p99_ms && isReached(each));
const price = (each) => each.p99_ms.value;
const benefit = (each) => nines(staleAt(each, detail.t).p);

const showChoice = chart("plane", {
  height: 260,
  axes: [{ label: "99 % of writes answered within, ms" },
    { label: "fresh reads, log scale", size: 54, splits: () => [0, 1, 2, 3, 4],
      values: () => ["0 %", "90 %", "99 %", "99.9 %", "100 %"] }],
  scales: { x: { time: false, range: fromZero }, y: { range: [0, NINES_MAX + 0.25] } },
  data: () => [priced().map(price), priced().map(() => 1)],
  draw(plot) {
    if (!detail) return;
    const { p99_ms, max_stale } = target(), floor = nines(max_stale / 100), [x, y] = at(plot, 0, floor);
    const right = Math.min(p99_ms, plot.scales.x.max);
    box(plot, [0, floor], [right, plot.scales.y.max], "tint");
    if (at(plot, right, 0)[0] - x > px(90)) label(plot, "your target", [x + px(8), y - px(11)], "soft");
    // The Pareto front: quorums that no other one beats on both axes.
    const beats = (a, b) => price(a) <= price(b) && benefit(a) >= benefit(b)
      && (price(a) < price(b) || benefit(a) > benefit(b));
    const front = priced().filter((each) => !priced().some((other) => beats(other, each)));
    line(plot, front.map((each) => [price(each), benefit(each)]), 1.5, "faint");
    // Reads of several followers, which take the newest answer: fresher at the same cost of a write.
    for (const each of priced([...wider.values()].flat())) circle(plot, price(each), benefit(each), 3, "faint", false);
    for (const each of priced()) {
      const isAdvised = each.quorum === detail.advice.quorum;
      circle(plot, price(each), benefit(each), 10, isAdvised ? "accent" : "soft", isAdvised);
      const name = String(each.quorum), ink = isAdvised ? "paper" : "ink";
      label(plot, name, at(plot, price(each), benefit(each)), ink, "center");
    }
  },
  cursor: () => [1, detail.n, picked().quorum],
  move: (step) => pick(picked().quorum + step),
  text() {
    if (!priced().length) return "Too few writes were recorded to tell the slowest 1 %.";
    const { p99_ms, max_stale } = target(), isFresh = (each) => staleAt(each, detail.t).p <= max_stale / 100;
    const inside = priced().filter((each) => price(each) <= p99_ms && isFresh(each));
    const names = inside.map((each) => each.quorum).join(" and ");
    const subject = ["No quorum lies", `Quorum ${names} lies`][inside.length] ?? `Quorums ${names} lie`;
    return `${subject} inside your target. Left is faster, up is fresher. `
      + "Small rings: reads that ask several followers.";
  },
  table: () => [["Quorum", "p99", `Stale after ${detail.t} ms`], () =>
    detail.quorums.map((each) => [
      String(each.quorum), cell(each.p99_ms?.value, ms), cell(staleAt(each, detail.t).p, percent)])],
});

function showDetail() {
  if (!detail || !quorums().length) return;
  $("choice").hidden = false;
  cursorAt = Math.min(cursorAt, detail.grid.length - 1);
  say($("advice"), detail.advice.why ?? detail.advice.message, detail.advice.quorum);
  for (const show of [showFading, showChoice]) show(detail, detailAt);
}

slo.onsubmit = (event) => event.preventDefault();
slo.onchange = () => { wider.clear(); askDetail(); };
$("pick-options").onchange = (event) => pick(Number(event.target.value));
$("adopt").onclick = async () => {
  const { status, json } = await call("PUT", "/config", JSON.stringify({ write_quorum: picked().quorum }));
  say($("adopt-answer"), status === 200 ? "" : json.message);
};
let last = null, shortage = "";
on("predict", (next) => {
  shortage = next.message ?? "";
  // While the newest writes are too few for a prediction, the last one stays for a minute, faded and with its age.
  if (shortage && Date.now() - predictedAt < 60_000) latest.predict = last;
  else [last, predictedAt] = [next, Date.now()];
  showQuorums();
  if (quorums().length && Date.now() - askedAt > 2900) askDetail();
});
on("pick", () => { showQuorums(); showDetail(); });
