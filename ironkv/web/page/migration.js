// Progress of a migration from Redis, as the leader knows it.

import { byId, make, update } from "/console/dom.js";
import { count, counted, duration, size } from "/console/format.js";

function described({ phase, error, link, trouble, keys, total_keys: total, bytes, keys_per_second: rate, left_s: left, lag_s: lag,
  source_lost: lost, without_source_s: without }) {
  if (phase === "stopped") return `stopped: ${error}`;
  if (lost) return `no connection to the source for ${duration(without)}, so reads are refused${trouble ? `: ${trouble}` : ""}`;
  if (link === undefined) return "the leader does not answer";
  if (trouble) return `no connection to the source: ${trouble}`;
  if (phase === "following") return `${counted(keys, "key")} transferred, ${lag < 1 ? "under 1 s" : duration(lag)} behind the source. Writes go to the source until you run ironkv migrate --finish`;
  const parts = [`${count(keys)}${total ? ` of ${count(total)}` : ""} keys`, size(bytes), `${count(rate)} keys/s`];
  return [...parts, ...(left === null ? [] : [`${duration(left)} left`])].join(", ");
}

export function drawMigration(nodes) {
  const told = nodes.map((node) => node.told).filter((each) => each?.migration);
  const { migration } = told.find((each) => each.raft.role === "leader") ?? told[0] ?? { migration: null };
  const box = byId("migration");
  box.hidden = !migration;
  if (!migration) return;
  const { phase, source, keys, total_keys: total } = migration;
  const runs = phase === "transfer" && total;
  update(box,
    make("h2", {}, phase === "following" ? `Following Redis at ${source}` : `Migrating from Redis at ${source}`),
    ...(runs ? [make("progress", { max: total, value: Math.min(keys, total), "aria-label": "transferred keys" })] : []),
    make("p", {}, described(migration)));
}
