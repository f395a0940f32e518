// Archives of the cluster, each as a node with a problem reports it, or else the one with the largest lag.

import { byId, make, update } from "/console/dom.js";
import { count, duration, moment } from "/console/format.js";

function described({ uploaded, lag_s: lag, gap_s: gap, loss_s: loss, problem }) {
  if (problem) return `not archived: ${problem}`;
  if (!uploaded) return "waits for its first snapshot";
  const behind = lag ? `${lag < 1 ? "under 1 s" : duration(lag)} behind` : "has every write";
  const events = [gap && `; last gap at ${moment(gap)}`, loss && `; objects were deleted before ${moment(loss)}`];
  return `${behind}, up to entry ${count(uploaded)}${events.filter(Boolean).join("")}`;
}

export function drawArchives(nodes) {
  const reports = nodes.flatMap((node) => node.told?.archives ?? [])
    .sort((a, b) => Boolean(a.problem) - Boolean(b.problem) || a.lag_s - b.lag_s);
  const worst = new Map(reports.map((each) => [each.name, each]));
  const box = byId("archives");
  box.hidden = !worst.size;
  update(box,
    make("h2", {}, worst.size > 1 ? "Archives" : "Archive"),
    ...[...worst.keys()].sort().map((name) => make("p", {}, `${name}: ${described(worst.get(name))}`)));
}
