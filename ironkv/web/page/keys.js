// Keys tab: the tree of keys, and beside it the value of one key or an analysis of all. The address holds the view.

import { go, keysAddress, keysView } from "/console/address.js";
import { prefixFilter, shown } from "/console/bytes.js";
import { bar, byId, fill, make, update } from "/console/dom.js";
import { count, percent, short, size } from "/console/format.js";
import { createKey } from "/console/key_editor.js";
import { KeyTree } from "/console/key_tree.js";
import { ValuePane } from "/console/key_value.js";

let view = null;
let tree = null;
let pane = null;

const show = (changes) => go(keysAddress({ ...view, ...changes }));
const keysIn = (mine, db) => mine.keys.find((each) => each.db === db)?.keys ?? 0;

function scanAgain() {
  const same = tree?.view.db === view.db && tree.view.filter === view.filter;
  tree?.close();
  tree = new KeyTree(view, same ? tree.opened : new Map());
  tree.select(view.key);
}

function openValue(mayChange) {
  pane?.close();
  pane = view.key === null ? null : new ValuePane(view.db, view.key, mayChange, {
    loaded: (key, facts) => tree.learn(key, facts),
    show: (key) => show({ key }),
  });
  byId("value").hidden = !pane;
  byId("analysis").hidden = Boolean(pane);
  byId("keys").classList.toggle("selected", Boolean(pane));
}

export function enter({ mayChange, types }, returned) {
  const before = view;
  if (!before) update(byId("type"), [["", "All types"], ...types].map(([value, title]) => make("option", { value }, title)));
  view = keysView();
  const differs = (...parts) => parts.some((part) => before?.[part] !== view[part]);
  if (differs("db", "filter", "type")) {
    byId("pattern").value = view.filter;
    byId("type").value = view.type;
    scanAgain();
  } else if (returned && tree.isSmall) scanAgain(); // the shell may have changed keys
  else tree.select(view.key);
  if (differs("db", "key")) openValue(mayChange);
  else if (returned) pane?.load();
}

function drawDatabases(mine) {
  const select = byId("db");
  if (select !== document.activeElement) { // a change would close the open list
    const databases = [...Array(16).keys()].filter((db) => db < mine.databases || db === view.db || keysIn(mine, db));
    update(select, databases.map((db) => make("option", { value: db }, `db${db}`, keysIn(mine, db) > 0 && ` (${short(keysIn(mine, db))})`)));
  }
  if (select.value !== `${view.db}`) select.value = view.db;
}

function drawAnalysis({ nodes, mine }) {
  const { hottest, biggest, prefixes, surveyed } = nodes.find((node) => node.role === "leader")?.told ?? mine;
  const link = ({ db, key }) => [db > 0 && make("span", { class: "soft" }, `db${db} `),
    make("a", { href: keysAddress({ ...(db === view.db && view), db, key: atob(key) }) }, shown(atob(key), { limit: 80 }))];
  const filter = (prefix) => (prefix ? make("a", { href: keysAddress({ db: view.db, filter: prefixFilter(prefix) }) }, shown(prefix, { limit: 80 }))
    : make("span", { class: "soft" }, "(no prefix)"));
  // The survey is slow. Keys with one hash tag share a slot, so it may find none of them for a while.
  const empty = mine.keys.some((each) => each.keys > 0) ? "Scanning the keys …" : "No keys";
  const about = (figure) => (surveyed < 1 ? `≈ ${figure}` : figure);
  update(byId("surveyed"), surveyed < 1 ? `all databases, estimated from ${percent(surveyed)} of the keys` : "all databases");
  update(byId("biggest-among"), surveyed < 1 ? `only among the ${percent(surveyed)} of the keys scanned so far` : "in the last scan");
  fill(byId("prefixes"), [["Prefix", "code"], ["Keys", "number"], ["Mean size", "number"], ["Memory", "number"], ["", "rest"]],
    prefixes.map((each) => [filter(atob(each.prefix)), about(count(each.keys)), size(each.bytes / each.keys), about(size(each.bytes)), bar(each.bytes / prefixes[0].bytes, "long")]), empty);
  fill(byId("biggest"), [["Memory", "number"], ["Key", "code rest wrap"]], biggest.map((each) => [size(each.bytes), link(each)]), empty);
  fill(byId("hottest"), [["Accesses", "number"], ["Key", "code rest wrap"]], hottest.map((each) => [percent(each.share), link(each)]), "No key is requested often");
}

export function draw(state) {
  byId("create").hidden = !state.mayChange;
  drawDatabases(state.mine);
  const { shards } = state.mine;
  byId("own-keys").hidden = !shards;
  update(byId("own-keys"), shards && make("span", {}, `Only the keys of ${shards.shard}. `, make("a", { href: "/cluster" }, "All shards")));
  tree.tick(keysIn(state.mine, view.db), state.mine.keys.filter((each) => each.db !== view.db && each.keys > 0));
  if (pane) pane.drawFacts();
  else drawAnalysis(state);
}

byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  if (byId("pattern").value === view.filter) scanAgain();
  else show({ filter: byId("pattern").value });
});
byId("pattern").addEventListener("input", ({ target }) => target.value || show({ filter: "" }));
byId("db").addEventListener("change", ({ target }) => show({ db: Number(target.value), key: null }));
byId("type").addEventListener("change", ({ target }) => show({ type: target.value }));
byId("create").addEventListener("click", () => createKey(view.db, (key) => (key === view.key ? pane.load() : show({ key }))));
