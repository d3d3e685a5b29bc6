// One recorded write, replayed in slow motion with its real times: the stage shows where it is, the waterfall when.
// The marker moves the answer of the *same* write to another acknowledgement. All times are microseconds since it arrived.
// Both pictures are in the page, with a <template> for a row: a lane or an axis is 100 % wide, whatever its size.
import { $, clamp, count, emit, fillTable, keepRows, latest, ms, nearest, nodeClass, nodeMark, on, onArrows, say, set, svg }
  from "./page.js";

const HEAD = 46, ROW = 40, REPLAY_MS = 6000, REST_MS = 2500, RECENT_MAX = 200, FRAME_MS = 30;
const stage = $("stage"), waterfall = $("waterfall"), marker = $("marker"), figure = stage.closest("figure");
const [lanes, bars] = [stage, waterfall].map((picture) => picture.querySelector(".rows"));
const reduced = matchMedia("(prefers-reduced-motion: reduce)"), recent = [], shown = new Set();
/** The write, what follows from its times, where the numbers of the quorums are, and where the replay is. */
let flight = null, plan = null, places = [], now = 0, reason = "";

// ---- What the same write does with another quorum
/** When a quorum answers; Infinity if not in time. In raft mode an answer also waits for the commit. */
function answerAt(quorum) {
  const commit = flight.mode === "raft" ? flight.commit_us ?? Infinity : 0;
  const instant = Math.max(plan.acks[quorum - 1] ?? Infinity, commit);
  return instant <= flight.timeout_us ? instant : Infinity;
}
const copiesAt = (instant) => 1 + plan.acks.filter((ack) => ack <= instant).length;
const markedQuorum = () => Math.min(latest.pick ?? flight.quorum, flight.followers.length);

function sentence() {
  const own = flight.quorum, quorum = markedQuorum(), answer = answerAt(quorum), real = answerAt(own);
  const followers = `of ${flight.followers.length} followers`;
  const after = `after ${ms(answer / 1000)}, with at least ${copiesAt(answer)} copies`;
  const fact = `This write waited for ${own} ${followers}`;
  if (quorum === own && answer === Infinity) return `${fact} and got no answer in time: its outcome is unknown.`;
  if (quorum === own) return `${fact}: answered ${after}.`;
  const other = `Had this write waited for ${quorum} ${followers} instead of ${own}`;
  if (answer === Infinity) return `${other}, no answer would have come in time.`;
  if (real === Infinity) return `${other}, it would have been answered ${after}.`;
  const gap = `${ms(Math.abs(answer - real) / 1000)} ${answer > real ? "later" : "earlier"}`;
  return `${other}, the answer would have come ${answer === real ? "no later" : gap}: ${after} instead of ${copiesAt(real)}.`;
}

// ---- The plan of a replay
/** The way out and back are drawn equally long, since clocks are not synchronised; the band says what is certain. */
function journey(follower) {
  const { sent_us, visible_us, ack_us } = follower;
  if (ack_us === null) return { ...follower, ack_us: Infinity };
  const apply = clamp((visible_us?.[0] ?? sent_us) - sent_us, 0, ack_us - sent_us);
  const way = (ack_us - sent_us - apply) / 2;
  return { ...follower, arrived: sent_us + way, applied: sent_us + way + apply };
}
/** The largest of 1, 2, 5, 10, 20, … that a number reaches; below 1 that is 0.5, 0.2, 0.1, … */
function roundDown(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return power * [5, 2, 1].find((digit) => digit * power <= number);
}
function load(next, because = "") {
  const journeys = next.followers.map(journey), acks = journeys.map(({ ack_us }) => ack_us).sort((a, b) => a - b);
  const known = [next.answered_us, ...acks, ...journeys.map(({ sent_us }) => sent_us)].filter(Number.isFinite);
  const end = 1.06 * Math.max(1, ...known);
  const slower = Math.max(1, roundDown((REPLAY_MS * 1000) / end));
  const steps = journeys.flatMap(({ node_id, sent_us, applied, ack_us }) => [
    [sent_us, `the entry leaves for ${node_id}`],
    [applied, `${node_id} has applied it`],
    [ack_us, `${node_id} has acknowledged, ${acks.indexOf(ack_us) + 1} of ${acks.length}`],
  ]).filter(([instant]) => Number.isFinite(instant)).sort(([a], [b]) => a - b);
  steps.unshift([0, "the request arrives at the leader"]);
  [flight, reason, plan] = [next, because, { journeys, acks, end, slower, steps, lead: end * 0.07 }];
  now = isPlaying ? -plan.lead : Math.min(answerAt(markedQuorum()), end);
  shown.add(next.version);
  figure.hidden = false;
  layout();
}

