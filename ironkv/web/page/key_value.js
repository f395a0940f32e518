// Value of one key, a page at a time.

import { keysAddress } from "/console/address.js";
import { post } from "/console/api.js";
import { exactNames, patternOf, shown } from "/console/bytes.js";
import { openDialog, sentence } from "/console/dialog.js";
import { byId, figures, fill, icon, iconButton, make, segments, update } from "/console/dom.js";
import { count, counted, duration, moment, size } from "/console/format.js";
import { jobLabel, learnJobs, nextEndOf, queueNote } from "/console/jobs.js";
import { KeyEditor, NOUNS } from "/console/key_editor.js";
import { JSON_TYPE, typeBadge } from "/console/key_tree.js";
import { elsewhere } from "/console/shards.js";
import { viewer } from "/console/viewer.js";

const DATE_MAX_MS = 8.64e15;
const FIELDS_SHOWN = 20;
const EDITED_JSON_MAX = 256 << 10;
const TEXT_TYPES = ["string", JSON_TYPE];
const ORDERS = { zset: [[false, "Lowest first"], [true, "Highest first"]], stream: [[true, "Newest first"], [false, "Oldest first"]] };
const LIST_ORDERS = {
  head: [[false, "Next job first"], [true, "Newest first"]],
  tail: [[true, "Next job first"], [false, "Newest first"]],
  unknown: [[false, "Head first"], [true, "Tail first"]],
};

// A cell is {bytes, size}. It has fewer bytes than its size if the node has cut it off, and no size if it is missing.
const MISSING = { bytes: "", size: null };
const cellOf = (given) => (Array.isArray(given) ? { bytes: atob(given[0]), size: given[1] } : cellOf([given, atob(given).length]));
const isWhole = (cell) => cell.bytes.length === cell.size;

function inspect({ bytes, size: whole }) {
  const { buttons, text } = viewer(bytes);
  openDialog({ title: bytes.length < whole ? `The first ${size(bytes.length)} of ${size(whole)}` : counted(whole, "byte"), wide: true, body: [buttons, text] });
}

