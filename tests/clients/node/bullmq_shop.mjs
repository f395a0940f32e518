// BullMQ's shop for tests/support/real_jobs.py.
import { Queue, Worker } from "bullmq";

const { port, pathname } = new URL(process.env.REDIS_URL);
const connection = { host: "127.0.0.1", port: Number(port), db: Number(pathname.slice(1)) };
const role = process.argv[2];

if (role === "work") {
  const run = async (job) => {
    await job.log("connecting");
    if (job.data.order === 1041) throw new Error("Connection unexpectedly closed");
    console.log("hanging");
    await new Promise(() => {});
  };
  new Worker("mail", run, { connection, lockDuration: 600_000 });
} else {
  const queue = new Queue("mail", { connection });
  const add = (order, options) => queue.add("sendReceipt", { order, address: "zoë@shop.test" }, { jobId: `order-${order}`, ...options });
  if (role === "before") {
    await add(1045, { delay: 3_600_000 });
    await add(1041);
    await add(1042);
  } else {
    await add(1044, { priority: 6 });
    await add(1043, { deduplication: { id: "receipt" } });
  }
  await queue.close();
}