// ---- What stands still during a replay: the rows, the time axis, the table, and the marker
const part = (share) => `${100 * clamp(share, 0, 1)}%`, at = (instant) => part((instant ?? 0) / plan.end);
function layout() {
  const { journeys, end } = plan, idOf = ({ node_id }) => node_id;
  for (const rows of [lanes, bars]) {
    const template = rows.parentElement.nextElementSibling, make = ({ node_id }) => {
      const row = set(template.content.querySelector("g").cloneNode(true), { class: nodeClass(node_id) });
      row.querySelector(".end").append(nodeMark(node_id));
      return row;
    };
    set(rows.parentElement, { height: HEAD + ROW * journeys.length });
    keepRows(rows, journeys, idOf, make, (row, each) =>
      set(row, { transform: `translate(0 ${HEAD + ROW * (journeys.indexOf(each) + 0.5)})` }));
  }
  const leader = latest.status?.nodes.find(({ role }) => role === "leader")?.node_id;
  set(stage.querySelector(".leader"), { class: `leader mark ${nodeClass(leader)}` });
  journeys.forEach(({ node_id, sent_us, arrived, applied, ack_us, visible_us }, i) => {
    const [, delay, out, apply, back, seen, never] = bars.children[i].children, [first, last] = visible_us ?? [];
    const span = (bar, start, stop) => set(bar, { x: at(start), width: stop ? at(stop - start) : 0 });
    say(lanes.children[i].querySelector("text"), node_id);
    span(delay, 0, sent_us);
    span(out, sent_us, arrived);
    span(apply, arrived, applied);
    span(back, applied, applied && ack_us);
    set(seen, { x1: at(first), x2: at(last) });
    set(never, { x: at(sent_us), class: applied === undefined ? "label bad" : "unseen" });
  });
  const step = roundDown(end / 2000), times = Array.from({ length: Math.ceil(end / 1000 / step) }, (_, i) => i * step);
  const tick = () => svg("text", { class: "label middle", y: "100%", dy: 16 });
  keepRows(waterfall.querySelector(".ticks"), times, String, tick, (text, time) =>
    say(set(text, { x: at(time * 1000) }), time ? String(Number(time.toPrecision(3))) : "0 ms"));
  const cell = (instant) => (Number.isFinite(instant) ? [ms(instant / 1000), instant] : "never");
  const row = ({ node_id, delay_us, sent_us, visible_us, ack_us }) => [node_id, cell(delay_us), cell(sent_us),
    visible_us ? [visible_us.map((each) => ms(each / 1000)).join(" – "), visible_us] : "never", cell(ack_us)];
  fillTable($("flight-table"), ["Follower", "Delay drawn", "Sent", "Readable", "Acknowledged"], () => journeys.map(row));
  placeMarker();
  draw();
}
function placeMarker() {
  const quorum = markedQuorum(), answer = answerAt(quorum), words = sentence(), wide = waterfall.clientWidth;
  // Numbers of acknowledgements that came together are spread so that each can be read. Their lines stay exact.
  places = plan.acks.map((_, i) => wide * Math.min(1, answerAt(i + 1) / plan.end));
  for (let i = 1; i < places.length; i++) places[i] = Math.max(places[i], places[i - 1] + 22);
  for (let i = places.length - 1, most = wide; i >= 0; i--, most = places[i + 1] - 22) {
    places[i] = Math.min(places[i], most);
  }
  const make = () => svg("g", {}, svg("line", { y1: 40, y2: "100%" }), svg("circle"), svg("text", { y: 20 }));
  const place = ({ children: [line, circle, number] }, each) => {
    set(line, { x1: at(answerAt(each)), x2: at(answerAt(each)) });
    set(circle, { cx: places[each - 1] });
    say(set(number, { x: places[each - 1] }), String(each));
  };
  keepRows(waterfall.querySelector(".quorums"), places.map((_, i) => i + 1), String, make, place);
  place(marker, quorum);
  const time = answer === Infinity ? "no answer" : ms(answer / 1000);
  say(set(waterfall.querySelector(".time"), { x: at(answer) }), time, answer);
  set(marker, { "aria-valuemax": places.length, "aria-valuenow": quorum, "aria-valuetext": words, "data-value": answer });
  say($("flight-sentence"), words, answer);
}
/** Stops the replay at the instant of the new answer, so that the stage shows who has the write by then. */
function moveMarker(quorum) {
  setPlaying(false);
  emit("pick", clamp(quorum, 1, flight.followers.length));
  now = Math.min(answerAt(markedQuorum()), plan.end);
  draw();
}
onArrows(waterfall, (step) => moveMarker(markedQuorum() + step));
waterfall.onpointerdown = waterfall.onpointermove = (event) => {
  if (!(event.buttons & 1)) return;
  if (event.type === "pointerdown") waterfall.setPointerCapture(event.pointerId);
  const x = event.clientX - waterfall.getBoundingClientRect().left;
  const quorum = places.indexOf(nearest(places, (place) => Math.abs(place - x))) + 1;
  if (quorum !== markedQuorum() || event.type === "pointerdown") moveMarker(quorum);
};

