// Runs jobs that do nothing through BullMQ, and prints the number of jobs per second: node bullmq.cjs PORT JOBS
const { Queue, Worker } = require("bullmq");

const CALLERS = 16;
const WORKERS = 4;
const JOBS_PER_WORKER = 10;
const DATA = { to: "user@example.org", template: "welcome", text: "x".repeat(200) };

const [port, jobs] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const queue = new Queue("mail", { connection });
  const options = { connection, concurrency: JOBS_PER_WORKER };
  const workers = Array.from({ length: WORKERS }, () => new Worker("mail", async () => "sent", options));
  const parts = [queue, ...workers];
  parts.forEach((part) => part.on("error", fail));
  await Promise.all(parts.map((part) => part.waitUntilReady()));

  let completed = 0;
  const allCompleted = new Promise((resolve) => {
    workers.forEach((worker) => worker.on("completed", () => ++completed === jobs && resolve()));
  });
  let added = 0;
  async function addJobs() {
    while (added++ < jobs) await queue.add("welcome", DATA, { removeOnComplete: 1000 });
  }

  const began = performance.now();
  await Promise.all([allCompleted, ...Array.from({ length: CALLERS }, addJobs)]);
  console.log(jobs / ((performance.now() - began) / 1000));
  await Promise.all(parts.map((part) => part.close()));
}

main().catch(fail);
