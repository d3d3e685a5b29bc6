// Draws a recorded write: the stage shows where it is, the waterfall when. Both are in the page, each with a <template>
// for a row; a lane or an axis is 100 % wide, whatever its size.
import { $, fillTable, keepRows, say, set, svg } from "../core/dom.js";
import { leaderNode, nodeMark, paint } from "../core/nodes.js";
import { clamp, ms } from "../core/numbers.js";
import { describe, responseAt, roundDown, tallyAt } from "./plan.js";

/** @typedef {import("./plan.js").Plan} Plan */

const HEAD = 46;
const ROW = 40;
const NUMBER_WIDTH = 22;
const [stage, waterfall, marker] = ["stage", "waterfall", "marker"].map($);
const [lanes, bars] = [stage, waterfall].map((picture) => picture.querySelector(".rows"));

/** @type {(share: number) => string} */
const part = (share) => `${100 * clamp(share || 0, 0, 1)}%`;

/**
 * What stands still during a replay: the rows, the time axis and the table.
 * @type {(plan: Plan) => void}
 */
export function layOut({ journeys, syncs, end }) {
  const at = (instant) => part(instant / end);
  for (const rows of [lanes, bars]) {
    const template = rows.parentElement.nextElementSibling;
    const make = ({ node_id }) => {
      const row = paint(template.content.querySelector("g").cloneNode(true), node_id);
      row.querySelector(".end").append(nodeMark(node_id));
      return row;
    };
    const move = (row, each) => set(row, { transform: `translate(0 ${HEAD + ROW * (journeys.indexOf(each) + 0.5)})` });
    set(rows.parentElement, { height: HEAD + ROW * journeys.length });
    keepRows(rows, journeys, ({ node_id }) => node_id, make, move);
  }
  for (const [i, { node_id, sent_us, arrived, applied, ack_us, synced_us, visible_us }] of journeys.entries()) {
    const [, delay, out, apply, back, fsync, seen, never] = bars.children[i].children;
    const [first, last] = visible_us ?? [];
    const span = (bar, start, stop) => set(bar, { x: at(start), width: stop ? at(stop - start) : 0 });
    say(lanes.children[i].querySelector("text"), node_id);
    span(delay, 0, sent_us);
    span(out, sent_us, arrived);
    span(apply, arrived, applied);
    span(back, applied, applied && ack_us);
    span(fsync, ack_us, synced_us > ack_us && synced_us);
    set(seen, { x1: at(first), x2: at(last) });
    set(never, { x: at(sent_us), class: applied === undefined ? "label bad" : "unseen" });
  }
  const step = roundDown(end / 2000);
  const times = Array.from({ length: Math.ceil(end / 1000 / step) }, (_, i) => i * step);
  const tick = () => svg("text", { class: "label middle", y: "100%", dy: 16 });
  keepRows(waterfall.querySelector(".ticks"), times, String, tick, (text, time) =>
    say(set(text, { x: at(time * 1000) }), time ? String(Number(time.toPrecision(3))) : "0 ms"),
  );
  const cell = (instant) => (Number.isFinite(instant) ? [ms(instant / 1000), instant] : "never");
  const row = ({ node_id, delay_us, sent_us, visible_us, ack_us, synced_us }) => [
    node_id,
    cell(delay_us),
    cell(sent_us),
    visible_us ? [visible_us.map((each) => ms(each / 1000)).join(" – "), visible_us] : "never",
    cell(ack_us),
    ...(syncs.length ? [cell(synced_us)] : []),
  ];
  const heads = ["Follower", "Injected delay", "Sent", "Readable", "Acknowledged"];
  fillTable($("flight-table"), syncs.length ? [...heads, "On disk"] : heads, () => journeys.map(row));
  $("fsync-legend").hidden = !syncs.length;
}

/**
 * The pixel of each quorum's number. Numbers that came together are spread so that each can be read; their lines stay exact.
 * @type {(plan: Plan) => number[]}
 */
