// BullMQ: a queue, a worker, and the events that report each job as finished.
const { Queue, QueueEvents, Worker } = require("bullmq");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const prefix = process.env.REMEDY ? "{bull}" : "bull";
const options = { connection: { url }, prefix };
const queue = new Queue("work", options);
const events = new QueueEvents("work", options);
const worker = new Worker("work", async (job) => record(job.data.number), {
  connection: { url: process.env.WORKER_URL },
  prefix,
});
logTrouble(queue, "error");
logTrouble(events, "error", "failed", "stalled");
logTrouble(worker, "error", "failed", "stalled", "ioredis:close");
produce((number) => queue.add("record", { number }));
