// The job of jobs.py for BullMQ. With FIRST and LAST, add the jobs with these numbers. Without them, work.
const { appendFileSync, existsSync, writeFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const connection = { url: process.env.URL };

async function work({ data: { number } }) {
  while (number === 3 && !existsSync("go")) {
    writeFileSync("busy", "");
    await sleep(20);
  }
  appendFileSync("done", `${number}\n`);
}

async function add(first, last) {
  const queue = new Queue("work", { connection });
  for (let number = first; number <= last; number++) await queue.add("work", { number });
  await queue.close();
}

if (process.argv.length > 2) {
  add(...process.argv.slice(3, 5).map(Number));
} else {
  const worker = new Worker("work", work, { connection, drainDelay: 1 });
  worker.on("error", console.error);
  process.on("SIGTERM", () => worker.close().then(() => process.exit(0)));
}
