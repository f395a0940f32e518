// Bull: a queue and its worker.
const Queue = require("bull");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const queue = new Queue("work", url);
queue.process(async (job) => record(job.data.number));
logTrouble(queue, "error", "failed", "stalled", "lock-extension-failed");
produce((number) => queue.add({ number }));
