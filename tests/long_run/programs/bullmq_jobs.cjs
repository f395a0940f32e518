// BullMQ, with the whole queue under one hash tag. It keeps completed jobs until a job asks for their removal.
const { readFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { report, role, say, serve, url } = require("./protocol.cjs");

const page = readFileSync("docs/nodejs.md", "utf8");
const code = page.match(/^(?:const WAITING|export const workerOptions).*?^};/gms).join("\n");
const withUrl = code.replaceAll("export ", "").replace("redis://127.0.0.1:6379/0", url);
const { queueOptions, workerOptions } = new Function(`${withUrl}; return { queueOptions, workerOptions };`)();
const prefix = "{bull}";

async function carryOut(job) {
  if (process.argv.includes("--slow-jobs")) await setTimeout(1000);
  say({ done: job.data });
}

if (role === "worker") {
  const worker = new Worker("work", carryOut, { ...workerOptions, prefix, concurrency: 40 });
  worker.on("error", report);
  worker.on("failed", (job, error) => report(error));
  process.on("SIGTERM", () => worker.close().then(() => process.exit()));
  serve({});
} else {
  // The timeout of the guide is for web requests, and would not outlast a long script.
  const queue = new Queue("work", { ...queueOptions, connection: { url }, prefix });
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
