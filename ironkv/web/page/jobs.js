// Jobs in the Keys tab: which end of a list holds the next job, and what a job is called.

import { decode, encode, shown } from "/console/bytes.js";
import { make } from "/console/dom.js";

// For each library whose lists hold whole jobs, a function that returns [name, id] from a job's JSON.
// Celery and Sidekiq both add jobs with LPUSH, and take them with BRPOP.
const FORMATS = [
  (job) => job.properties?.delivery_tag && [job.headers?.task, job.headers?.id],
  (job) => [job.wrapped ?? job.class, job.jid],
];

const ENDS = { left: "head", right: "tail" };
let queues = [];

export function learnQueues(mine) {
  queues = mine.queues?.rows ?? [];
}

function nameAndId(bytes) {
  if (!bytes.startsWith("{")) return null;
  try {
    const job = JSON.parse(decode(bytes));
    return FORMATS.map((format) => format(job)).find((found) => found?.every?.((each) => typeof each === "string")) ?? null;
  } catch {
    return null;
  }
}

// Return the name and the id of the job that an element holds, or null. Celery's jobs all begin with the same base64.
export function jobLabel(bytes) {
  const [name, id] = nameAndId(bytes)?.map((text) => shown(encode(text), { limit: 120 })) ?? [];
  return name ? [make("b", {}, name), " ", make("span", { class: "soft" }, id)] : null;
}

// Return the end of a list from which workers take the next job: "head", "tail", or null if that is not known.
export function nextEndOf(db, key, elements) {
  if (elements.some(nameAndId)) return "tail";
  return ENDS[queues.find((queue) => queue.db === db && atob(queue.key) === key)?.next_end] ?? null;
}
