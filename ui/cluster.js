// The state of the cluster: verdict, facts, nodes and what happened; the links to the followers; the newest versions.
import { $, count, el, fillTable, keepNodes, keepRows, latest, median, ms, nodeClass, nodeName, on, percent, say, set, svg }
  from "./page.js";

// ---- Verdict, facts, nodes
on("status", (status) => {
  document.body.dataset.mode = status.mode; // the style sheet hides what belongs to the other mode
  // The first words are a headline: "Healthy.", "Degraded:", "Writes are refused:".
  const [, headline, rest] = /^([^.:]{1,30}[.:])(.*)$/s.exec(status.verdict) ?? [null, "", status.verdict];
  const verdict = $("verdict");
  if (verdict.textContent !== status.verdict || verdict.firstElementChild?.textContent !== headline) {
    verdict.replaceChildren(el("strong", {}, headline), rest);
  }
  keepNodes("nodes-table", status.nodes, fillNode);
  showFacts();
});
on("rates", showFacts);

function showFacts() {
  const { status, rates = {} } = latest, leader = status?.nodes.find(({ role }) => role === "leader");
  if (!status) return;
  const fact = (id, text, value) => set(say($(`fact-${id}`), text, value), { title: text });
  fact("leader", leader ? nodeName(leader) : "none", leader?.node_id);
  fact("version", count(status.version), status.version);
  fact("term", String(status.term ?? status.epoch), status.term ?? status.epoch);
  for (const name of ["writes", "reads", "refused", "unknown"]) {
    fact(name, count(rates[`${name}_per_s`]), rates[`${name}_per_s`]);
  }
}

on("predict", ({ quorums, write_quorum }) => { // of the quorum that the cluster runs with
  const running = quorums.find(({ quorum }) => quorum === write_quorum), stale = running?.stale[0];
  $("stale-now").hidden = !stale;
  if (!stale) return;
  const later = running.fresh_99_ms ? `; ${ms(running.fresh_99_ms)} later, 1\u00a0% do` : "";
  const band = [Math.min(stale.low, stale.clock_low), Math.max(stale.high, stale.clock_high)].map(percent).join(" to ");
  const missing = `${percent(stale.p)} of reads at a random follower miss the write (${band})`;
  say($("stale-now"), `Right after an answer, ${missing}${later}.`, stale.p);
});

function fillNode(row, node) {
  const [name, state, version, lag, contact, restart] = row.children, leads = node.role === "leader";
  const held = node.acked_version ?? node.match_index, silence = node.last_contact_ms, advice = node.restart;
  set(row, { class: node.state });
  say(name.lastChild, ["follower", node.node_id].includes(node.role) ? "" : ` ${node.role}`);
  set(say(state, node.state.replace("_", " "), node.state), { title: node.problem });
  say(version, count(held), held);
  say(lag, leads ? "–" : count(node.lag), node.lag);
  const heard = silence === null ? "never" : silence < 1000 ? "now" : `${count(silence / 1000)} s ago`;
  say(contact, leads ? "–" : heard, silence);
  say(restart, !advice ? "–" : advice.safe ? "Yes" : `No: ${advice.why}`, advice?.safe);
}

on("event", ({ unix_ms, message }) => {
  const time = el("time", {}, new Date(unix_ms).toLocaleTimeString("en-GB"));
  $("events").prepend(el("p", {}, time, message));
  $("events").children[3]?.remove();
});

// ---- Links: delays, round trips and batches from the recorded writes, lag from the status of each second
const SECONDS = 300, WIDTH = 200, HEIGHT = 24, WRITES_MAX = 100;
const lags = new Map(), writes = new Map();
const listOf = (map, name) => map.get(name) ?? map.set(name, []).get(name);
on("flight", ({ version, followers }) => followers.forEach(({ node_id, delay_us, sent_us, ack_us, batch }) => {
  if (ack_us === null) return;
  const list = listOf(writes, node_id);
  list.push({ version, batch, drawn: delay_us / 1000, real: sent_us / 1000, trip: (ack_us - sent_us) / 1000 });
  if (list.length > WRITES_MAX) list.shift();
}));

