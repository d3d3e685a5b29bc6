// Whether writes work, in words and colour; the main figures; and which cluster and node serve the page.
import { latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { leaderNode, nodeName } from "../core/nodes.js";
import { count } from "../core/numbers.js";
import { views } from "../core/survey.js";

/** Rates come each second, and only from a leader. */
const RATES_VALID_MS = 2500;
let ratesAt = 0;

/** @type {(writes: {state: string, headline: string, detail: string, advice: ?string}) => void} */
function showWrites({ state, headline, detail, advice }) {
  const [strong, span] = $("verdict").children;
  set($("headline"), { "data-state": state });
  say(strong, headline);
  say($("announcement"), headline); // the detail changes too often for a screen reader
  const [sentence] = detail.split(/(?<=\.) /);
  say(span, sentence);
  say($("explanation"), detail.slice(sentence.length));
  say($("remedy"), advice ?? "");
  // The name comes first, because a tab shows only the beginning.
  const title = [$("cluster-name").textContent, headline.replace(/\.$/, ""), "quorate"].filter(Boolean).join(" · ");
  if (document.title !== title) document.title = title;
}

/** @type {() => void} */
function showFacts() {
  const { status, contact } = latest;
  const isKnown = status && !contact.isLost;
  const hasRates = isKnown && status.role === "leader" && Date.now() - ratesAt < RATES_VALID_MS;
  const fact = (id, text, value) => set(say($(`fact-${id}`), text, value), { title: text });
  const leader = leaderNode();
  fact("leader", !isKnown ? "–" : leader ? nodeName(leader) : "none", leader?.node_id);
  fact("version", count(isKnown ? status.version : null), status?.version);
  fact("term", count(isKnown ? status.term : null), status?.term);
  for (const name of ["writes", "reads", "refused", "unknown"]) {
    const rate = hasRates ? latest.rates[`${name}_per_s`] : null;
    fact(name, count(rate), rate);
  }
}

/** @type {(nodes: import("../core/nodes.js").ClusterNode[]) => void} */
function offerNodes(nodes) {
  const running = nodes.filter((node) => node.state !== "down" && !views.get(nodeName(node))?.isUnreachable);
  const others = running.filter((node) => node.node_id !== latest.serving?.node_id && /^https?:/.test(node.client_url));
  keepRows($("other-nodes"), others, nodeName, (node) => el("a", { href: node.client_url }, nodeName(node)));
}

on("status", ({ writes, isCutOff }) => {
  const aside = isCutOff ? `${latest.serving.node_id}, which serves this page, is cut off. ` : "";
  // The server's advice is for a shell too, and the page has a button for that.
  const advice = writes.advice?.replace("DELETE /faults", "“Repair all” under Cluster") ?? "";
  showWrites({ ...writes, advice: aside + advice });
  showFacts();
});

$("more").onclick = () => set($("more"), { "aria-expanded": String($("more").ariaExpanded !== "true") });

on("rates", () => {
  ratesAt = Date.now();
  showFacts();
});

on("serving", ({ node_id, role, mode, cluster_name }) => {
  document.body.dataset.mode = mode; // the style sheet hides what belongs to the other mode
  for (const element of document.querySelectorAll("[data-raft]")) say(element, element.dataset[mode]);
  set(say($("cluster-name"), cluster_name ?? ""), { title: cluster_name });
  say($("serving-node"), node_id);
  say($("serving-role"), `${role === node_id ? "" : ` (${role})`} · ${mode} mode`);
});

on("contact", ({ isLost, silenceMs }) => {
  document.body.classList.toggle("lost", isLost);
  offerNodes(isLost ? (latest.status?.nodes ?? []) : []);
  if (!isLost) return;
  showWrites({
    state: "unknown",
    headline: `No contact with ${latest.serving?.node_id ?? "this node"}.`,
    detail: `It has been silent for ${count(silenceMs / 1000)} s, so this page cannot tell whether writes work. What is shown below is the last known state.`,
    advice: `The page reconnects by itself.${$("other-nodes").children.length ? " Or open another node:" : ""}`,
  });
  showFacts();
});
