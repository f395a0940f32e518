// Shards as this node knows them: a map of the slots, the shards, and the moves under way.

import { consoleOf, endpoint } from "/console/address.js";
import { sentence } from "/console/dialog.js";
import { bar, byId, dot, fill, make, update } from "/console/dom.js";
import { count, counted, percent } from "/console/format.js";

const SLOTS = 16384;
const COLOURS = 6;
const WAITING_SHOWN = 3;
const RANGES_SHOWN = 4;
let known = null;

// Parse slots such as "0-99,200" into [first, last] pairs.
const rangesOf = (text) => (text ? text.split(",").map((part) => part.split("-").map(Number)).map((ends) => [ends[0], ends.at(-1)]) : []);
const slotsIn = (text) => rangesOf(text).reduce((sum, [first, last]) => sum + last + 1 - first, 0);
const colourOf = (name) => `var(--n${known.shards.findIndex((shard) => shard.name === name) % COLOURS})`;
const named = (name) => [dot(colourOf(name)), name];

function brief(text) {
  const parts = text.replaceAll("-", "–").split(",");
  return parts.slice(0, RANGES_SHOWN).join(", ") + (parts.length > RANGES_SHOWN ? ` and ${parts.length - RANGES_SHOWN} more` : "");
}

// Return the name of a shard, as a link to the console of its last known leader if that has one.
function link({ name, members, http_port: port }, address = "") {
  if (name === known.shard || !port || !members.length) return name;
  return make("a", { href: consoleOf({ host: members[0].host, http_port: port }) + address, title: `Open the console of ${name}` }, name);
}

export function learnShards({ shards }) {
  known = shards ?? null;
}

// Explain a MOVED reply, with a link to `address` at the owner of the slot. Return null for any other text.
export function elsewhere(text, address) {
  const slot = Number(text.match(/^(?:\(error\) )?MOVED (\d+) /)?.[1]);
  const owner = known?.shards.find((shard) => rangesOf(shard.slots).some(([first, last]) => first <= slot && slot <= last));
  if (!owner || owner.name === known.shard) return null;
  return ["This key is in slot ", `${slot}`, ", which belongs to the shard ", link(owner, address), "."];
}

function blocks(text, attributes, ...content) {
  const share = (slots) => `${((100 * slots) / SLOTS).toFixed(3)}%`;
  return rangesOf(text).map(([first, last]) => make("span", {
    class: attributes.class, title: `${first}–${last}: ${attributes.title}`,
    style: { "--colour": attributes.colour, left: share(first), width: share(last + 1 - first) },
  }, content.map((each) => make("span", {}, each))));
}

function drawMap({ shards, moves }) {
  update(byId("slots"),
    shards.map(({ name, slots, up }) => blocks(slots, { class: up ? "reign" : "reign down", title: name, colour: colourOf(name) }, name)),
    moves.map(({ slots, target, state }) => blocks(slots, { class: `moving ${state}`, title: `moving to ${target}`, colour: colourOf(target) })));
}

function drawTable({ shard: own, shards }) {
  fill(byId("shard-list"), [["Shard"], ["State"], ["Leader"], ["Nodes up", "number"], ["Slots", "number"], ["Share", "number"], ["Ranges", "rest"]],
    shards.map((shard) => {
      const leader = shard.members.find((member) => member.role === "leader");
      return [
        [dot(colourOf(shard.name)), make("b", {}, link(shard, "cluster")), shard.name === own && make("small", {}, " this shard")],
        make("span", { class: `pill ${shard.up ? "good" : "bad"}` }, shard.up ? "Up" : "No leader"),
        leader ? [leader.id, " ", make("small", {}, endpoint(leader.host, leader.port))] : "–",
        shard.up ? `${shard.members.filter((member) => member.online).length} of ${shard.members.length}` : "–",
        count(slotsIn(shard.slots)), percent(slotsIn(shard.slots) / SLOTS), brief(shard.slots) || "–",
      ];
    }));
}

function drawMoves({ moves }) {
  byId("moves").hidden = !moves.length;
  const waiting = moves.filter((move) => move.state === "waiting");
  const listed = [...moves.filter((move) => move.state !== "waiting"), ...waiting.slice(0, WAITING_SHOWN)];
  const left = moves.reduce((sum, move) => sum + slotsIn(move.slots), 0);
  update(byId("moves-left"), `${counted(left, "slot")} left in ${counted(moves.length, "move")}`, listed.length < moves.length && `, of which ${listed.length} are shown`);
  fill(byId("move-list"), [["Move", "number"], ["From"], ["To"], ["Slots"], ["State"], ["Progress", "rest"]],
    listed.map(({ id, source, target, slots, state, copied, keys, obstacle }) => [
      `${id}`, named(source), named(target), brief(slots),
      make("span", { class: `pill ${obstacle ? "warn" : state === "waiting" ? "" : "good"}` }, obstacle ? "Blocked" : sentence(state)),
      [keys > 0 && [bar(copied / keys), `${count(copied)} of ${counted(keys, "key")}`], obstacle ? make("p", { class: "reason" }, sentence(obstacle)) : null],
    ]));
}

export function drawShards() {
  byId("shards").hidden = !known;
  if (!known) return;
  update(byId("map-version"), `slot map version ${count(known.version)}; `, known.in_map ? `the rest of this console shows ${known.shard}` : `${known.shard} is not in the map`);
  drawMap(known);
  drawTable(known);
  drawMoves(known);
}
