// Commands tab: load, run time by command, and slow commands.

import { shown } from "/console/bytes.js";
import { drawCharts } from "/console/charts.js";
import { bar, byId, fill, make, update } from "/console/dom.js";
import { count, micro, moment, percent, percentile } from "/console/format.js";

const FEW = 10;
const SLOW_SHOWN = 20;
let showAll = false;

// Return [name, sums] for all nodes, the most time first.
function summed(nodes) {
  const all = new Map();
  for (const { told } of nodes) {
    for (const [name, each] of Object.entries(told?.calls ?? {})) {
      const sum = all.get(name) ?? { calls: 0, seconds: 0, failed: 0, rejected: 0, shared: 0, histograms: [] };
      for (const field of ["calls", "seconds", "failed", "rejected", "shared"]) sum[field] += each[field] ?? 0;
      sum.histograms.push(each.buckets);
      all.set(name, sum);
    }
  }
  return [...all].sort(([, a], [, b]) => b.seconds - a.seconds);
}

// Return one cumulative histogram for the calls of all nodes, which the mean covers, too. Each has only the bounds that it needs.
function merged(histograms) {
  const bounds = [...new Set(histograms.flat().map(([bound]) => bound))].sort((a, b) => a - b);
  const callsUpTo = (limit, buckets) => buckets.findLast(([bound]) => bound <= limit)?.[1] ?? 0;
  return bounds.map((limit) => [limit, histograms.reduce((sum, buckets) => sum + callsUpTo(limit, buckets), 0)]);
}

// Light commands of a batch are not timed one by one: each gets an equal share of the time of the batch.
const timedInBatches = ({ calls, shared }) => percent(Math.min(shared / (calls || 1), 1));
const problems = (number) => make("span", { class: number ? "reason" : "soft" }, count(number));

function drawCalls(state) {
  const all = summed(state.nodes);
  const total = all.reduce((sum, [, each]) => sum + each.seconds, 0) || 1;
  const hint = (title, text) => make("abbr", { title: text }, title);
  fill(byId("calls"), [
    ["Command", "code"], ["Calls", "number"], ["Total time", "number"], ["Mean", "number"], [hint("p50", "Upper bound of the median"), "number"],
    [hint("p99", "Upper bound of the 99th percentile"), "number"], ["Failed", "number"], ["Rejected", "number"],
    [hint("Batched", "Fast calls that were timed together with others, so that their time is an average"), "number"], ["Share of time", "rest"],
  ], all.slice(0, showAll ? Infinity : FEW).map(([name, each]) => [
    name.replace("|", " ").toUpperCase(), count(each.calls), micro(1e6 * each.seconds), micro((1e6 * each.seconds) / (each.calls || 1)),
    ...[50, 99].map((rank) => percentile(merged(each.histograms), rank)),
    problems(each.failed), problems(each.rejected), timedInBatches(each), [bar(each.seconds / total, "long"), percent(each.seconds / total)],
  ]), "No commands yet");
  const more = byId("all-calls");
  more.hidden = all.length <= FEW;
  update(more, showAll ? `Show the top ${FEW}` : `Show all ${all.length} commands`);
  more.onclick = () => {
    showAll = !showAll;
    drawCalls(state);
  };
}

// Show the name from CLIENT SETNAME before the address.
const clientOf = ({ client, client_name: name }) => (name ? [shown(atob(name), { limit: 40 }), " ", make("span", { class: "soft" }, client)] : client);

function drawSlow({ nodes }) {
  const rows = nodes.flatMap((node) => (node.told?.slow ?? []).map((each) => ({ ...each, node: node.id })))
    .sort((a, b) => b.at - a.at).slice(0, SLOW_SHOWN)
    .map((each) => [moment(each.at), micro(each.us), each.node, clientOf(each), shown(each.args.map((word) => atob(word)).join(" "))]);
  fill(byId("slow"), [["Time"], ["Duration", "number"], ["Node"], ["Client"], ["Command", "code rest wrap"]], rows,
    "No command took longer than slowlog-log-slower-than");
}

export function draw(state) {
  drawCharts(state, "load", "hits");
  drawCalls(state);
  drawSlow(state);
}
