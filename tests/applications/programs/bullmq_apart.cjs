// BullMQ with its producer and its worker in separate processes. Each tenth job fails at its first run.
const { Queue, Worker } = require("bullmq");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

const options = { connection: { url } };
if (process.argv[2] === "worker") {
  const work = async (job) => {
    if (job.data.number % 10 === 0 && job.attemptsMade === 0) throw new Error("the first run");
    record(job.data.number);
  };
  logTrouble(new Worker("work", work, options), "error", "stalled");
} else {
  const queue = new Queue("work", options);
  logTrouble(queue, "error");
  produce((number, payload) => queue.add("record", { number, payload }, { attempts: 2, backoff: 1000 }));
}
