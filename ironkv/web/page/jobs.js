// What the other tabs know about queues: which keys belong to one, and what a job is called.

import { jobsAddress } from "/console/address.js";
import { post } from "/console/api.js";
import { make } from "/console/dom.js";

const ENDS = { left: "head", right: "tail" };
const NAMED_MAX = 100;
const IDS_ONLY = ["RQ", "Dramatiq", "BullMQ", "arq", "SAQ"];
let queues = [];
let ownShard = "";
// [task, id] by element, for the page of the Keys tab that was loaded last.
let names = new Map();

export function learnQueues(mine) {
  queues = mine.queues?.rows ?? [];
  ownShard = mine.shards?.shard ?? "";
}

// Return the queue that a finding names, if this node has it. Stuck queues come first.
export const queueTitled = (title, shard) => (shard && shard !== ownShard ? undefined
  : queues.find(({ name, db }) => (db ? `${name} in database ${db}` : name) === title));

const queueAt = (db, key) => queues.find((queue) => queue.db === db && atob(queue.key) === key);

// Ask the node's decoders which of these elements are whole jobs. Without an answer, they are shown as bytes.
export async function learnJobs(elements) {
  const asked = elements.filter((bytes) => bytes.startsWith("{")).slice(0, NAMED_MAX);
  const found = asked.length ? await post("/api/jobs/names", { elements: asked.map((bytes) => btoa(bytes)) }).catch(() => []) : [];
  names = new Map(asked.map((bytes, index) => [bytes, found[index]]));
}

// Return the name and the id of the job that an element holds, or null. Celery's jobs all begin with the same base64.
export function jobLabel(bytes) {
  const [name, id] = names.get(bytes) ?? [];
  return name ? [make("b", {}, name), " ", make("span", { class: "soft" }, id)] : null;
}

// Return the end of a list from which workers take the next job: "head", "tail", or null if that is not known.
// The libraries that store whole jobs all add them with LPUSH, and take them with BRPOP.
export const nextEndOf = (db, key, elements) => (elements.some((bytes) => names.get(bytes)) ? "tail" : ENDS[queueAt(db, key)?.next_end] ?? null);

export function queueNote(db, key) {
  const queue = queueAt(db, key);
  return queue && make("p", { class: "note" }, make("span", {}, `This key belongs to the queue ${queue.name}. `, make("a", { href: jobsAddress(queue) }, "Show its jobs")));
}

export function removalWarning(db, key) {
  const queue = queueAt(db, key);
  return IDS_ONLY.includes(queue?.kind) && make("p", { class: "note warn" },
    `This is only the id of a job in the queue ${queue.name}, and the job's data would stay behind. The Queues tab shows the job, and removes all of it.`);
}
