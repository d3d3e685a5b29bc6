// Raft mode: what each member says of its vote, log and disk, and changes of the membership.
import { atLeader, call } from "../core/api.js";
import { latest, on } from "../core/bus.js";
import { $, say } from "../core/dom.js";
import { keepNodes, nodeName, roleOf } from "../core/nodes.js";
import { count, ms } from "../core/numbers.js";
import { views } from "../core/survey.js";

/** @type {(done: string, method: string, path: string, body?: object) => Promise<void>} */
async function change(done, method, path, body) {
  const { status, json } = await call(method, path, body);
  say($("member-answer"), status === 200 ? done : json.message);
}

/** @type {(row: HTMLTableRowElement, name: string) => void} */
function prepare(row, name) {
  const [lead, remove] = row.lastElementChild.children;
  lead.onclick = () => change(`${name} was asked to lead.`, "POST", atLeader("/cluster/leader"), { to: name });
  remove.onclick = () => {
    if (!confirm(`Remove ${name} from the cluster?`)) return;
    change(`${name} was removed.`, "DELETE", `/cluster/members/${encodeURIComponent(name)}`);
  };
}

/** @type {(row: HTMLTableRowElement, node: import("../core/nodes.js").ClusterNode) => void} */
function fill(row, node) {
  const [, role, vote, match, commit, applied, sync, actions] = row.children;
  const own = views.get(nodeName(node))?.status ?? {};
  const candidate = [...views.values()].find(({ status }) => status && status.storage_id === own.voted_for);
  say(role, roleOf(own) ?? (node.state === "down" ? "down" : roleOf(node)));
  say(vote, candidate?.status.node_id ?? "–");
  say(match, count(node.match_index), node.match_index);
  say(commit, count(own.commit_index), own.commit_index);
  say(applied, count(own.last_applied), own.last_applied);
  say(sync, ms(own.commit_p99_us == null ? null : own.commit_p99_us / 1000), own.commit_p99_us);
  actions.firstChild.disabled = node.role !== "follower" || node.state === "down";
}

for (const kind of ["status", "survey"]) {
  on(kind, () => latest.status.mode === "raft" && keepNodes("member-list", latest.status.nodes, fill, prepare));
}
$("add-member").onsubmit = (event) => {
  event.preventDefault();
  const url = event.target.url.value;
  change(`${url} was added.`, "POST", "/cluster/members", { url });
};
