// BullMQ: a queue, a worker, and the events that report each job as finished.
const { setTimeout } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const prefix = process.env.REMEDY ? `{bull-${process.env.REMEDY}}` : "bull";
const options = { connection: { url }, prefix };
const queue = new Queue("work", options);
const events = new QueueEvents("work", options);
const work = async (job) => {
  await setTimeout(1000 * (process.env.JOB_S ?? 0));
  record(job.data.number);
};
const worker = new Worker("work", work, {
  connection: { url: process.env.WORKER_URL },
  prefix,
});
logTrouble(queue, "error");
logTrouble(events, "error", "failed", "stalled");
logTrouble(worker, "error", "failed", "stalled", "ioredis:close");
produce((number) => queue.add("record", { number }));
