// Tree of the keys that SCAN has returned so far, by the parts between colons, or else by their leading words.

import { keysAddress } from "/console/address.js";
import { post } from "/console/api.js";
import { exactNames, patternOf, shown } from "/console/bytes.js";
import { sentence } from "/console/dialog.js";
import { byId, icon, make, update } from "/console/dom.js";
import { count, counted, duration } from "/console/format.js";

// One click scans until it has found or visited so many keys.
const FOUND_MAX = 10_000;
const VISITED_MAX = 200_000;
const ROWS = 100;
const DEPTH_MAX = 12;
const NAMES_BYTES = 1 << 20;
// Words with their separators, as in key_survey.py. The first part of a UUID is no word, even if it has only letters.
const LEADING_WORDS = /^_?(?:(?![a-f]{8}-)[a-z]{1,40}[-_./]){1,8}/i;
const order = new Intl.Collator("en", { numeric: true }).compare;

export const JSON_TYPE = "ReJSON-RL";

export function typeBadge(type) {
  // Redis pads the name of a module's type to nine characters, as in "MBbloom--".
  const name = type === JSON_TYPE ? "json" : (type ?? "").replace(/^MB|-+$/g, "");
  return make("span", { class: `badge ${name}` }, name);
}

// Folder of keys with one prefix. It is divided when it is first opened. A prefix with only one key gets no folder.
class Folder {
  constructor(prefix, keys, depth) {
    Object.assign(this, { prefix, keys, depth });
  }

  // Return the prefix of the subfolder for a key, or "". A folder's name is never empty, so Django's ":1:a" is in ":1".
  prefixOf(key) {
    if (this.depth >= DEPTH_MAX) return "";
    const upToColon = key.slice(0, key.indexOf(":", this.prefix.length + 1) + 1);
    return upToColon || (this.depth === 0 && LEADING_WORDS.exec(key)?.[0]) || "";
  }

  get children() {
    if (this.divided) return this.divided;
    const groups = new Map();
    const single = [];
    for (const key of this.keys) {
      const prefix = this.prefixOf(key);
      if (!prefix) single.push(key);
      else if (groups.has(prefix)) groups.get(prefix).push(key);
      else groups.set(prefix, [key]);
    }
    const folders = [];
    for (const [prefix, keys] of groups) {
      if (keys.length > 1) folders.push(new Folder(prefix, keys, this.depth + 1));
      else single.push(keys[0]);
    }
    this.divided = [...folders.sort((a, b) => order(a.prefix, b.prefix)), ...single.sort(order)];
    return this.divided;
  }
}

export class KeyTree {
  // `opened`: the number of rows shown of each open folder, by prefix. 0 stands for a folder that the user has closed.
  constructor(view, opened) {
    Object.assign(this, { view, opened, cursor: "0", visited: 0, unlisted: 0, total: 0, others: [], error: null, selected: null });
    this.keys = new Set();
    this.facts = new Map(); // {type, deadline} by key, fetched for the rows that are shown
    this.root = new Folder("", [], 0);
    byId("tree").scrollTop = 0;
    this.scan();
  }

  close() {
    this.closed = true;
  }

  get isSmall() {
    return this.cursor === "0" && this.visited <= FOUND_MAX;
  }

  async scan() {
    const { db, filter, type } = this.view;
    const [foundMax, visitedMax] = [this.keys.size + FOUND_MAX, this.visited + VISITED_MAX];
    Object.assign(this, { scanning: true, error: null });
    this.draw();
    try {
      do {
        const page = await post("/api/keys", { db, type, cursor: this.cursor, match: btoa(filter ? patternOf(filter) : "*"), exact: exactNames(filter) });
        for (const key of page.keys) this.keys.add(atob(key));
        this.cursor = page.cursor;
        this.visited += page.visited;
        this.unlisted += page.unlisted;
        this.drawProgress();
      } while (!this.closed && this.cursor !== "0" && this.keys.size < foundMax && this.visited < visitedMax);
    } catch (error) {
      this.error = error.message;
    }
    this.scanning = false;
    this.rebuild();
    this.select(this.selected);
  }

  rebuild() {
    this.root = new Folder("", [...this.keys], 0);
  }

  // Take note of a key's type and deadline, or with null that the key does not exist.
  learn(key, facts) {
    const known = this.keys.has(key);
    if (!facts) this.keys.delete(key);
    else if (!this.view.filter && !this.view.type) this.keys.add(key);
    this.facts.set(key, facts);
    if (known === this.keys.has(key) || this.scanning) return this.draw();
    this.rebuild();
    return this.select(this.selected);
  }

  // Mark a key, and open the folders above it.
  select(key) {
    this.selected = key;
    for (let folder = this.keys.has(key) && this.root; folder instanceof Folder;) {
      const prefix = folder.prefixOf(key);
      const next = folder.children.find((each) => each === key || each.prefix === prefix);
      this.opened.set(folder.prefix, this.opened.get(folder.prefix) || ROWS);
      folder = next;
    }
    this.draw();
    byId("tree").querySelector("[aria-current]")?.scrollIntoView({ block: "nearest" });
  }

