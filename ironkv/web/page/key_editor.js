// Dialogs that change a key. An element is {name, value, fields} in bytes, as `Element` in key_editor.py.

import { change } from "/console/api.js";
import { decode, encode, escaped, isText, shown, unescaped } from "/console/bytes.js";
import { labelled, openDialog, sentence, toast } from "/console/dialog.js";
import { icon, make } from "/console/dom.js";
import { jobLabel, removalWarning } from "/console/jobs.js";
import { JSON_TYPE } from "/console/key_tree.js";
import { elsewhere } from "/console/shards.js";
import { indented } from "/console/viewer.js";

export const NOUNS = {
  string: ["byte", "bytes"], hash: ["field", "fields"], list: ["element", "elements"],
  set: ["member", "members"], zset: ["member", "members"], stream: ["entry", "entries"], [JSON_TYPE]: ["byte", "bytes"],
};
const TYPES = [["string", "String"], ["hash", "Hash"], ["list", "List"], ["set", "Set"], ["zset", "Sorted set"], ["stream", "Stream"], [JSON_TYPE, "JSON"]];
const UNITS = [[1, "seconds"], [60, "minutes"], [3600, "hours"], [86400, "days"]];

const select = (name, choices) => make("select", { name }, choices.map(([value, label]) => make("option", { value }, label)));
const quote = (bytes) => make("p", { class: "quote" }, shown(bytes));
const quoteElement = (bytes) => make("p", { class: "quote" }, jobLabel(bytes) ?? shown(bytes));
const packed = ({ name = "", value = "", fields = [], ...place }) => ({ name: btoa(name), value: btoa(value), fields: fields.map((each) => btoa(each)), ...place });

// Inputs for bytes. They use escapes if the user asks for it, or if plain text could not hold their first content:
// a browser would change a carriage return, and a byte that is not UTF-8.
class Inputs {
  constructor() {
    this.all = [];
    this.escapes = false;
    this.checkbox = make("input", { type: "checkbox", name: "escapes", onchange: () => this.toggle() });
    this.option = make("label", { class: "check" }, this.checkbox, "Use escapes for binary data: \\x00, \\r, \\\\");
  }

  // Return a labelled input, whose `bytes()` returns its content.
  add(label, name, bytes = "", { rows = 0, ...more } = {}) {
    const input = make(rows ? "textarea" : "input", { name, rows: rows || false, class: "code", spellcheck: "false", autocomplete: "off", autocapitalize: "off", ...more });
    if (!isText(bytes, rows > 0)) this.useEscapes(true);
    this.write(input, bytes);
    this.all.push(input);
    return Object.assign(labelled(label, input), { bytes: () => this.read(input) });
  }

  read(input) {
    return this.escapes ? unescaped(input.value) : encode(input.value);
  }

  write(input, bytes) {
    input.value = this.escapes ? escaped(bytes, input.rows > 0) : decode(bytes);
  }

  useEscapes(wanted) {
    const contents = this.all.map((input) => this.read(input));
    this.escapes = wanted || contents.some((bytes, index) => !isText(bytes, this.all[index].rows > 0));
    for (const [index, input] of this.all.entries()) this.write(input, contents[index]);
    this.checkbox.checked = this.escapes;
  }

  toggle() {
    try {
      this.useEscapes(this.checkbox.checked);
    } catch {
      this.escapes = false; // the text has backslashes that are no escapes: take it literally
    }
  }

  // Return the controls for an element, and a function that reads it. `old` is the element to edit.
  element(type, old) {
    if (type === "stream") return this.entry();
    if (type === JSON_TYPE) return this.document(old);
    const name = { hash: "Field", set: "Member", zset: "Member" }[type];
    const fixed = old && type !== "set";
    const parts = {
      name: name && !fixed && this.add(name, "name", old?.name, { rows: type === "set" ? 4 : 0 }),
      value: type === "zset" ? this.add("Score", "value", old?.value, { required: true })
        : type !== "set" && this.add(type === "list" ? "Element" : "Value", "value", old?.value, { rows: old ? 12 : 5 }),
    };
    const given = Object.entries(parts).filter(([, part]) => part);
    return [[name && fixed ? quote(old.name) : null, given.map(([, part]) => part)], () => Object.fromEntries(given.map(([what, part]) => [what, part.bytes()]))];
  }

  document(old) {
    const text = this.add("JSON", "value", old ? indented(old.value) : "{}", { rows: old ? 16 : 8, required: true });
    return [text, () => ({ value: text.bytes() })];
  }

  entry() {
    const id = this.add("Entry id", "name", "*", { required: true });
    const fields = [];
    const more = make("button", { type: "button", class: "more" }, icon("plus"), "Another field");
    const pair = () => {
      fields.push(this.add("Field", "field"), this.add("Value", "value"));
      return make("div", { class: "columns" }, fields.slice(-2));
    };
    more.onclick = () => more.before(pair());
    const read = () => {
      const all = fields.map((each) => each.bytes());
      // A further pair that was left empty is no field.
      return { name: id.bytes(), fields: all.filter((_, index) => index < 2 || all[index] || all[index ^ 1]) };
    };
    return [[id, pair(), more], read];
  }
}

// Return the controls for a time to live, and a function that reads it in milliseconds, or null for none.
function ttlInput(seconds = null) {
  const amount = make("input", { name: "ttl", type: "number", min: 0.001, step: "any", placeholder: "No expiry", value: seconds === null ? false : Math.max(Math.ceil(seconds), 1) });
  const unit = select("unit", UNITS);
  return [make("div", { class: "columns" }, labelled("Time to live", amount), labelled("Unit", unit)),
    () => (amount.value === "" ? null : Math.round(1000 * amount.value * unit.value))];
}