on("status", (status) => {
  const now = Math.round(Date.now() / 1000), followers = status.nodes.filter((node) => node.role !== "leader");
  for (const node of followers) {
    const history = listOf(lags, nodeName(node));
    if (history.at(-1)?.second !== now) history.push({ second: now, lag: node.lag });
    while (history[0].second <= now - SECONDS) history.shift();
  }
  const highest = (node) => Math.max(...listOf(lags, nodeName(node)).map(({ lag }) => lag));
  const scale = Math.max(10, ...followers.map(highest));
  keepNodes("links", followers, (row, node) => {
    const [, drawn, real, trip, batch, queue, , most] = row.children, own = listOf(writes, node.node_id);
    for (const [cell, name] of [[drawn, "drawn"], [real, "real"], [trip, "trip"]]) {
      const value = median(own.map((write) => write[name]));
      say(cell, ms(value), value);
    }
    // Every write goes to every follower, and messages are numbered: so two writes tell what was sent between them.
    const messages = own.at(-1)?.batch - own[0]?.batch, size = (own.at(-1)?.version - own[0]?.version) / messages;
    say(batch, messages > 0 ? size.toFixed(1) : "–", messages > 0 ? size : null);
    say(queue, count(node.lag), node.lag);
    say(most, count(highest(node)), highest(node));
    const history = listOf(lags, nodeName(node)), path = history.map(({ second, lag }, i) => {
      // Seconds without a status are a gap in the line, not a guess.
      const isNext = i && second - history[i - 1].second < 3, x = WIDTH * (1 - (now - second) / SECONDS);
      return `${isNext ? "L" : "M"}${x.toFixed(1)} ${(HEIGHT - 1 - (lag / scale) * (HEIGHT - 2)).toFixed(1)}`;
    });
    set(row.querySelector(".spark path"), { d: path.join("") });
  });
  const last = followers.toSorted((a, b) => b.lag - a.lag)[0], versions = last?.lag === 1 ? "version" : "versions";
  say($("links-sentence"), last?.lag ? `${nodeName(last)} is the furthest behind, by ${count(last.lag)} ${versions}. `
    + `The lines share one scale, from 0 to ${count(scale)} versions.` : "All followers have every version.");
  showLog(status, followers);
});

// ---- Log strip: a node holds every version up to one, so a bar for each node is exact
const SHOWN = 64;
function showLog(status, followers) {
  const last = status.last_index ?? status.version, first = Math.max(0, last - SHOWN);
  const held = (node) => node.match_index ?? node.acked_version ?? 0;
  const stable = status.commit_index ?? followers.map(held).sort((a, b) => b - a)[status.write_quorum - 1] ?? 0;
  const cells = (version) => Math.min(SHOWN, Math.max(0, version - first));
  const at = (version) => `${(cells(version) / SHOWN) * 100}%`;
  keepNodes("log", status.nodes, (row, node) => {
    const [, holds, line] = row.cells[1].firstChild.children, own = held(node);
    set(holds, { x2: at(own), pathLength: cells(own), class: `cells ${nodeClass(nodeName(node))}`, "data-value": own });
    set(line, { x1: at(stable), x2: at(stable) });
  });
  // Above the nodes, each epoch or term has a colour of its own.
  const begun = (latest.log?.entries ?? []).filter(({ term }, i, all) => term !== all[i - 1]?.term);
  const make = () => svg("svg", {}, svg("rect", { width: "100%" }), svg("text", { x: 6, y: 9, class: "label" }));
  keepRows($("terms"), begun, ({ term }) => term, make, (area, { term, index }) => {
    const end = begun.find((next) => next.index > index)?.index ?? last + 1;
    set(area, { x: at(index - 1), width: at(end - index + first) });
    say(area.lastChild, `${status.mode === "raft" ? "term" : "epoch"} ${term}`, term);
  });
  const safe = status.mode === "raft" ? "committed" : `held by ${status.write_quorum} followers`;
  say($("log-sentence"), `The last ${SHOWN} versions, up to ${count(last)}. What is left of the line is ${safe}.`
    + (begun.length > 1 ? ` A new leader began at ${count(begun.at(-1).index)}.` : ""));
}
on("log", ({ entries }) => fillTable($("log-table"), ["Index", "Operation", "Key", "Version", "State"], () =>
  entries.toReversed().map(({ index, op, key, version, committed }) =>
    [[count(index), index], op, key, [count(version), version], committed ? "held by the quorum" : "stored"])));