  // `total` is the number of keys in this database, and `others` are the other databases with keys: {db, keys}.
  tick(total, others) {
    const hasFirstKeys = this.total === 0 && total > 0 && !this.keys.size;
    Object.assign(this, { total, others });
    if (hasFirstKeys && !this.scanning && this.cursor === "0") this.scan();
    else this.draw();
  }

  async fetchFacts(keys) {
    if (this.fetching || this.error || !keys.length) return;
    let bytes = 0;
    const asked = keys.slice(0, ROWS).filter((key) => (bytes += key.length) < NAMES_BYTES);
    this.fetching = true;
    try {
      const found = await post("/api/types", { db: this.view.db, keys: asked.map((key) => btoa(key)) });
      found.forEach(([type, ttl], index) => {
        if (!this.facts.has(asked[index])) this.facts.set(asked[index], { type, deadline: ttl < 0 ? null : Date.now() + ttl });
      });
    } catch (error) {
      this.error = error.message;
    }
    this.fetching = false;
    this.draw();
  }

  setRows(prefix, rows) {
    this.opened.set(prefix, rows);
    this.draw();
  }

  keyRow(key, { prefix, depth }) {
    const { type, deadline } = this.facts.get(key) ?? {};
    const left = deadline ? (deadline - Date.now()) / 1000 : null;
    const href = keysAddress({ ...this.view, key });
    return make("a", { class: "row", href, style: { "--depth": depth }, "aria-current": key === this.selected && "true" },
      typeBadge(type === "none" ? "gone" : type), make("span", { class: "prefix" }, prefix && shown(prefix, { limit: 200 })),
      make("span", { class: "name" }, shown(key.slice(prefix.length), { limit: 200 })),
      make("small", { title: left !== null && "Time to live when the key was last loaded, counted down" }, left === null ? "" : left > 0 ? duration(left, left < 86400 ? 1 : 2) : "expired"));
  }

  // Return the rows of an open folder, and add the keys without facts to `unknown`.
  rows(folder, limit, unknown) {
    const style = { "--depth": folder.depth };
    const { children } = folder;
    const holdsSelected = (each) => each === this.selected || (each instanceof Folder && this.selected?.startsWith(each.prefix));
    const visible = children.filter((each, index) => index < limit || holdsSelected(each));
    const rows = visible.map((child) => {
      if (!(child instanceof Folder)) {
        if (!this.facts.has(child)) unknown.push(child);
        return this.keyRow(child, folder);
      }
      const open = this.opened.get(child.prefix) ?? (children.length === 1 ? ROWS : 0);
      return [make("button", { class: "row", style, "aria-expanded": `${open > 0}`, onclick: () => this.setRows(child.prefix, open ? 0 : ROWS) },
        icon("next"), icon("folder"), make("span", { class: "name" }, shown(child.prefix.slice(folder.prefix.length, -1), { limit: 200 })),
        make("small", { class: "total" }, count(child.keys.length))), open > 0 && this.rows(child, open, unknown)];
    });
    const hidden = children.length - visible.length;
    return [rows, hidden > 0 && make("button", { class: "row more", style, onclick: () => this.setRows(folder.prefix, limit + ROWS) },
      `Show ${count(Math.min(hidden, ROWS))} more`, hidden > ROWS && ` of ${count(hidden)}`)];
  }

  emptyText() {
    if (this.scanning) return "Scanning …";
    if (this.error) return "The keys could not be read";
    if (this.cursor !== "0") return "No match so far";
    const text = this.view.filter || this.view.type ? `No key in db${this.view.db} matches` : `db${this.view.db} is empty`;
    const links = this.others.map(({ db, keys }, index) =>
      [index > 0 && ", ", make("a", { href: keysAddress({ ...this.view, db, key: null }) }, `db${db} has ${counted(keys, "key")}`)]);
    return links.length ? make("span", {}, `${text}, but `, links) : text;
  }

  draw() {
    if (this.closed) return;
    const unknown = [];
    update(byId("tree"), this.root.keys.length ? this.rows(this.root, this.opened.get("") ?? ROWS, unknown) : make("p", { class: "empty" }, this.emptyText()));
    this.drawProgress();
    this.fetchFacts(unknown);
  }

  drawProgress() {
    if (this.closed) return;
    const partial = this.cursor !== "0";
    const text = [counted(this.keys.size, "key"), partial && `scanned ${count(Math.min(this.visited, this.total))} of ${count(this.total)}`,
      this.unlisted > 0 && `${count(this.unlisted)} not listed, because their names exceed 64 KB`];
    update(byId("scanned"), make("span", { class: this.error ? "reason" : "" }, this.error ? sentence(this.error) : text.filter(Boolean).join(" · ")),
      (partial || this.error !== null) && make("button", { disabled: this.scanning, onclick: () => this.scan() }, this.error ? "Try again" : "Scan more"));
  }
}

byId("tree").addEventListener("keydown", (event) => {
  const row = event.target.closest(".row");
  const toggles = { ArrowRight: "false", ArrowLeft: "true" }[event.key];
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  if (toggles && row?.ariaExpanded === toggles) row.click();
  else if (next) next.focus();
  else return;
  event.preventDefault();
});
