// Keys and values. The page holds them as strings with one character for each byte, as `atob` returns them, and
// decodes them only for display. So binary data survives unchanged.

import { make } from "/console/dom.js";

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
// A run of well-formed UTF-8 (RFC 3629, section 4), or else one byte.
const UTF8 = /((?:[\0-\x7f]|[\xc2-\xdf][\x80-\xbf]|\xe0[\xa0-\xbf][\x80-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]{2}|\xed[\x80-\x9f][\x80-\xbf]|\xf0[\x90-\xbf][\x80-\xbf]{2}|[\xf1-\xf3][\x80-\xbf]{3}|\xf4[\x80-\x8f][\x80-\xbf]{2}){1,1000})|[^]/g;
// Characters that are invisible or change the direction of the text. The joiner is a part of many emoji.
const INVISIBLE = /((?!\u200d)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;
const NAMED = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const MARKS_MAX = 2000;

export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
const escape = (bytes) => [...bytes].map((byte) => NAMED[byte] ?? `\\x${hex(byte)}`).join("");

export const decode = (bytes) => decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
export const encode = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

// Return alternately text and escapes, as [text, is an escape]. `multiline` keeps line breaks and tabs.
function pieces(bytes, multiline) {
  const found = [];
  const add = (text, escaped) => {
    if (found.at(-1)?.[1] === escaped) found.at(-1)[0] += text;
    else if (text) found.push([text, escaped]);
  };
  for (const [run, valid] of bytes.matchAll(UTF8)) {
    if (!valid) add(escape(run), true);
    else decode(run).split(INVISIBLE).forEach((part, index) => {
      if (index % 2 === 0 || (multiline && "\n\t".includes(part))) part && add(part, false);
      else add(escape(encode(part)), true);
    });
  }
  return found;
}

// Return whether an input field can hold the bytes without escapes.
export const isText = (bytes, multiline) => pieces(bytes, multiline).every(([, escaped]) => !escaped);

// Return whether the bytes are better read in hexadecimal.
export const isBinary = (bytes) => /[\0-\x08\x0e-\x1a]/.test(bytes) || decode(bytes).slice(1, -1).includes("\ufffd");

// Return nodes that show the first `limit` bytes. Escapes are marked, so that they differ from a real backslash.
export function shown(bytes, { limit = 300, multiline = false } = {}) {
  if (!bytes) return make("span", { class: "mark" }, "(empty)");
  let end = limit;
  while (end > limit - 3 && /[\x80-\xbf]/.test(bytes[end] ?? "")) end -= 1; // not within a character
  const found = pieces(bytes.slice(0, end), multiline);
  const nodes = found.length > MARKS_MAX ? [found.map(([text]) => text).join("")]
    : found.map(([text, escaped]) => (escaped ? make("span", { class: "mark" }, text) : text));
  return bytes.length > end ? [...nodes, make("span", { class: "mark" }, "…")] : nodes;
}

// Return the bytes as text with the escapes of redis-cli. `unescaped` is the inverse.
export const escaped = (bytes, multiline = false) =>
  pieces(bytes, multiline).map(([text, isEscape]) => (isEscape ? text : text.replaceAll("\\", "\\\\"))).join("");

export const unescaped = (text) => encode(text).replace(/\\(x[0-9a-fA-F]{2}|[^]|$)/g, (_, code) => {
  if (code.length === 3) return String.fromCharCode(parseInt(code.slice(1), 16));
  const byte = { n: "\n", r: "\r", t: "\t", "\\": "\\", '"': '"' }[code];
  if (!byte) throw new Error("A backslash must begin one of the escapes \\xHH, \\n, \\r, \\t and \\\\.");
  return byte;
});

// Return the MATCH pattern for a filter; \xHH stands for a byte. A filter with * or ? is a pattern. Any other is text
// that may occur anywhere, with its brackets and backslashes, as in `mail[eu]` or `App\Jobs`.
export function patternOf(filter) {
  const isPattern = /[*?]/.test(filter.replace(/\\[^]/g, ""));
  const pattern = encode(filter).replace(/\\(?:x[0-9a-fA-F]{2}|[nrt]|[\\*?[\]])?|[[\]]/g, (found) => {
    if (/^\\[xnrt]/.test(found)) return `\\${unescaped(found)}`;
    return found.length === 1 && !isPattern ? `\\${found}` : found;
  });
  return isPattern ? pattern : `*${pattern}*`;
}

// Return the names, in base64, that a filter spells out: as it is typed, and with its escapes resolved.
export function exactNames(filter) {
  const names = new Set(filter ? [encode(filter)] : []);
  try {
    if (filter) names.add(unescaped(filter));
  } catch {
    // its backslashes are no escapes
  }
  return [...names].map((name) => btoa(name));
}

export const prefixFilter = (prefix) => `${escaped(prefix).replace(/[*?[\]]/g, "\\$&")}*`;
