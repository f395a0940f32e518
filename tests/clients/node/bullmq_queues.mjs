// BullMQ for tests/modules/queues: `fill` queues jobs, and `work` runs them. The job `hang` never ends.
import { Queue, Worker } from "bullmq";

const [port, role] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port), db: 4 };

if (role === "work") {
  const run = async (job) => {
    if (job.name === "fail") throw new Error("as intended");
    if (job.name === "hang") await new Promise(() => {});
  };
  new Worker("thumbnails", run, { connection, lockDuration: 4000 });
} else {
  const queue = new Queue("thumbnails", { connection });
  for (const name of ["fail", "hang", "resize", "resize"]) await queue.add(name, {});
  await queue.add("resize", {}, { priority: 5 });
  await queue.add("resize", {}, { delay: 3_600_000 });
  const paused = new Queue("reports", { connection, prefix: "{shop}" });
  await paused.add("report", {});
  await paused.add("report", {}, { delay: 1 });
  await paused.pause();
  await Promise.all([queue.close(), paused.close()]);
}
