// Addresses of the console. A key, a filter and a query are in the fragment, which the browser never sends to a server.

import { decode, encode, hex } from "/console/bytes.js";

export const TABS = { "/": "overview", "/queues": "queues", "/keys": "keys", "/indexes": "indexes", "/commands": "commands", "/cluster": "cluster", "/shell": "shell" };

const quote = (bytes) => bytes.replace(/[^\w.:~*-]/g, (byte) => `%${hex(byte).toUpperCase()}`);
const unquote = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));

// Return the address of a view of the keys. `key` is bytes, or null; `filter` is text.
export function keysAddress({ db = 0, filter = "", type = "", key = null }) {
  const parts = [db && `db=${db}`, filter && `filter=${quote(encode(filter))}`, type && `type=${type}`, key !== null && `key=${quote(key)}`];
  return `/keys#${parts.filter(Boolean).join("&")}`.replace(/#$/, "");
}

const fragment = () => new Map(location.hash.slice(1).split("&").map((part) => part.split(/=(.*)/, 2).map(unquote)));

export function keysView() {
  const given = fragment();
  const db = Number(given.get("db"));
  return {
    db: Number.isInteger(db) && db >= 0 && db < 16 ? db : 0,
    filter: decode(given.get("filter") ?? ""),
    type: given.get("type")?.match(/^[a-z]+$/)?.[0] ?? "",
    key: given.get("key") ?? null,
  };
}

// Return the address of a query. `index` is bytes; `query` is text.
export function indexAddress({ index, query = "", offset = 0 }) {
  const parts = [`index=${quote(index)}`, query && `query=${quote(encode(query))}`, offset && `offset=${offset}`];
  return `/indexes#${parts.filter(Boolean).join("&")}`;
}

export function indexView() {
  const given = fragment();
  const offset = Number(given.get("offset"));
  return { index: given.get("index") ?? null, query: decode(given.get("query") ?? ""), offset: Number.isInteger(offset) && offset > 0 ? offset : 0 };
}

// Return the address of the jobs of a queue. `name` is text, as in the table of queues.
export function jobsAddress({ name, kind, db }, stage = "waiting") {
  const parts = [`queue=${quote(encode(name))}`, `kind=${quote(kind)}`, db && `db=${db}`, stage !== "waiting" && `jobs=${stage}`];
  return `/queues#${parts.filter(Boolean).join("&")}`;
}

export const STAGES = ["waiting", "running", "delayed", "failed"];

// Return the queue and the stage that the address names, or null for the table of all queues.
export function jobsView() {
  const given = fragment();
  if (given.get("queue") === undefined) return null;
  const stage = STAGES.find((each) => each === given.get("jobs")) ?? "waiting";
  return { name: decode(given.get("queue")), kind: given.get("kind") ?? "", db: Number(given.get("db") ?? 0), stage };
}

export function go(address) {
  if (address !== location.pathname + location.hash) history.pushState(null, "", address);
  dispatchEvent(new PopStateEvent("popstate"));
}

export const endpoint = (host, port) => `${host.includes(":") ? `[${host}]` : host}:${port}`;
export const consoleOf = (node) => `//${endpoint(node.host, node.http_port)}/`;
