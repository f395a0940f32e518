// BullMQ, with the whole queue under one hash tag. It keeps completed jobs until a job asks for their removal.
const { Queue, Worker } = require("bullmq");
const { report, role, say, serve, url } = require("./protocol.cjs");

const options = { connection: { url }, prefix: "{bull}" };

if (role === "worker") {
  const worker = new Worker("work", async (job) => say({ done: job.data }), { ...options, concurrency: 40 });
  worker.on("error", report);
  worker.on("failed", (job, error) => report(error));
  process.on("SIGTERM", () => worker.close().then(() => process.exit()));
  serve({});
} else {
  const queue = new Queue("work", options);
  queue.on("error", report);
  queue.on("ioredis:close", () => report("the connection was closed")); // ioredis would hide that
  const jobOf = (data) => ({ name: "mail", data, opts: { delay: data.length % 10 === 0 ? 500 : 0 } });
  serve({
    async submit(payloads) {
      await queue.addBulk(payloads.map(jobOf));
    },
    async submitAndTrim([payload], count) {
      await queue.add("mail", payload, { removeOnComplete: { count } });
    },
    countCompleted: () => queue.getCompletedCount(),
  });
}
