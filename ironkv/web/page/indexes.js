// Indexes tab: the search indexes with their progress on each node, and a query of one. The address holds the query.

import { go, indexAddress, indexView, keysAddress } from "/console/address.js";
import { post } from "/console/api.js";
import { encode, isBinary, shown } from "/console/bytes.js";
import { bar, byId, fill, iconButton, make, update } from "/console/dom.js";
import { count, counted, percent, size } from "/console/format.js";

const NO_INDEXES = "There are no search indexes. Create one with FT.CREATE";
const ON_SHARDS = "Search indexes are not available with shards";

let view = null;
// Only the answer to the latest request is shown. An earlier one may arrive later.
let latestQuery = null;
let latestSchema = null;
// What the list has said of the open index. If that changes, its fields are fetched again.
let described = "";

const soft = (text) => make("span", { class: "soft" }, text);
const pill = (kind, text) => make("span", { class: `pill ${kind}` }, text);
const keyLink = (encoded) => make("a", { href: keysAddress({ key: atob(encoded) }) }, shown(atob(encoded), { limit: 120 }));

// Return the indexes of a node by name, each with its rule and its figures.
const indexesOf = (told) => new Map((told?.index_rules ?? []).map((rule, at) => [atob(rule.name), { ...told.search.indexes[at], ...rule }]));

// Each node builds its own copy. `copies`: [id of a node that answers, its indexes].
function progressOf(name, copies) {
  const building = copies.map(([id, indexes]) => [id, indexes.get(name)?.built_share ?? 0]).filter(([, share]) => share < 1);
  if (!building.length) return pill("good", "Ready");
  const least = Math.min(...building.map(([, share]) => share));
  return [bar(least), `Building: ${building.map(([id, share]) => `${id} ${percent(share)}`).join(", ")}`];
}

function prefixesOf({ prefixes, prefix_count: total }) {
  const names = prefixes.map((prefix, at) => [at > 0 && ", ", prefix ? shown(atob(prefix), { limit: 40 }) : soft("all keys")]);
  return [names, total > prefixes.length && soft(` and ${count(total - prefixes.length)} more`)];
}

async function loadSchema() {
  const request = (latestSchema = post("/api/index", { index: btoa(view.index) }));
  const schema = await request.catch(() => null); // the query shows the same error
  if (request !== latestSchema) return;
  if (!schema) described = "";
  const failure = schema?.last_failure;
  byId("index-failure").hidden = !failure;
  update(byId("index-failure"), failure && make("span", {}, "Last key that failed to index: ", keyLink(failure[0]), ". ", shown(atob(failure[1]))));
  fill(byId("index-fields"), [["Name", "code"], ["Type"], ["Source and options", "code rest wrap"]], (schema?.fields ?? []).map((words) => {
    const [identifier, name, type, ...options] = words.map((word) => atob(word));
    const rest = [identifier === name ? "" : identifier, ...options.map((word) => word || '""')].join(" ").trim();
    return [shown(name, { limit: 60 }), type, rest && soft(shown(rest))];
  }), "The fields are not known");
}

function documentOf({ key, score, fields, further_fields: further }) {
  const rows = fields.map(([name, encoded, length]) => {
    const value = atob(encoded);
    const text = isBinary(value) ? soft(`binary, ${size(length)}`) : [shown(value, { limit: value.length }), length > value.length && soft(` … ${size(length)}`)];
    return [make("dt", {}, shown(atob(name), { limit: 40 })), make("dd", {}, text)];
  });
  return make("li", {},
    make("p", {}, make("code", {}, keyLink(key)), make("small", {}, `score ${+score.toPrecision(3)}`)),
    make("dl", { class: "fields" }, rows),
    further > 0 && make("small", {}, `and ${counted(further, "more field")}`));
}

function drawResults({ total, documents, page_size: step, has_contents: hasContents }) {
  const { offset } = view;
  const turn = (to) => () => go(indexAddress({ ...view, offset: Math.max(to, 0) }));
  const range = documents.length && documents.length < total ? `${count(offset + 1)}–${count(offset + documents.length)} of ` : "";
  update(byId("results"), documents.map(documentOf));
  update(byId("result-pages"),
    make("span", {}, range, counted(total, "document"), !hasContents && ". Their contents are too large to show here"),
    make("div", { class: "actions" },
      iconButton("previous", "Previous page", turn(offset - step), { disabled: offset === 0 }),
      iconButton("next", "Next page", turn(offset + step), { disabled: offset + step >= total })));
}

async function runQuery() {
  const request = (latestQuery = post("/api/query", { index: btoa(view.index), query: btoa(encode(view.query || "*")), offset: view.offset }));
  byId("query-error").hidden = true;
  update(byId("results"));
  update(byId("result-pages"), "Searching …");
  try {
    const page = await request;
    if (request === latestQuery) drawResults(page);
  } catch (error) {
    if (request !== latestQuery) return;
    byId("query-error").hidden = false;
    update(byId("query-error"), error.message);
    update(byId("result-pages"));
  }
}

function open() {
  byId("index").hidden = view.index === null;
  if (view.index === null) return;
  byId("query").value = view.query;
  update(byId("query-title"), "Query", make("code", {}, shown(view.index, { limit: 60 })));
  runQuery();
}

export function enter() {
  view = indexView();
  described = "";
  open();
}

export function draw({ nodes, mine }) {
  const indexes = indexesOf(mine);
  if (view.index === null && indexes.size) {
    view = { ...view, index: indexes.keys().next().value };
    open();
  }
  const copies = nodes.filter((node) => node.told).map((node) => [node.id, indexesOf(node.told)]);
  update(byId("indexed-by"), indexes.size > 0 && `as reported by ${mine.id}`);
  fill(byId("index-list"),
    [["Index", "code"], ["Documents", "number"], ["State"], ["Failed", "number"], ["Memory", "number"], ["Type"], ["Prefixes", "code rest"]],
    [...indexes].map(([name, each]) => [
      make("a", { href: indexAddress({ index: name }), "aria-current": name === view.index && "true" }, shown(name, { limit: 60 })),
      count(each.documents), progressOf(name, copies),
      make("span", { class: each.failed_documents ? "reason" : "soft" }, count(each.failed_documents)),
      size(each.size_bytes), each.on, prefixesOf(each),
    ]), mine.shards ? ON_SHARDS : NO_INDEXES);
  const opened = indexes.get(view.index);
  const summary = `${opened?.field_count} ${opened?.failed_documents}`;
  if (view.index !== null && summary !== described) {
    described = summary;
    loadSchema();
  }
}

byId("query-form").addEventListener("submit", (event) => {
  event.preventDefault();
  go(indexAddress({ index: view.index, query: byId("query").value.trim() }));
});
