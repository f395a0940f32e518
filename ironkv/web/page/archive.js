// Archives of the cluster, each as a node with a problem reports it, or else the one with the largest lag.

import { byId, make, update } from "/console/dom.js";
import { count, duration, moment } from "/console/format.js";

function described({ uploaded, lag_s: lag, gap_s: gap, loss_s: loss, problem, maintenance }) {
  if (problem) return `uploads are failing: ${problem}`;
  if (maintenance) return maintenance;
  if (!uploaded) return "waiting for the first snapshot";
  const behind = lag ? `${lag < 1 ? "under 1 s" : duration(lag)} behind` : "up to date";
  const events = [gap && `; a period before ${moment(gap)} cannot be restored`, loss && `; objects were deleted before ${moment(loss)}`];
  return `${behind}, uploaded through log entry ${count(uploaded)}${events.filter(Boolean).join("")}`;
}

export function drawArchives(nodes) {
  const reports = nodes.flatMap((node) => node.told?.archives ?? [])
    .sort((a, b) => Boolean(a.problem) - Boolean(b.problem) || Boolean(a.maintenance) - Boolean(b.maintenance) || a.lag_s - b.lag_s);
  const worst = new Map(reports.map((each) => [each.name, each]));
  const box = byId("archives");
  box.hidden = !worst.size;
  update(box,
    make("h2", {}, worst.size > 1 ? "Archives" : "Archive"),
    ...[...worst.keys()].sort().map((name) => make("p", {}, `${name}: ${described(worst.get(name))}`)));
}
