// Change feeds: the rules of this cluster or shard, and whether their consumer groups keep up.

import { keysAddress } from "/console/address.js";
import { shown } from "/console/bytes.js";
import { byId, fill, make } from "/console/dom.js";
import { count, counted, size } from "/console/format.js";

const name = (encoded) => shown(atob(encoded), { limit: 60 });
const soft = (text) => make("span", { class: "soft" }, text);
const pill = (kind, text) => make("span", { class: `pill ${kind}` }, text);

function stateOf({ dropping, group_behind: group, missed }) {
  if (dropping) return pill("bad", "Dropping all records");
  const loss = missed > 0 && soft(` ${counted(missed, "record")} trimmed before a consumer group read them`);
  return [group === null ? pill("good", "Recording") : pill("warn", ["Group ", name(group), " is behind"]), loss];
}

export function drawChangeFeeds({ change_feed_rules: feeds = [] }) {
  byId("change-feeds").hidden = !feeds.length;
  fill(byId("change-feed-list"),
    [["Stream", "code"], ["Prefixes", "code"], ["Events"], ["Values", "number"], ["Records", "number"], ["Groups", "number"], ["State", "rest"]],
    feeds.map((feed) => [
      [feed.db > 0 && soft(`db${feed.db} `), make("a", { href: keysAddress({ db: feed.db, key: atob(feed.stream) }) }, name(feed.stream))],
      feed.prefixes.map((prefix, index) => [index > 0 && ", ", prefix ? name(prefix) : soft("all keys")]),
      feed.events.map(atob).join(", ") || "all",
      feed.values ? `up to ${size(feed.values)}` : "none",
      `${count(feed.length)} of ${count(feed.maxlen)}`, count(feed.groups), stateOf(feed),
    ]));
}
