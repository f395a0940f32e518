// What is wrong with the cluster, in words: the findings of `ironkv doctor`.

import { ask } from "/console/api.js";
import { byId, clock, make } from "/console/dom.js";

const EVERY_MS = 2000;
const COMMAND = "Start it with: ";
let shown = "";

function line({ level, text, since }) {
  const [before, command] = text.replace("{since}", since ? clock(since) : "").split(COMMAND);
  const parts = command === undefined ? [before] : [before, COMMAND, make("code", {}, command)];
  return make("li", { class: level === "trouble" ? "bad" : "warn" }, ...parts);
}

function draw(found) {
  // Redraw only on a change, so that an open list of warnings stays open and text can be selected.
  const now = JSON.stringify(found);
  if (now === shown) return;
  shown = now;
  const severe = found.filter((each) => each.level === "trouble");
  const rest = found.filter((each) => each.level !== "trouble");
  const parts = severe.length ? [make("ul", {}, ...severe.map(line))] : [];
  if (rest.length) {
    const open = byId("findings").querySelector("details")?.open;
    const title = `${rest.length} ${rest.length === 1 ? "warning" : "warnings"}`;
    parts.push(make("details", { open }, make("summary", {}, title), make("ul", {}, ...rest.map(line))));
  }
  byId("findings").hidden = !found.length;
  byId("findings").replaceChildren(...parts);
}

export async function watchFindings() {
  try {
    draw(await ask("/api/findings"));
  } catch {
    // The main loop shows that this node does not answer.
  }
  setTimeout(watchFindings, document.hidden ? 5 * EVERY_MS : EVERY_MS);
}
