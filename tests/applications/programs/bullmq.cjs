// BullMQ: a queue, a worker, and the events that report each job as finished.
const { Queue, QueueEvents, Worker } = require("bullmq");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const connection = { url };
const queue = new Queue("work", { connection });
const events = new QueueEvents("work", { connection });
const worker = new Worker("work", async (job) => record(job.data.number), { connection });
logTrouble(queue, "error");
logTrouble(events, "error", "failed", "stalled");
logTrouble(worker, "error", "failed", "stalled", "ioredis:close");
produce((number) => queue.add("record", { number }));
