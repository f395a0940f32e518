// BullMQ: a queue, a worker, and the events that report each job as finished.
const { setTimeout } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const prefix = process.env.REMEDY ? `{bull-${process.env.REMEDY}}` : "bull";
const options = { connection: { url }, prefix };
// The code from the guide, if the campaign passes it, defines the options of the queue and the worker.
const code = process.env.SETTINGS?.replace(/redis:\/\/127.0.0.1:(\d+)\/\d+/g, (_, port) =>
  port === "6379" ? url : (process.env.FAIL_FAST_URL ?? url),
);
const { queueOptions, workerOptions } = code ? new Function(`${code}; return { queueOptions, workerOptions };`)() : {};
const queue = new Queue("work", queueOptions ?? options);
const events = new QueueEvents("work", workerOptions ?? options);
const work = async (job) => {
  await setTimeout(1000 * (process.env.JOB_S ?? 0));
  record(job.data.number);
};
const worker = new Worker("work", work, workerOptions ?? {
  connection: { url: process.env.WORKER_URL },
  prefix,
});
logTrouble(queue, "error");
logTrouble(events, "error", "failed", "stalled");
logTrouble(worker, "error", "failed", "stalled", "ioredis:close");
produce((number, payload) => queue.add("record", { number, payload }));
