// Queues tab: the table of `ironkv queues` with a chart of each backlog, or the jobs of one queue.

import { jobsAddress, jobsView } from "/console/address.js";
import { byId, make, svg, update } from "/console/dom.js";
import { count, duration, short } from "/console/format.js";
import { JobsPane, KINDS, stateOf } from "/console/queue_jobs.js";

const HEIGHT = 10;
const OLD_S = 30;
const DRAWN_MAX = 500;
// The rows as they are drawn, by their ids. If they were sorted each second, a link could change between the look and
// the click. So a row keeps its place, even if its queue is gone, until the user asks for a new order or comes back.
let drawn = new Map();
let pane = null;

const idOf = (queue) => JSON.stringify(queue.place);

// `history` has a value for each minute, or null for a gap. It fills the width, however short it is, and its scale
// begins at 0.
function chart({ history, state }) {
  const peak = Math.max(0, ...history);
  const level = (value) => (HEIGHT * (1 - value / (peak || 1))).toFixed(2);
  const steps = (step) => history.map((value, index) => (value === null ? "" : step(level(value), index))).join("");
  const line = steps((y, index) => ((history[index - 1] ?? null) === null ? `M${index} ${y}h1` : `V${y}h1`));
  const area = steps((y, index) => `M${index} ${HEIGHT}V${y}h1V${HEIGHT}z`);
  const label = `At most ${count(peak)} waiting in the last ${history.length} min`;
  return make("span", { class: `backlog ${KINDS[state] ?? ""}`, title: label, role: "img", "aria-label": label },
    svg("svg", { viewBox: `0 0 ${history.length} ${HEIGHT}`, preserveAspectRatio: "none" }, svg("path", { class: "area", d: area }), svg("path", { class: "line", d: line })),
    make("small", {}, `max ${short(peak)}`), make("small", {}, `last ${history.length} min`));
}

const link = (queue, stage, text) => make("a", { href: jobsAddress(queue, stage), title: `Show the ${stage} jobs` }, text);

// A stream's backlog may be too long to be counted, but its entries can still be listed.
const figure = (stage) => (queue) => (typeof queue[stage] === "number" || (queue[stage] === null && stage === "waiting") ? link(queue, stage, count(queue[stage])) : count(queue[stage]));

const oldestOf = (queue) => (queue.oldest_s === null ? "–" : link(queue, "waiting", `${queue.oldest_is_minimum ? "≥ " : ""}${duration(queue.oldest_s)}`));

// [title, class, function that returns the content, explanation]
const COLUMNS = [
  ["Queue", "queue", (queue) => link(queue, "waiting", make("b", {}, queue.name))],
  ["Waiting", "number", figure("waiting")],
  ["Backlog", "history", chart, "The waiting jobs of up to 30 minutes, from 0 to their peak"],
  ["Oldest job", "number", oldestOf],
  ["Running", "number", figure("running")],
  ["Delayed", "number", figure("delayed")],
  ["Failed", "number", figure("failed")],
  ["Workers", "number", (queue) => count(queue.workers)],
  ["Idle", "number", (queue) => count(queue.idle), "Connections that are waiting for a job"],
  ["State", "state", stateOf],
];

function emptyText(queues) {
  if (!queues) return "This node has no current table of the queues. It gets one from the leader.";
  return queues.is_complete ? "No job queue was found. A new one appears within a minute." : "Searching the keys for queues …";
}

// Return the row of a queue that the node no longer lists. Its last figures would mislead.
const withoutFigures = ({ name, kind, db, place }) => ({
  name, kind, db, place, isGone: true, state: "ok", remark: "no longer listed", advice: "", history: [null], oldest_s: null,
});

function drawTable(queues) {
  const rows = queues?.rows ?? [];
  const current = new Map(rows.map((queue) => [idOf(queue), queue]));
  const keepsOrder = queues && !document.hidden && drawn.size < DRAWN_MAX; // queues may come and go all day
  drawn = new Map([...(keepsOrder ? drawn : [])].map(([id, queue]) => [id, withoutFigures(queue)]));
  for (const [id, queue] of current) drawn.set(id, queue);
  byId("sort-queues").disabled = [...drawn.keys()].join() === [...current.keys()].join();
  byId("queues-dash").hidden = !drawn.size;
  const head = COLUMNS.map(([title, kind, , hint]) => make("th", { class: kind }, hint ? make("abbr", { title: hint }, title) : title));
  const body = [...drawn.values()].map((queue) => make("tr", { class: queue.isGone ? "gone" : "" },
    COLUMNS.map(([title, kind, contentOf]) => make("td", { class: kind, "data-title": title }, contentOf(queue)))));
  update(byId("queue-list"), body.length > 0 && make("thead", {}, make("tr", {}, head)),
    make("tbody", {}, body.length ? body : make("tr", {}, make("td", { class: "empty" }, emptyText(queues)))));
}

// Return a note if the figures are not current. Only a leader samples the queues.
function ageOf({ mine: { queues, time }, leader }) {
  const age = queues ? time - queues.sampled_ms / 1000 : 0;
  return queues && (!leader || age > OLD_S) ? make("span", { class: "pill warn" }, `${leader ? "T" : "No leader: t"}he figures are ${duration(age)} old`) : null;
}

export function enter({ mayChange }) {
  const view = jobsView();
  drawn = new Map();
  pane?.close();
  pane = view && new JobsPane(view, mayChange, pane);
  byId("queue-table").hidden = Boolean(pane);
  byId("queue-jobs").hidden = !pane;
}

export function draw(state) {
  const { queues, shards } = state.mine;
  if (pane) return pane.follow(queues, ageOf(state));
  const rows = queues?.rows ?? [];
  update(byId("queues-shown"), [
    shards && `only those of ${shards.shard}`,
    queues?.total > rows.length && `the ${count(rows.length)} most urgent of ${count(queues.total)}`,
    rows.length > 0 && !queues.is_complete && "the search for more is not finished",
  ].filter(Boolean).join(" · "));
  update(byId("queues-age"), ageOf(state));
  byId("sort-queues").onclick = () => {
    drawn = new Map();
    drawTable(queues);
  };
  return drawTable(queues);
}