// Return the beginning of a cell. A longer one can be opened.
function preview(cell = MISSING) {
  if (cell.size === null) return make("span", { class: "mark" }, "(too large to show)");
  const long = cell.size > 120 || /^[[{]|[^ -~\x80-\xff]/.test(cell.bytes);
  return [jobLabel(cell.bytes) ?? shown(cell.bytes, { limit: 120 }), long && make("button", { class: "open", title: "View", onclick: () => inspect(cell) }, size(cell.size), icon("expand"))];
}

function streamEntry([id, ...cells]) {
  const ms = Number(id.bytes.split("-")[0]);
  const pairs = Array.from({ length: Math.min(Math.ceil(cells.length / 2), FIELDS_SHOWN) }, (_, index) =>
    [make("dt", {}, preview(cells[2 * index])), make("dd", {}, preview(cells[2 * index + 1]))]);
  const more = Math.ceil(cells.length / 2) - pairs.length;
  return [[id.bytes, ms > 1e11 && ms < DATE_MAX_MS && make("small", {}, moment(ms / 1000))],
    [make("dl", { class: "fields" }, pairs), more > 0 && make("span", { class: "mark" }, `and ${counted(more, "more field")}`)]];
}

export class ValuePane {
  // `tab.loaded(key, facts)` tells the tree about the key, and `tab.show(key)` opens another key or none.
  constructor(db, key, mayChange, tab) {
    Object.assign(this, { db, key, mayChange, tab, value: null, filter: "", reverse: null, requests: 0 });
    this.starts = [""]; // of the pages that led to this one
    this.facts = make("div", { class: "facts" });
    this.editor = new KeyEditor(db, key, () => this.load());
    this.drawNotice("Loading …");
    this.load();
  }

  close() {
    this.closed = true;
  }

  async load(starts = this.starts) {
    if (this.closed) return;
    const request = (this.requests += 1);
    const isCurrent = () => request === this.requests && !this.closed;
    try {
      const value = await post("/api/value", {
        db: this.db, key: btoa(this.key), at: starts.at(-1), reverse: this.reverse, match: btoa(this.filter && patternOf(this.filter)),
        exact: exactNames(this.filter),
      });
      const elements = ["list", "zset"].includes(value.type) ? value.page.rows.map(([cell]) => cellOf(cell).bytes) : [];
      await learnJobs(elements);
      if (!isCurrent()) return;
      if (value.type === "list") this.nextEnd ??= nextEndOf(this.db, this.key, elements);
      if (value.type === "list" && this.nextEnd === "tail" && this.reverse === null) {
        this.reverse = true;
        return this.load([""]);
      }
      const samePage = starts === this.starts && this.value?.type === value.type;
      Object.assign(this, { value, starts, deadline: value.ttl_ms < 0 ? null : Date.now() + value.ttl_ms });
      this.draw(samePage);
      this.tab.loaded(this.key, { type: value.type, deadline: this.deadline });
    } catch (error) {
      if (!isCurrent()) return;
      Object.assign(this, { value: null, starts: [""] });
      const moved = elsewhere(error.message, keysAddress({ key: this.key }).slice(1));
      this.drawNotice(moved ?? (error.status === 404 ? "This key does not exist. It may have expired, or been deleted." : sentence(error.message)));
      if (moved || error.status === 404) this.tab.loaded(this.key, null);
    }
  }

  head() {
    const moveTo = (key) => {
      this.tab.loaded(this.key, null);
      if (!this.closed) this.tab.show(key);
    };
    const mayChange = this.mayChange && this.value !== null;
    return make("div", { class: "head" },
      iconButton("previous", "Back to the keys", () => this.tab.show(null), { class: "icon back" }), this.value && typeBadge(this.value.type),
      make("h2", {}, shown(this.key, { limit: 500 })),
      iconButton("refresh", "Reload", () => this.load()),
      mayChange && iconButton("edit", "Rename key", () => this.editor.rename(moveTo)),
      mayChange && iconButton("trash", "Delete key", () => this.editor.delete(() => moveTo(null)), { class: "icon risky" }),
      iconButton("close", "Close", () => this.tab.show(null), { class: "icon close" }));
  }

  drawNotice(text) {
    byId("value").replaceChildren(this.head(), make("p", { class: "empty" }, text));
  }

  // This runs each second, for the time to live.
  drawFacts() {
    if (!this.value) return;
    const { type, length, length_unit: unit, memory, encoding } = this.value;
    const left = this.deadline === null ? null : (this.deadline - Date.now()) / 1000;
    const ttl = left === null ? "No expiry" : left > 0 ? duration(Math.ceil(left), 2) : "Expired";
    update(this.facts, figures([
      ["Length", counted(length, ...(NOUNS[type] ?? [unit.slice(0, -1), unit]))], ["Memory", size(memory)], ["Encoding", encoding],
      ["TTL", this.mayChange ? make("button", { id: "ttl", title: "Change the time to live", onclick: () => this.editor.expire(left) }, ttl, icon("edit")) : ttl],
    ]), !this.mayChange && make("span", { class: "pill", title: "Changes need the setting http.token" }, icon("lock"), "Read-only"));
  }

  rows() {
    return this.value.page.rows.map((cells) => cells.map(cellOf));
  }

  // Return the index of a list's row. From the tail it is negative, as in LINDEX, so that LPUSH does not change it.
  indexOf(row) {
    const { page, reverse } = this.value;
    return reverse ? -1 - page.offset - row : page.offset + row;
  }

  // Return the elements that an edit can name, one for each row.
  elements(rows) {
    const { type, length } = this.value;
    const isUnique = ({ bytes }) => rows.filter(([other]) => other.bytes === bytes).length === 1;
    return rows.map(([first, second], row) => {
      if (type === "list") {
        const near = isUnique(first) ? [rows[row - 1], rows[row + 1]].filter(Boolean) : [];
        return {
          name: `${this.indexOf(row)}`, value: first.bytes, list_length: length, is_unique: rows.length === length && isUnique(first),
          neighbours: near.map(([{ bytes }]) => btoa(bytes.slice(0, 1024))),
        };
      }
      if (TEXT_TYPES.includes(type)) return { value: first.bytes };
      return ["hash", "zset"].includes(type) ? { name: first.bytes, value: second?.bytes } : { name: first.bytes };
    });
  }

  // Return a function that finds what the page has in the place of an element of this type, if it has all of it.
  finder(type) {
    return ({ name }) => {
      if (this.value?.type !== type || (TEXT_TYPES.includes(type) && this.value.page.next)) return null;
      const rows = this.rows();
      return this.elements(rows).find((each, row) => each.name === name && rows[row].every(isWhole));
    };
  }

  draw(keepScroll) {
    const scrolled = keepScroll ? byId("value").querySelector(".body")?.scrollTop : 0;
    const focused = byId("value").contains(document.activeElement) && document.activeElement.ariaLabel;
    const rows = this.rows();
    if (this.value.is_summary) return this.drawSummary(rows);
    const [tools, content] = TEXT_TYPES.includes(this.value.type) ? this.text(rows[0][0].bytes) : [this.tools(), [queueNote(this.db, this.key), this.groups(), this.table(rows)]];
    const body = make("div", { class: "body" }, content);
    this.drawFacts();
    byId("value").replaceChildren(this.head(), this.facts, make("div", { class: "tools" }, tools), body, this.pager(rows));
    body.scrollTop = scrolled;
    if (focused) byId("value").querySelector(`[aria-label="${CSS.escape(focused)}"]`)?.focus();
  }

  // Draw the facts of a value whose contents cannot be listed. This needs no knowledge of its type.
  drawSummary(rows) {
    const table = fill(make("table", { id: "elements" }), [["Property", "rest"], ["Value", "number"]],
      rows.map(([name, number]) => [name.bytes, count(Number(number.bytes))]));
    this.drawFacts();
    byId("value").replaceChildren(this.head(), this.facts, make("div", { class: "body" }, table));
  }

  text(bytes) {
    const { type, length, page } = this.value;
    const { buttons, text } = viewer(bytes, page.offset ?? 0);
    const [noun, maximum] = type === JSON_TYPE ? ["documents", EDITED_JSON_MAX] : ["strings", this.value.page_size];
    const edit = page.offset || page.next || length > maximum ? make("small", {}, `Only ${noun} up to ${size(maximum)} can be edited here`)
      : make("button", { id: "edit", onclick: () => this.editor.replace(type, { value: bytes }, this.finder(type)) }, icon("edit"), "Edit");
    return [[buttons, this.mayChange && edit], text];
  }

  tools() {
    const { type, reverse } = this.value;
    const restart = (changes) => Object.assign(this, changes).load([""]);
    const filter = make("input", { type: "search", value: this.filter, "aria-label": "Filter", placeholder: `Filter ${NOUNS[type][1]}`, spellcheck: "false", autocapitalize: "off",
      oninput: () => filter.value || restart({ filter: "" }) });
    const onsubmit = (event) => {
      event.preventDefault();
      restart({ filter: filter.value });
    };
    const orders = type === "list" ? LIST_ORDERS[this.nextEnd ?? "unknown"] : ORDERS[type];
    return [
      ["hash", "set", "zset"].includes(type) && make("form", { onsubmit }, make("label", { class: "search" }, icon("search"), filter)),
      orders && !this.filter ? make("div", { class: "segments", role: "group" }, segments(orders, reverse, (value) => restart({ reverse: value }))) : null,
      this.mayChange && make("button", { id: "edit", onclick: () => this.editor.add(type) }, icon("plus"), `Add ${NOUNS[type][0]}`),
    ];
  }

  table(rows) {
    const { type, page, field_ttls_ms: ttls } = this.value;
    const withTtls = ttls.some((ttl) => ttl >= 0);
    const text = "code wrap";
    // For each type: its columns, and the cells of a row.
    const [columns, cellsOf] = {
      list: [[["Index", "number soft"], ["Element", `${text} rest`]], ([value], index) => [count(this.indexOf(index)), preview(value)]],
      hash: [[["Field", `${text} field`], ["Value", `${text} rest`], ...(withTtls ? [["TTL", "number"]] : [])],
        ([name, value], index) => [preview(name), preview(value), ...(withTtls ? [ttls[index] >= 0 ? duration(ttls[index] / 1000) : "–"] : [])]],
      set: [[["Member", `${text} rest`]], ([name]) => [preview(name)]],
      zset: [[["Score", "code number"], ["Member", `${text} rest`]], ([name, score]) => [score && isWhole(score) ? score.bytes : "–", preview(name)]],
      stream: [[["Entry", "code"], ["Fields", `${text} rest`]], streamEntry],
    }[type];
    const elements = this.elements(rows);
    const actions = (cells, index) => {
      const element = elements[index];
      const editable = cells.every(isWhole) && !Object.values(element).includes(undefined);
      return make("span", { class: "actions" },
        editable && type !== "stream" && iconButton("edit", `Edit ${NOUNS[type][0]}`, () => this.editor.replace(type, element, this.finder(type))),
        isWhole(cells[0]) && iconButton("trash", `Remove ${NOUNS[type][0]}`, () => this.editor.remove(type, element, this.finder(type)), { class: "icon risky" }));
    };
    const empty = this.filter ? (page.next ? "No match on this page: the next one continues the search" : "No match") : `No ${NOUNS[type][1]}`;
    return fill(make("table", { id: "elements" }), this.mayChange ? [...columns, ["", "buttons"]] : columns,
      rows.map((cells, index) => [...cellsOf(cells, index), ...(this.mayChange ? [actions(cells, index)] : [])]), empty);
  }

  groups() {
    const rows = this.value.groups.map((group) =>
      [shown(atob(group.name), { limit: 80 }), count(group.consumers), count(group.pending), count(group.lag), atob(group["last-delivered-id"])]);
    return rows.length > 0 && make("div", { id: "groups" }, fill(make("table"),
      [["Consumer group", "code"], ["Consumers", "number"], ["Pending", "number"], ["Lag", "number"], ["Last delivered", "code rest"]], rows));
  }

  pager(rows) {
    const { type, length, page, page_size: step } = this.value;
    const { starts } = this;
    const indexed = page.offset !== null;
    const [one, many] = NOUNS[type];
    const number = TEXT_TYPES.includes(type) ? rows[0][0].bytes.length : rows.length;
    const isFirst = indexed ? page.offset === 0 : starts.length === 1;
    const single = isFirst && !page.next;
    const where = indexed ? `${sentence(many)} ${count(page.offset + 1)}–${count(page.offset + number)} of ${count(length)}`
      : `Page ${starts.length} · ${count(number)} of ${counted(length, one, many)}`;
    const previous = starts.length > 1 ? starts.slice(0, -1) : [`${Math.max(page.offset - step, 0)}`];
    const turn = (name, disabled, to) => iconButton(name, `${sentence(name)} page`, () => this.load(to), { disabled });
    return make("div", { class: "foot" },
      make("span", {}, single && number === length ? counted(length, one, many) : where, !page.complete && make("span", { class: "reason" }, " · the rest is too large to show")),
      !single && make("span", { class: "actions" }, turn("first", isFirst, [""]), turn("previous", isFirst, previous), turn("next", !page.next, [...starts, page.next]),
        indexed && turn("last", !page.next, [`${Math.floor((length - 1) / step) * step}`])));
  }
}
