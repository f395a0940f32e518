// BullMQ with its producer and its worker in separate processes. Each tenth job fails at its first run.
const { randomBytes } = require("node:crypto");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { logTrouble, note, produce, record, url } = require("./ledger.cjs");

// Holds a lock around a job, and caches its outcome, as `_writing` in ledger.py does.
async function writing(client, number, body) {
  note(".began", number);
  try {
    await client.set(`lock:${number}`, 1, "NX", "EX", 60);
    try {
      body();
      await client.set(`cache:${number}`, randomBytes(1000), "EX", 3600);
    } finally {
      await client.del(`lock:${number}`);
    }
  } catch (error) {
    if (/OOM|MISCONF/.test(error.message)) note(".refused", `${number} ${error.message}`);
    throw error;
  }
}

const options = { connection: { url } };
if (process.argv[2] === "worker") {
  const client = process.env.JOBS_WRITE ? new Redis(url) : null;
  const work = async (job) => {
    const { number } = job.data;
    const body = () => {
      if (number % 10 === 0 && job.attemptsMade === 0) throw new Error("the first run");
    };
    await (client ? writing(client, number, body) : body());
    record(number);
    return client ? `result#${number}#` : undefined;
  };
  logTrouble(new Worker("work", work, options), "error", "stalled");
} else {
  const queue = new Queue("work", options);
  logTrouble(queue, "error");
  produce((number, payload) => queue.add("record", { number, payload }, { attempts: 2, backoff: 1000 }));
}
