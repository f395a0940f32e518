// What is wrong with the cluster, in words: the findings of the doctor.

import { ask } from "/console/api.js";
import { byId, icon, make, update } from "/console/dom.js";
import { counted, moment } from "/console/format.js";

const EVERY_MS = 2000;
const COMMAND = "Start it with: ";
let found = null;

export const troubles = () => found?.filter((each) => each.level === "trouble").length ?? 0;

function words({ text, since }) {
  const [before, command] = text.replace("{since}", since ? moment(since) : "").split(COMMAND);
  return make("span", {}, before, command === undefined ? null : [COMMAND, make("code", {}, command)]);
}

export function drawFindings() {
  if (found === null) return update(byId("findings"), make("p", { class: "note" }, "Checking the cluster …"));
  const severe = found.filter((each) => each.level === "trouble");
  const rest = found.filter((each) => each.level !== "trouble");
  const warnings = rest.length > 0 && make("details", { class: "note warn" },
    make("summary", {}, icon("warning"), make("strong", {}, counted(rest.length, "warning")), words(rest[0]), icon("next")),
    make("ul", {}, rest.map((each) => make("li", {}, words(each)))));
  return update(byId("findings"),
    severe.length > 0 && make("ul", { class: "note bad" }, severe.map((each) => make("li", {}, icon("warning"), words(each)))), warnings,
    !found.length && make("p", { class: "note good" }, icon("ok"), "No problems found"));
}

export async function watchFindings(redraw) {
  // The main loop shows that this node does not answer.
  found = await ask("/api/findings").catch(() => found);
  setTimeout(watchFindings, document.hidden ? 5 * EVERY_MS : EVERY_MS, redraw);
  redraw();
}
