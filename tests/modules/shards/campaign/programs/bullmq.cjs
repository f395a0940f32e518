// BullMQ: a job, a delayed one, a retried one and a flow of two queues. REMEDY gives all keys a hash tag.
const assert = require("node:assert");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const options = { connection: { url: process.env.URL }, ...(process.env.REMEDY ? { prefix: "{bull}" } : {}) };

async function double(job) {
  if (job.attemptsMade < (job.data.failures ?? 0)) throw new Error("not yet");
  return 2 * job.data.number;
}

async function main() {
  const queue = new Queue("work", options);
  const events = new QueueEvents("work", options);
  const flows = new FlowProducer(options);
  const workers = [new Worker("work", double, options), new Worker("parts", double, options)];
  for (const each of [queue, events, flows, ...workers]) each.on("error", assert.ifError);
  await events.waitUntilReady();
  const children = [{ name: "child", queueName: "parts", data: { number: 0 } }];
  const jobs = [
    await queue.add("plain", { number: 1 }),
    await queue.add("delayed", { number: 2 }, { delay: 50 }),
    await queue.add("retried", { number: 3, failures: 1 }, { attempts: 2 }),
    (await flows.add({ name: "parent", queueName: "work", data: { number: 4 }, children })).job,
  ];
  assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))), [2, 4, 6, 8]);
  await queue.getJobCounts();
  await Promise.all([...workers, flows, events, queue].map((each) => each.close()));
}

main();
