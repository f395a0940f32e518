// Main loop of the console: fetches the cluster's data once a second, and draws the tab that is open.

import { consoleOf, go, TABS } from "/console/address.js";
import { ask, hasToken, logOut, Refused, setToken } from "/console/api.js";
import { record, watchHistory } from "/console/charts.js";
import * as cluster from "/console/cluster.js";
import * as commands from "/console/commands.js";
import { sentence } from "/console/dialog.js";
import { byId, make, update } from "/console/dom.js";
import { level, watchFindings } from "/console/findings.js";
import { clock } from "/console/format.js";
import * as indexes from "/console/indexes.js";
import { learnQueues } from "/console/jobs.js";
import * as keys from "/console/keys.js";
import * as overview from "/console/overview.js";
import * as queues from "/console/queues.js";
import { learnShards } from "/console/shards.js";
import * as shell from "/console/shell.js";

const EVERY_MS = 1000;
const COLOURS = 5;
const DEFAULT_NAME = "ironkv";
// A tab has `draw(state)`, which runs each second while it is open. It may have `enter(state, returned)`
// for a new address; `returned` is true if another tab was open before.
const tabs = { overview, queues, keys, indexes, commands, cluster, shell };
let state = null;
let silentSince = null;

// Return the members. `told` is a member's own data, or null if it does not answer.
function nodesOf({ node: mine, others, me }) {
  const members = mine.nodes.length ? [...mine.nodes] : [{ id: me, host: location.hostname, port: "", http_port: location.port }];
  members.sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
  // Only the leader knows the lag of the others. It may be another node than the one that serves this page.
  // A leader that was frozen may not know yet that it has been replaced.
  const [teller] = [mine, ...Object.values(others)].filter((each) => each.raft?.role === "leader").sort((a, b) => b.raft.term - a.raft.term);
  const lags = new Map(teller?.nodes.map((node) => [node.id, node.id === teller.id ? null : node.lag]));
  return members.map((member, index) => {
    const answered = member.id === me ? mine : others[member.id];
    const told = answered && !answered.error ? answered : null;
    const role = told ? (told.loading ? "loading" : told.raft.role) : "unreachable";
    const why = `${member.online ? "It is up, but its HTTP port does not answer" : "No answer"}: ${answered?.error ?? "timeout"}`;
    const variable = `--n${index % COLOURS}`;
    return { ...member, told, role, why, lag: lags.get(member.id) ?? null, variable, colour: `var(${variable})` };
  });
}

function verdict(kind, text) {
  byId("verdict").className = `pill ${kind}`;
  update(byId("verdict"), text);
}

// Only the findings can make the verdict green, so that it agrees with the doctor and the alerts.
function drawVerdict({ leader }) {
  if (!leader) verdict("bad", "No leader");
  else if (level() === null) verdict("", "Checking …");
  else if (level() === "error") verdict("bad", "Needs attention");
  else if (level() === "warning") verdict("warn", "Has warnings");
  else verdict("good", `Healthy, ${leader} leads`);
}

function banner(...text) {
  byId("banner").hidden = !text.length;
  update(byId("banner"), text);
}

const openTab = () => TABS[location.pathname] ?? "overview";

function draw() {
  const name = state.mine.cluster === DEFAULT_NAME && !state.mine.shards ? null : state.mine.cluster;
  byId("cluster-name").hidden = !name;
  update(byId("cluster-name"), name);
  document.title = [sentence(openTab()), name, "IronKV"].filter(Boolean).join(" · ");
  if (silentSince === null) drawVerdict(state);
  tabs[openTab()].draw(state);
}

function enter() {
  if (!state) return;
  const returned = byId(openTab()).hidden;
  for (const link of byId("tabs").children) {
    const current = TABS[link.pathname] === openTab();
    byId(TABS[link.pathname]).hidden = !current;
    link.ariaCurrent = current ? "page" : null;
    if (current) link.href = location.pathname + location.hash; // the way back to the same key
  }
  tabs[openTab()].enter?.(state, returned);
  draw();
}

function showSilence(error) {
  silentSince ??= Date.now() / 1000;
  const links = (state?.nodes ?? []).filter((node) => node.told && node.id !== state.mine.id)
    .map((node) => [" ", make("a", { href: consoleOf(node) }, node.id)]);
  banner(`This node has not answered since ${clock(silentSince)} (${error.message}).`, links.length ? [" Open another node:", links] : null);
  verdict("bad", "No answer");
}

function showPage(loggedIn) {
  byId("content").hidden = byId("tabs").hidden = !loggedIn;
  byId("logout").hidden = !(loggedIn && hasToken());
  byId("login").hidden = loggedIn;
}

function accept(answer) {
  const first = !state;
  state = { nodes: nodesOf(answer), mine: answer.node, leader: answer.node.raft.leader, mayChange: answer.may_change, types: answer.types };
  record(state);
  learnShards(state.mine);
  learnQueues(state.mine);
  silentSince = null;
  banner();
  showPage(true);
  if (!first) return draw();
  watchFindings(draw);
  watchHistory(draw);
  return enter();
}

async function turn() {
  let answer = null;
  try {
    answer = await ask("/api/cluster");
  } catch (error) {
    if (error instanceof Refused && error.status === 401) {
      showPage(false);
      banner();
      byId("login-error").hidden = !hasToken();
      byId("login").querySelector("button").disabled = false;
      byId("token").select();
      verdict("", "Token needed");
      return; // the login form starts the next turn
    }
    if (error instanceof Refused && [403, 421].includes(error.status)) {
      banner(sentence(error.message));
      verdict("", "No access");
    } else showSilence(error);
  }
  setTimeout(turn, document.hidden ? 5 * EVERY_MS : EVERY_MS);
  if (answer) accept(answer);
}

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  event.target.querySelector("button").disabled = true;
  setToken(byId("token").value);
  byId("token").value = "";
  turn();
});
byId("logout").addEventListener("click", logOut);
document.addEventListener("click", (event) => {
  const link = event.target.closest?.("a[href]");
  if (link?.origin !== location.origin || !TABS[link.pathname] || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if (link.pathname !== location.pathname) scrollTo(0, 0);
  go(link.pathname + link.hash);
});
// `ironkv cluster start` prints a link with the token. It must not stay in the address bar, or be bookmarked.
function takeLinkedToken() {
  const linked = location.hash.startsWith("#token=");
  if (linked) {
    setToken(new URLSearchParams(location.hash.slice(1)).get("token"));
    history.replaceState(null, "", location.pathname);
  }
  return linked;
}

// If the page is open already, such a link changes only the fragment.
addEventListener("popstate", () => (takeLinkedToken() ? location.reload() : enter()));
takeLinkedToken();
turn();
