// Helpers that create and update elements. Text is always set as text, never as HTML.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

const nodesOf = (children) => children.flat(Infinity)
  .filter((child) => child !== null && child !== undefined && child !== false)
  .map((child) => (child instanceof Node ? child : document.createTextNode(child)));

// `style` is an object of CSS properties, because the page's policy forbids style attributes in markup.
export function make(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (name === "style") for (const [property, text] of Object.entries(value)) element.style.setProperty(property, text);
    else if (value !== undefined && value !== false) element.setAttribute(name, value);
  }
  for (const child of nodesOf(children)) element.append(child);
  return element;
}

export function svg(tag, attributes, ...children) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

export const icon = (name) => svg("svg", {}, svg("use", { href: `/console/icons.svg#${name}` }));

export const iconButton = (name, label, onclick, more = {}) =>
  make("button", { type: "button", class: "icon", title: label, "aria-label": label, onclick, ...more }, icon(name));

// Buttons of which one is pressed. `choices`: [value, label].
export const segments = (choices, chosen, choose) => choices.map(([value, label]) =>
  make("button", { type: "button", value, "aria-pressed": `${value === chosen}`, onclick: () => choose(value) }, label));

export const dot = (colour) => make("span", { class: "dot", style: { "--colour": colour ?? "" } });

export const bar = (part, kind = "") =>
  make("span", { class: `bar ${kind}`, style: { "--part": `${(100 * part).toFixed(1)}%` } });

// Figures with their names above them. `pairs`: [name, value].
export const figures = (pairs) => make("dl", { class: "figures" },
  pairs.map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, value))));

// Make the children of `parent` equal to the given ones, and keep the elements that are there. So the focus, a
// selection and a click in progress survive the redraw of each second. Of the handlers, only `onclick` is renewed.
export function update(parent, ...children) {
  const fresh = nodesOf(children);
  const present = [...parent.childNodes];
  fresh.forEach((node, index) => {
    const old = present[index];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Text) old.data === node.data || (old.data = node.data);
    else adopt(old, node);
  });
  for (const old of present.slice(fresh.length)) old.remove();
}

function adopt(old, fresh) {
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (name === "style") old.style.cssText = fresh.style.cssText;
    else if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  old.onclick = fresh.onclick;
  update(old, [...fresh.childNodes]);
}

// `columns`: [title, class]; `rows`: lists of cells. A head has the class of its column, and so its alignment.
export function fill(table, columns, rows, empty = "") {
  const cell = (tag) => (content, index) => make(tag, { class: columns[index][1] }, content);
  const head = make("thead", {}, make("tr", {}, columns.map(([title]) => title).map(cell("th"))));
  const body = rows.map((cells) => make("tr", {}, cells.map(cell("td"))));
  const notice = make("tr", {}, make("td", { class: "empty", colspan: columns.length }, empty));
  update(table, rows.length ? head : null, make("tbody", {}, rows.length ? body : notice));
  return table;
}
