// Cluster tab: members, storage and elections. A change needs the token and a confirmation.

import { endpoint } from "/console/address.js";
import { ask, change } from "/console/api.js";
import { encode } from "/console/bytes.js";
import { drawCharts, reigns, witnessesOf } from "/console/charts.js";
import { labelled, openDialog, sentence, toast } from "/console/dialog.js";
import { bar, byId, dot, fill, make, update } from "/console/dom.js";
import { behind, count, counted, duration, moment, percent, percentile, size } from "/console/format.js";
import { rolePill } from "/console/overview.js";
import { drawShards } from "/console/shards.js";
import { viewer } from "/console/viewer.js";

const CHANGE_MS = 50000;
const STATUS_MS = 10000;
const ELECTIONS_SHOWN = 6;
const CHANGES = {
  transfer: (id) => ({ action: "Make leader", title: `Make ${id} the leader?`, text: "Writes will pause briefly.", done: `${id} is the leader` }),
  promote: (id) => ({ action: "Promote", title: `Promote ${id}?`, text: "The node becomes a voter, and counts towards the majority.", done: `${id} is a voter now` }),
  remove: (id) => ({ action: "Remove", title: `Remove ${id} from the cluster?`, text: "The node stops being a member immediately.", done: `${id} was removed`, danger: true }),
};

const changeMembers = (what, given) => change(`/api/members/${what}?${new URLSearchParams(given)}`, undefined, { wait: CHANGE_MS });
const votes = (node) => !["learner", "standby"].includes(node.vote);
const nameOf = (node) => [dot(node.colour), make("b", {}, node.id)];

function button(what, { id }) {
  const { text, done, ...dialog } = CHANGES[what](id);
  const submit = () => changeMembers(what, { id }).then(() => toast(done));
  return make("button", { class: dialog.danger ? "risky" : "", "data-change": `${what} ${id}`, onclick: () => openDialog({ ...dialog, body: make("p", {}, text), submit }) }, dialog.action);
}

function addNode() {
  const input = (name, more) => make("input", { name, required: true, autocomplete: "off", ...more });
  const port = { type: "number", min: 1, max: 65535 };
  const inputs = [input("id", { maxlength: 64 }), input("host"), input("port", port), input("cluster_port", port)];
  const [id, host, ...ports] = ["Node id", "Host", "Client port", "Cluster port"].map((label, index) => labelled(label, inputs[index]));
  openDialog({
    title: "Add a node", action: "Add",
    body: [make("p", { class: "soft" }, "The node first copies all data, and then becomes a voter."), id, host, make("div", { class: "columns" }, ports)],
    submit: () => changeMembers("add", inputs.map((each) => [each.name, each.value])).then(() => toast(`${inputs[0].value} was added`)),
  });
}

function drawMembers({ nodes, mayChange }) {
  const voters = nodes.filter(votes).length;
  update(byId("quorum"), `a write needs ${Math.floor(voters / 2) + 1} of ${counted(voters, "voter")}`, mayChange ? "" : "; changes need the setting http.token");
  byId("add").hidden = !mayChange;
  const actions = (node) => make("span", { class: "actions" },
    !votes(node) ? button("promote", node) : node.role === "follower" && button("transfer", node), nodes.length > 1 && button("remove", node));
  fill(byId("members"),
    [["Node"], ["Role"], ["Vote"], ["Address"], ["Cluster port", "number"], ["Term", "number"], ["Applied", "number"], ["Lag", "number"], ["Version"], ["", "rest"]],
    nodes.map((node) => [
      nameOf(node), [rolePill(node), node.told?.loading ? ` ${node.told.failing.loaded}` : null], node.vote ?? "voter", endpoint(node.host, node.port), node.cluster_port ?? "–",
      count(node.told?.raft.term), count(node.told?.raft.applied), behind(node.lag), node.told?.version ?? "–", mayChange && actions(node)]));
}

function diskOf({ disk, snapshot }) {
  const problem = snapshot.lacking ?? (snapshot.journal_waits ? "a write is waiting for disk space" : null);
  return [disk ? [bar(1 - disk.free / (disk.total || 1), problem ? "bad" : ""), `${size(disk.free)} free of ${size(disk.total)}`] : "–",
    problem && make("p", { class: "reason" }, sentence(problem))];
}

function snapshotOf({ snapshot, time }) {
  const newest = snapshot.index ? `${duration(time - snapshot.saved_s)} ago, at entry ${count(snapshot.index)}` : "none yet";
  return [snapshot.in_progress ? `in progress, ${percent(snapshot.progress)}` : newest, snapshot.error && make("p", { class: "reason" }, sentence(snapshot.error))];
}

function drawStorage({ nodes }) {
  fill(byId("storage"),
    [["Node"], ["Disk"], ["Write p50", "number"], ["Write p99", "number"], ["Journal", "number"], ["Entries", "number"], ["Snapshots", "number"], ["Newest snapshot", "rest"]],
    nodes.filter((node) => node.told).map((node) => {
      const { journal, snapshot, histograms } = node.told;
      return [nameOf(node), diskOf(node.told), ...[50, 99].map((rank) => percentile(histograms.journal_us.buckets, rank)), size(journal.bytes_used),
        count(Math.max(journal.last_index + 1 - journal.first_index, 0)), size(snapshot.bytes_used), snapshotOf(node.told)];
    }));
}

function drawElections(state) {
  update(byId("witness"), `as seen by ${witnessesOf(state).map((each) => each.id).sort().join(", ")}`);
  const lasted = (seconds) => (seconds < 10 ? `${seconds.toFixed(1)} s` : duration(seconds, 2));
  const rows = reigns(state).filter((each) => each.isExact && (each.leader || each.to - each.from > 0.1)).slice(-ELECTIONS_SHOWN).reverse().map((each) => [
    moment(each.from), [dot(state.nodes.find((node) => node.id === each.leader)?.colour), each.leader ?? "no leader"], each.leader ? count(each.term) : "", lasted(each.to - each.from), ""]);
  fill(byId("elections"), [["From"], ["Leader"], ["Term", "number"], ["Duration", "number"], ["", "rest"]], rows, "No election yet");
}

export function draw(state) {
  update(byId("about"), `IronKV ${state.mine.version} on ${state.mine.id}`);
  drawShards();
  drawMembers(state);
  drawStorage(state);
  drawElections(state);
  drawCharts(state, "disk");
}

// A link could not send the token.
async function showStatus() {
  const status = await ask("/status", { wait: STATUS_MS }).then((found) => JSON.stringify(found), (error) => sentence(error.message));
  openDialog({ title: "/status", wide: true, body: viewer(encode(status)).text });
}

byId("add").addEventListener("click", addNode);
byId("status").addEventListener("click", showStatus);
