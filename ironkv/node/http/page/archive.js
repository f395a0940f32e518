// Archives that `ironkv archive` writes, each as the node with the largest lag reports it.

import { byId, make, update } from "/console/dom.js";
import { count, duration, moment } from "/console/format.js";

function described({ uploaded, lag_s: lag, gap_s: gap }) {
  if (!uploaded) return "waits for its first snapshot";
  const behind = lag ? `${lag < 1 ? "under 1 s" : duration(lag)} behind` : "has every write";
  return `${behind}, up to entry ${count(uploaded)}${gap ? `; last gap at ${moment(gap)}` : ""}`;
}

export function drawArchives(nodes) {
  const reports = nodes.flatMap((node) => node.told?.archives ?? []).sort((a, b) => a.lag_s - b.lag_s);
  const worst = new Map(reports.map((each) => [each.name, each]));
  const box = byId("archives");
  box.hidden = !worst.size;
  update(box,
    make("h2", {}, worst.size > 1 ? "Archives" : "Archive"),
    ...[...worst.keys()].sort().map((name) => make("p", {}, `${name}: ${described(worst.get(name))}`)));
}
