// The load switch: the leader writes reserved keys at a bounded rate, for a bounded time.
import { atLeader, call, get } from "../core/api.js";
import { latest, on } from "../core/bus.js";
import { $, say, set } from "../core/dom.js";
import { count, duration } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { notify } from "./notice.js";

/** Counts the reader's changes: a poll that began before one is out of date. */
let changes = 0;
const onDisk = $("extras").disk;

/** @type {(load: {running?: boolean, durability?: string, writes_per_s?: number, ends_in_ms?: ?number}) => void} */
function show({ running = false, durability, writes_per_s, ends_in_ms }) {
  set($("load"), { "aria-checked": String(running) });
  const left = ends_in_ms == null ? "" : `, ${duration(ends_in_ms)} left`;
  say($("load-state"), running ? `${durability === "disk" ? "on disk" : `${count(writes_per_s)}/s`}${left}` : "off");
  say($("start-load"), running ? "Recording…" : "Start the load").disabled = running;
}

/** @type {() => boolean} */
const isRunning = () => $("load").ariaChecked === "true";

/** @type {(running: boolean) => Promise<void>} */
async function change(running) {
  const durability = running && onDisk.checked ? "disk" : undefined;
  const { status, json } = await call("PUT", atLeader("/api/load"), { running, durability });
  changes++;
  if (status === 200) show(json);
  else notify(`The load was not ${running ? (isRunning() ? "changed" : "started") : "stopped"}: ${json.message}`);
}

const refresh = poll(
  async () => {
    const before = changes;
    const hasLeader = latest.status?.role === "leader" && !latest.contact.isLost;
    const { json } = hasLeader ? await get(atLeader("/api/load"), 1500) : { json: {} };
    if (before === changes) show(json);
  },
  () => 1000,
);

let leader = null;
on("status", (status) => {
  if (status.leader !== leader) refresh();
  leader = status.leader;
});
$("load").onclick = () => change(!isRunning());
onDisk.onchange = () => isRunning() && change(true);
$("start-load").onclick = () => change(true);