// ---- A frame
const progress = (start, stop) => clamp((now - start) / (stop - start || 1), 0, 1);
const show = (element, isVisible, attributes) =>
  set(element, isVisible ? { ...attributes, visibility: null } : { visibility: "hidden" });
function draw() {
  const answer = answerAt(markedQuorum());
  plan.journeys.forEach(({ sent_us, arrived, applied, ack_us, visible_us }, i) => {
    const [, , wait, comet, entry, ack, end] = lanes.children[i].children, isOut = now >= sent_us && now < arrived;
    const [first, last] = visible_us ?? [Infinity, Infinity];
    set(wait, { "stroke-dasharray": `${1 - progress(0, sent_us)} 2` });
    show(entry, isOut, { cx: part(progress(sent_us, arrived)) });
    // The comet covers where the entry may be, between the slowest and the fastest way that the times allow.
    show(comet, isOut, { x1: part(progress(sent_us, last)), x2: part(progress(sent_us, first)) });
    show(ack, now >= applied && now < ack_us, { cx: part(1 - progress(applied, ack_us)) });
    set(end.querySelector("path"), { class: `mark ${now < first ? "empty" : now < last ? "maybe" : ""}` });
  });
  const way = now < 0 ? progress(-plan.lead, 0) : 1 - progress(answer, answer + plan.lead), x = at(now);
  show(stage.querySelector(".message"), now < 0 || now >= answer, { cx: 30 * way - 92 });
  say(stage.querySelector(".tally"), now >= answer ? "answered" : `${copiesAt(now) - 1} of ${markedQuorum()}`);
  set(waterfall.querySelector(".playhead"), { x1: x, x2: x });
  set(waterfall.querySelector(".veil"), { x, width: part(1 - now / plan.end) });
  const [instant, what] = plan.steps.findLast(([each]) => each <= now) ?? [0, "the client asks"];
  say($("moment"), `${ms(instant / 1000)}: ${what}`);
  const sample = `${flight.sampled} writes shown${reason && `: ${reason}`}`;
  say($("clock"), `${count(plan.slower)} times slower. ${sample}.`, plan.slower);
}

// ---- Playing
let isPlaying = !reduced.matches, isSeen = false, frame = 0, frameAt = 0;
function tick(time) {
  frame = requestAnimationFrame(tick);
  if (time - frameAt < FRAME_MS) return;
  now += (Math.min(100, time - frameAt) * 1000) / plan.slower;
  frameAt = time;
  if (now > plan.end + (REST_MS * 1000) / plan.slower) load(recent.at(-1));
  else draw();
}
function setPlaying(wanted) {
  isPlaying = wanted;
  cancelAnimationFrame(frame);
  say($("play"), isPlaying ? "Pause" : "Play");
  set($("moment"), { "aria-live": isPlaying ? "off" : "polite" });
  frameAt = performance.now();
  if (isPlaying && isSeen && flight) frame = requestAnimationFrame(tick);
}
$("play").onclick = () => setPlaying(!isPlaying);
$("step").onclick = () => {
  setPlaying(false);
  now = plan.steps.find(([instant]) => instant > now)?.[0] ?? 0;
  draw();
};
$("replay").onclick = () => {
  now = reduced.matches ? 0 : -plan.lead;
  setPlaying(!reduced.matches);
  draw();
};
/** Unanswered writes come first, then those that a follower never acknowledged, then the slowest. */
$("interesting").onclick = () => {
  const isLost = (each) => each.followers.some(({ ack_us }) => ack_us === null);
  const rank = (each) => (each.answered_us === null ? 2 : isLost(each) ? 1 : 0);
  const order = (a, b) => rank(b) - rank(a) || b.answered_us - a.answered_us;
  const next = recent.filter(({ version }) => !shown.has(version)).sort(order)[0];
  const reasons = ["the slowest not shown yet", "a follower never acknowledged it", "it was not answered in time"];
  if (next) load(next, reasons[rank(next)]);
};
$("flight").onkeydown = (event) => {
  if (event.key !== " " || event.target.closest("button, summary")) return;
  event.preventDefault();
  $("play").click();
};

on("flight", (next) => {
  if (!next.followers.length) return;
  recent.push(next);
  if (recent.length > RECENT_MAX) recent.shift();
  if (!flight || next.version === latest.sent) load(next);
});
on("pick", () => flight && placeMarker());
new IntersectionObserver(([entry]) => { isSeen = entry.isIntersecting; setPlaying(isPlaying); }).observe(stage);
new ResizeObserver(() => flight && placeMarker()).observe(waterfall);
if (reduced.matches) $("play").hidden = true;
