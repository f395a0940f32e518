// What is wrong with the cluster, in words: the findings of the doctor. The proxies arrive with them.

import { jobsAddress } from "/console/address.js";
import { ask } from "/console/api.js";
import { sentence } from "/console/dialog.js";
import { byId, fill, icon, make, update } from "/console/dom.js";
import { count, counted, cpu, duration, moment } from "/console/format.js";
import { queueTitled } from "/console/jobs.js";

const EVERY_MS = 2000;
const TIMEOUT_MS = 10000;
const PROXY_KINDS = { up: "good", silent: "warn", "no leader": "bad" };
let verdict = null;

// Return the worst level: "ok", "advice", "warning" or "error"; null while it is not known.
export const level = () => verdict?.level ?? null;

// Commands are between backticks.
const marked = (text, since) => text.replace("{since}", since ? moment(since) : "").split("`")
  .map((part, index) => (index % 2 ? make("code", {}, part) : part));

// The name of a queue is the user's text, in which a backtick means nothing.
function words({ text, since, shard, queue, subject }) {
  const [before, ...rest] = queue ? text.split(`queue ${queue}`) : [text];
  const row = queue && queueTitled(queue, shard);
  const name = ["queue ", row ? make("a", { href: jobsAddress(row, subject === "failing jobs" ? "failed" : "waiting"), title: "Show its jobs" }, queue) : queue];
  return make("span", {}, shard ? `${shard}: ` : null, marked(before, since), rest.map((part, index) => [index ? `queue ${queue}` : name, marked(part, since)]));
}

export function drawFindings() {
  if (verdict === null) return update(byId("findings"), make("p", { class: "note" }, "Checking the cluster …"));
  const [errors, warnings, advice] = ["error", "warning", "advice"].map((name) => verdict.findings.filter((each) => each.level === name));
  return update(byId("findings"),
    errors.length > 0 && make("ul", { class: "note bad" }, errors.map((each) => make("li", {}, icon("warning"), words(each)))),
    warnings.length > 0 && make("details", { class: "note warn" },
      make("summary", {}, icon("warning"), make("strong", {}, counted(warnings.length, "warning")), words(warnings[0]), icon("next")),
      make("ul", {}, warnings.map((each) => make("li", {}, words(each))))),
    !errors.length && !warnings.length && make("p", { class: "note good" }, icon("ok"), "No problems found"),
    advice.length > 0 && make("ul", { class: "note" }, advice.map((each) => make("li", {}, make("strong", {}, "Advice"), words(each)))));
}

export function drawProxies() {
  const proxies = verdict?.proxies ?? [];
  byId("proxies").hidden = !proxies.length;
  fill(byId("proxy-list"), [["Proxy"], ["State"], ["From"], ["Version"], ["CPU", "number"], ["Clients", "number"], ["Uptime", "number"], ["", "rest"]],
    proxies.map(({ name, state, ip, version, cpu_percent: share, clients, uptime_s: uptime }) => [
      make("b", {}, name), make("span", { class: `pill ${PROXY_KINDS[state]}` }, sentence(state)), ip, version, cpu(share), count(clients), duration(uptime), ""]));
}

export async function watchFindings(redraw) {
  // An old verdict must not stay green. The main loop shows that this node does not answer.
  verdict = await ask("/api/findings", { wait: TIMEOUT_MS }).catch(() => null);
  setTimeout(watchFindings, document.hidden ? 5 * EVERY_MS : EVERY_MS, redraw);
  redraw();
}