export function numberPositions(plan) {
  const width = waterfall.clientWidth;
  const xs = plan.acks.map((_, i) => width * Math.min(1, responseAt(plan, i + 1) / plan.end));
  for (let i = 1; i < xs.length; i++) xs[i] = Math.max(xs[i], xs[i - 1] + NUMBER_WIDTH);
  for (let i = xs.length - 1; i >= 0; i--)
    xs[i] = Math.min(xs[i], i + 1 < xs.length ? xs[i + 1] - NUMBER_WIDTH : width);
  return xs;
}

/** @type {(plan: Plan, quorum: number) => void} */
export function drawMarker(plan, quorum) {
  const xs = numberPositions(plan);
  const at = (each) => part(responseAt(plan, each) / plan.end);
  const make = () => svg("g", {}, svg("line", { y1: 40, y2: "100%" }), svg("circle"), svg("text", { y: 20 }));
  const move = ({ children: [line, circle, number] }, each) => {
    set(line, { x1: at(each), x2: at(each) });
    set(circle, { cx: xs[each - 1] });
    say(set(number, { x: xs[each - 1] }), String(each));
  };
  const quorums = xs.map((_, i) => i + 1);
  keepRows(waterfall.querySelector(".quorums"), quorums, String, make, move);
  move(marker, quorum);
  const [response, words] = [responseAt(plan, quorum), describe(plan, quorum)];
  const time = response === Infinity ? "timeout" : ms(response / 1000);
  say(set(waterfall.querySelector(".time"), { x: at(quorum) }), time, response);
  set(marker, { "aria-valuemax": xs.length, "aria-valuenow": quorum, "aria-valuetext": words, "data-value": response });
  say($("flight-sentence"), words, response);
}

/** @type {(plan: Plan, quorum: number, now: number) => void} */
export function drawFrame(plan, quorum, now) {
  const response = responseAt(plan, quorum);
  const progress = (start, stop) => clamp((now - start) / (stop - start || 1), 0, 1);
  const show = (element, isVisible, attributes) =>
    set(element, isVisible ? { ...attributes, visibility: null } : { visibility: "hidden" });
  for (const [i, { sent_us, arrived, applied, ack_us, visible_us }] of plan.journeys.entries()) {
    const [, , wait, comet, entry, ack, end] = lanes.children[i].children;
    const [first, last] = visible_us ?? [Infinity, Infinity];
    const isOut = now >= sent_us && now < arrived;
    set(wait, { "stroke-dasharray": `${1 - progress(0, sent_us)} 2` });
    show(entry, isOut, { cx: part(progress(sent_us, arrived)) });
    // The comet covers where the entry may be, between the slowest and the fastest trip that the times allow.
    show(comet, isOut, { x1: part(progress(sent_us, last)), x2: part(progress(sent_us, first)) });
    show(ack, now >= applied && now < ack_us, { cx: part(1 - progress(applied, ack_us)) });
    set(end.querySelector("path"), { class: `mark ${now < first ? "empty" : now < last ? "maybe" : ""}` });
  }
  if (leaderNode()) paint(stage.querySelector(".leader"), leaderNode().url).classList.add("mark");
  const toLeader = now < 0 ? progress(-plan.lead, 0) : 1 - progress(response, response + plan.lead);
  const x = part(now / plan.end);
  show(stage.querySelector(".message"), now < 0 || now >= response, { cx: 30 * toLeader - 92 });
  say(stage.querySelector(".tally"), now >= response ? "responded" : `${tallyAt(plan, now)} of ${quorum}`);
  set(waterfall.querySelector(".playhead"), { x1: x, x2: x });
  set(waterfall.querySelector(".veil"), { x, width: part(1 - now / plan.end) });
  const [instant, what] = plan.steps.findLast(([each]) => each <= now) ?? [0, "the client sends the request"];
  say($("moment"), `${ms(instant / 1000)}: ${what}`);
}
