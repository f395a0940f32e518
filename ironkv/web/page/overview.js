// Overview tab: what is wrong, the nodes, the leaders over time, and four charts.

import { consoleOf, endpoint } from "/console/address.js";
import { drawArchives } from "/console/archive.js";
import { drawChangeFeeds } from "/console/change_feeds.js";
import { drawCharts, periodOf, reigns } from "/console/charts.js";
import { sentence } from "/console/dialog.js";
import { byId, dot, figures, make, update } from "/console/dom.js";
import { drawFindings, drawProxies } from "/console/findings.js";
import { count, cpu, duration, moment, short, size } from "/console/format.js";
import { drawMigration } from "/console/migration.js";

const ROLE_KINDS = { leader: "good", follower: "", unreachable: "bad" };

export const rolePill = ({ role }) => make("span", { class: `pill ${ROLE_KINDS[role] ?? "warn"}` }, sentence(role));

const brief = (number) => (number < 100_000 ? count(number) : short(number));

function card(node, me) {
  const { told } = node;
  const reasons = told ? Object.values(told.failing) : [node.why];
  return make("article", { class: "card node", "data-node": node.id, "data-role": node.role },
    make("h2", {}, dot(node.colour),
      node.id === me ? make("span", { title: "This node serves the page" }, node.id) : make("a", { href: consoleOf(node), title: `Open the console of ${node.id}` }, node.id),
      make("small", {}, endpoint(node.host, node.port)), rolePill(node)),
    told && figures([
      ["Ops/s", brief(told.commands.per_second)],
      ["CPU", make("span", { title: "Share of one core. A node runs all commands on one core, so the limit is about 100%" }, cpu(told.cpu_percent))],
      ["Keys", brief(told.keys.reduce((sum, each) => sum + each.keys, 0))],
      ["Data", make("span", { title: `Size of the data, which maxmemory limits. The whole process takes ${size(told.memory.resident)}` }, size(told.memory.used))],
      ["Clients", brief(told.clients.connected)],
      node.lag === null ? ["Term", count(told.raft.term)] : ["Lag", make("span", { title: "Log entries by which the node is behind the leader" }, brief(node.lag))],
      ["Uptime", duration(told.uptime)],
    ]),
    reasons.map((reason) => make("p", { class: "reason" }, sentence(reason))));
}

function drawTimeline(state) {
  const { from, to } = periodOf(state);
  const share = (seconds) => `${((100 * seconds) / (to - from)).toFixed(2)}%`;
  const blocks = reigns(state).filter((each) => each.to >= from && each.leader).map((each) => {
    const left = Math.max(each.from, from);
    const name = each.term === null ? each.leader : `${each.leader} · term ${each.term}`;
    const colour = state.nodes.find((node) => node.id === each.leader)?.colour ?? "var(--soft)";
    return make("span", { class: "reign", title: `${name}, from ${moment(each.from)}`, style: { "--colour": colour, left: share(left - from), width: share(each.to - left) } },
      make("span", {}, name, make("small", {}, ` from ${moment(each.from)}`)));
  });
  update(byId("timeline"), blocks);
}

export function draw(state) {
  drawFindings();
  drawMigration(state.nodes);
  drawArchives(state.nodes);
  drawChangeFeeds(state.mine);
  update(byId("nodes"), state.nodes.map((node) => card(node, state.mine.id)));
  drawProxies();
  drawTimeline(state);
  drawCharts(state, "rates", "commits", "memory", "failures");
}
