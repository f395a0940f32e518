// Shell tab: history, completion, a reference, and replies as redis-cli prints them.

import { ask, change } from "/console/api.js";
import { byId, make, update } from "/console/dom.js";
import { elsewhere } from "/console/shards.js";

const KEPT = 200;
const LISTED = 40;
const HISTORY = "ironkv-history";
// As in redis-cli, lines that may hold a password stay out of the history.
const SECRET = /^\s*(auth|hello|acl\s+setuser|ironkv\s+follow|config\s+set\s.*(pass|auth|secret|token))/i;
const COMMON = ["GET", "SET", "DEL", "EXPIRE", "SCAN", "HGETALL", "LRANGE", "ZRANGE", "XRANGE", "INFO", "RAFT STATUS", "SLOWLOG GET"];
const KEYS_HINT = "Tab completes a command. ↑ and ↓ recall earlier ones.";
const RUNNING_HINT = "A command is running, so the next line must wait. Ctrl+C interrupts the command.";
const INTERRUPTED = "(error) interrupted: the command may have run";

const line = byId("line");
let usages = null;
let history = JSON.parse(sessionStorage.getItem(HISTORY) ?? "[]");
let position = history.length;
let db = 0;
let node = "";
// The AbortController of the command that is running. The node ends a command when its request is aborted.
let running = null;

const prompt = () => `${node}${db ? `[${db}]` : ""}>`;
const typed = () => line.value.trimStart().toUpperCase();
const beginningWith = (text) => Object.keys(usages ?? {}).filter((name) => name.startsWith(text)).sort();

// Return the longest command name with which the line begins: `CONFIG GET` for `config get max`.
function currentCommand() {
  const words = typed().split(/\s+/);
  return [words.slice(0, 2).join(" "), words[0]].find((name) => Object.hasOwn(usages ?? {}, name));
}

function setLine(text) {
  line.value = text;
  line.focus();
  drawHelp();
}

function drawHelp() {
  const name = currentCommand();
  const usage = name ? make("code", {}, `${name} ${usages[name].syntax}`) : KEYS_HINT;
  update(byId("usage"), running && line.value ? RUNNING_HINT : usage);
  if (!usages) return;
  const names = typed() ? [...new Set([name, ...beginningWith(typed())])] : COMMON;
  const entries = names.filter((each) => usages[each]).slice(0, LISTED).map((each) => {
    const { syntax, summary, complexity } = usages[each];
    return make("button", { onclick: () => setLine(each === name ? line.value : `${each} `) },
      make("code", {}, make("b", {}, each), each === name && ` ${syntax}`), make("span", {}, summary), each === name && make("span", {}, complexity));
  });
  update(byId("reference"), entries.length ? entries : make("p", { class: "empty" }, "Unknown command"));
}

function complete() {
  const found = beginningWith(typed());
  if (!found.length) return;
  let common = found[0];
  while (!found.every((name) => name.startsWith(common))) common = common.slice(0, -1);
  setLine(found.length === 1 ? `${common} ` : common);
  if (found.length > 1) update(byId("usage"), make("code", {}, found.slice(0, LISTED).join("  ")));
}

function recall(step) {
  position = Math.min(Math.max(position + step, 0), history.length);
  setLine(history[position] ?? "");
}

function remember(text) {
  if (history.at(-1) !== text && !SECRET.test(text)) history = [...history, text].slice(-KEPT);
  position = history.length;
  sessionStorage.setItem(HISTORY, JSON.stringify(history));
}

// Lines are not queued: one that waited behind a BRPOP would run long after it was entered, or unseen.
function setRunning(controller) {
  running = controller;
  byId("run").hidden = Boolean(running);
  byId("stop").hidden = !running;
  drawHelp();
}

// The running command stays, because its reply may be the only copy of a popped element.
const clear = () => byId("output").replaceChildren(...(running ? [byId("output").lastChild] : []));

async function run(text) {
  const output = byId("output");
  const reply = make("pre", { class: "soft" }, "…");
  output.append(make("div", {}, make("pre", { class: "typed" }, make("span", {}, prompt()), ` ${text}`), reply));
  while (output.children.length > KEPT) output.firstChild.remove();
  output.scrollTop = output.scrollHeight;
  setRunning(new AbortController());
  const { signal } = running;
  const answer = await change("/api/command", { line: text, db }, { signal })
    .catch((error) => ({ reply: signal.aborted ? INTERRUPTED : `(error) ${error.message}`, db }));
  setRunning(null);
  db = answer.db;
  reply.textContent = answer.reply;
  reply.className = answer.reply.startsWith("(error)") ? "reason" : "";
  const moved = elsewhere(answer.reply, "shell");
  if (moved) reply.after(make("pre", { class: "soft" }, moved));
  update(byId("prompt"), prompt());
  output.scrollTop = output.scrollHeight;
}

export async function enter() {
  if (matchMedia("(hover: hover)").matches) line.focus(); // on a phone, the keyboard would cover the page
  usages ??= await ask("/api/commands").catch(() => null); // without them, only the help is missing
  drawHelp();
}

export function draw({ mine, mayChange }) {
  node = mine.id;
  update(byId("prompt"), prompt());
  update(byId("rights"), mayChange ? "reads and writes, with all permissions" : "read-only: writes need the setting http.token");
}

byId("clear").addEventListener("click", clear);
byId("stop").addEventListener("click", () => {
  running?.abort();
  line.focus();
});
// A browser may keep a page and its requests alive for the Back button.
addEventListener("pagehide", () => running?.abort());
byId("command").addEventListener("submit", (event) => {
  event.preventDefault();
  if (running) return;
  const text = line.value.trim();
  setLine("");
  if (text.toLowerCase() === "clear") clear();
  else if (text) {
    remember(text);
    run(text);
  }
});
line.addEventListener("input", drawHelp);
line.addEventListener("keydown", (event) => {
  // With a selection, Ctrl+C copies.
  if (event.ctrlKey && event.key === "c" && line.selectionStart === line.selectionEnd && !getSelection().toString()) running?.abort();
  const act = { ArrowUp: () => recall(-1), ArrowDown: () => recall(1), Tab: complete }[event.key];
  // Tab leaves an empty line, so that the keyboard still reaches the rest of the page.
  if (!act || event.shiftKey || (event.key === "Tab" && !line.value)) return;
  event.preventDefault();
  act();
});
