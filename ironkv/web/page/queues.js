// Queues tab: the table of `ironkv queues`, with a chart of each backlog.

import { keysAddress } from "/console/address.js";
import { sentence } from "/console/dialog.js";
import { byId, fill, make, svg, update } from "/console/dom.js";
import { count, duration } from "/console/format.js";

const MINUTES = 30;
const HEIGHT = 10;
const KINDS = { stuck: "bad", busy: "warn" };

const hint = (title, text) => make("abbr", { title: text }, title);

// `history` has a value for each minute, or null for a gap. Each chart has its own scale, which begins at 0.
function chart({ history, state }) {
  const peak = Math.max(0, ...history);
  const start = MINUTES - history.length;
  const steps = history.map((value, index) => {
    if (value === null) return "";
    const point = `${start + index} ${(HEIGHT * (1 - value / (peak || 1))).toFixed(2)}`;
    return (history[index - 1] ?? null) === null ? `M${point}h0` : `L${point}`; // a lone value is drawn as a dot
  });
  const label = `At most ${count(peak)} waiting in the last ${MINUTES} minutes`;
  return make("span", { class: `backlog ${KINDS[state] ?? ""}`, title: label, role: "img", "aria-label": label },
    svg("svg", { viewBox: `0 0 ${MINUTES - 1} ${HEIGHT}`, preserveAspectRatio: "none" }, svg("path", { d: steps.join("") })));
}

function nameOf({ name, db, kind, state, remark }) {
  return [make("b", {}, name), make("small", {}, kind, db > 0 && ` in db${db}`),
    remark !== "" && make("span", { class: `pill ${KINDS[state] ?? ""}` }, sentence(remark))];
}

// The key of an empty queue does not exist.
const waitingOf = ({ db, key, waiting }) => (waiting === 0 ? "0"
  : make("a", { href: keysAddress({ db, key: atob(key) }), title: "Show the waiting jobs" }, count(waiting)));

const oldestOf = ({ oldest_s: seconds, oldest_is_minimum: isMinimum }) => (seconds === null ? "–" : `${isMinimum ? "≥ " : ""}${duration(seconds)}`);

function emptyText(queues) {
  if (!queues) return "This node has no current table of the queues. It gets one from the leader.";
  return queues.is_complete ? "No job queue was found. A new one appears within a minute." : "Searching the keys for queues …";
}

export function draw({ mine: { queues, shards } }) {
  const rows = queues?.rows ?? [];
  update(byId("queues-shown"), [
    shards && `only those of ${shards.shard}`,
    queues?.total > rows.length && `the ${count(rows.length)} most urgent of ${count(queues.total)}`,
    rows.length > 0 && !queues.is_complete && "the search for more is not finished",
    rows.length > 0 && "a dash stands for what the library does not say",
  ].filter(Boolean).join(" · "));
  fill(byId("queue-list"), [
    ["Queue", "queue"], ["Waiting", "number"], [`Last ${MINUTES} min`, "rest"], ["Oldest job", "number"], ["Running", "number"], ["Delayed", "number"],
    ["Failed", "number"], ["Workers", "number"], [hint("Idle", "Connections that are waiting for a job"), "number"],
  ], rows.map((queue) => [
    nameOf(queue), waitingOf(queue), chart(queue), oldestOf(queue), ...[queue.running, queue.delayed, queue.failed, queue.workers, queue.idle].map(count),
  ]), emptyText(queues));
}