const send = (db, key, edit) => change("/api/edit", { db, key: btoa(key), edit }).catch((error) => {
  const moved = elsewhere(error.message);
  if (moved) error.message = make("span", {}, moved).textContent;
  throw error;
});

export function createKey(db, done) {
  const inputs = new Inputs();
  const name = inputs.add("Key", "key", "", { required: true });
  const type = select("type", TYPES);
  const box = make("div", { class: "group" });
  const [ttl, readTtl] = ttlInput();
  let readElement;
  type.onchange = () => {
    const [controls, read] = inputs.element(type.value);
    box.replaceChildren(make("div", { class: "group" }, controls));
    readElement = read;
  };
  type.onchange();
  openDialog({
    title: `New key in db${db}`, action: "Create", body: [make("div", { class: "columns" }, name, labelled("Type", type)), box, ttl, inputs.option],
    submit: async () => {
      const key = name.bytes();
      await send(db, key, { do: "create", type: type.value, new: packed(readElement()), ttl_ms: readTtl() });
      toast("Key created");
      done(key);
    },
  });
}

export class KeyEditor {
  // `reload` runs after a change, and after a refusal because of another client's change.
  constructor(db, key, reload) {
    Object.assign(this, { db, key, reload });
  }

  // `edit` returns the request from the dialog's input. `refused` runs after a conflict, once the key is reloaded.
  open({ edit, notice, done = this.reload, refused, ...dialog }) {
    const submit = async () => {
      await send(this.db, this.key, edit()).catch(async (error) => {
        if (error.status === 409) {
          await this.reload();
          refused?.();
        }
        throw error;
      });
      toast(notice);
      done();
    };
    openDialog({ ...dialog, submit });
  }

  // Open a dialog about the element `old`, which `edit` gets. After a conflict, the dialog shows what `current()` finds
  // in the element's place, and applies to that from then on.
  openElement(type, old, current, { body, edit, ...dialog }) {
    let element = old;
    const news = make("div", { id: "news", class: "group", hidden: true });
    const refused = () => {
      const now = current(element);
      if (now && now.value !== element.value) {
        const place = type === "list" ? `At index ${now.name}, the list now has this element` : "It now has this value";
        news.replaceChildren(make("p", {}, `${place}, which you ${dialog.danger ? "remove" : "overwrite"} if you continue:`), quoteElement(now.value));
        news.hidden = false;
        if (dialog.danger) body.hidden = true;
      }
      element = now ?? element;
    };
    this.open({ ...dialog, body: [body, news], edit: () => edit(element), refused });
  }

  replace(type, old, current) {
    const inputs = new Inputs();
    const [controls, read] = inputs.element(type, old);
    const what = { string: "value", [JSON_TYPE]: "document", list: `element ${old.name}`, zset: "score" }[type] ?? NOUNS[type][0];
    this.openElement(type, old, current, {
      title: `Edit ${what}`, action: "Save", notice: "Saved", wide: type !== "zset", body: [controls, type !== "zset" && inputs.option],
      edit: (element) => ({ do: "replace", type, old: packed(element), new: packed(read()) }),
    });
  }

  add(type) {
    const inputs = new Inputs();
    const [controls, read] = inputs.element(type);
    const end = select("end", [["tail", "At the tail (RPUSH)"], ["head", "At the head (LPUSH)"]]);
    this.open({
      title: `Add ${NOUNS[type][0]}`, action: "Add", notice: `${sentence(NOUNS[type][0])} added`, body: [controls, type === "list" && labelled("Position", end), inputs.option],
      edit: () => ({ do: "add", type, new: packed(read()), at_head: end.value === "head" }),
    });
  }

  remove(type, old, current) {
    this.openElement(type, old, type === "list" ? current : () => null, {
      title: `Remove this ${NOUNS[type][0]}?`, action: "Remove", danger: true, notice: `${sentence(NOUNS[type][0])} removed`,
      body: make("div", { class: "group" }, type === "list" ? quoteElement(old.value) : quote(old.name), removalWarning(this.db, this.key)),
      edit: (element) => ({ do: "remove", type, old: packed(type === "list" ? element : { name: element.name }) }),
    });
  }

  expire(seconds) {
    const [controls, read] = ttlInput(seconds);
    this.open({
      title: "Change the time to live", action: "Save", notice: "Saved",
      body: [controls, make("p", { class: "soft" }, "The key is deleted after this time. Leave the field empty to keep the key.")],
      edit: () => ({ do: "expire", ttl_ms: read() }),
    });
  }

  rename(done) {
    const inputs = new Inputs();
    const name = inputs.add("New name", "key", this.key, { required: true });
    this.open({
      title: "Rename key", action: "Rename", notice: "Key renamed", body: [name, inputs.option],
      edit: () => ({ do: "rename", to: btoa(name.bytes()) }), done: () => done(name.bytes()),
    });
  }

  delete(done) {
    this.open({
      title: "Delete this key?", action: "Delete", danger: true, notice: "Key deleted",
      body: [quote(this.key), make("p", { class: "soft" }, `The key is deleted from db${this.db} on all nodes. This cannot be undone.`)],
      edit: () => ({ do: "delete" }), done,
    });
  }
}
