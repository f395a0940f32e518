// Viewer of a string or an element: as text, as indented JSON, or in hexadecimal.

import { decode, encode, hex, isBinary, shown } from "/console/bytes.js";
import { make, segments, update } from "/console/dom.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"(\s*:)?|[[{]\s*[\]}]|[^\s"[\]{},]+|\S/g;
const INDENT_MAX = 40;
const JSON_MAX = 256 << 10;

function isJson(bytes) {
  if (bytes.length > JSON_MAX || !/^\s*[[{]/.test(bytes) || decode(bytes).includes("\ufffd")) return false;
  try {
    JSON.parse(decode(bytes));
    return true;
  } catch {
    return false;
  }
}

// Indent the tokens as they are. JSON.parse and JSON.stringify would round large integers and reorder fields.
function json(bytes) {
  let depth = 0;
  const newline = (step) => `\n${"  ".repeat(Math.min((depth += step), INDENT_MAX))}`;
  return [...decode(bytes).matchAll(TOKEN)].map(([token, colon]) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    if (colon) return [make("span", { class: "json-name" }, token.slice(0, -colon.length)), ": "];
    return make("span", { class: token[0] === '"' ? "json-text" : "json-literal" }, token);
  });
}

// Return the bytes of JSON text with line breaks and indentation, for an editor.
export const indented = (bytes) => (isJson(bytes) ? encode(make("code", {}, json(bytes)).textContent) : bytes);

function dump(bytes, offset) {
  const width = innerWidth < 760 ? 8 : 16;
  const lines = [];
  for (let at = 0; at < bytes.length; at += width) {
    const part = bytes.slice(at, at + width);
    lines.push(`${(offset + at).toString(16).padStart(8, "0")}  ${[...part].map(hex).join(" ").padEnd(3 * width)} ${part.replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

// Return the buttons that choose a format, and the text. `offset` is that of the first byte in the whole value.
export function viewer(bytes, offset = 0) {
  const formats = [["text", "Text"], ...(isJson(bytes) ? [["json", "JSON"]] : []), ["hex", "Hex"]];
  const buttons = make("div", { class: "segments", role: "group", "aria-label": "Format" });
  const text = make("pre", { tabindex: 0 });
  const choose = (format) => {
    const content = { text: () => shown(bytes, { limit: bytes.length, multiline: true }), json: () => json(bytes), hex: () => dump(bytes, offset) }[format]();
    text.className = `viewer ${format}`;
    text.replaceChildren(make("code", {}, content));
    update(buttons, segments(formats, format, choose));
  };
  choose(formats.length > 2 ? "json" : isBinary(bytes) ? "hex" : "text");
  return { buttons, text };
}
