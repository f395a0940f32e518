// Completes one job of the queue "mail", which removes all but 1,000 finished jobs: node bullmq_trim.mjs port
import { Queue, Worker } from "bullmq";

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
await new Queue("mail", { connection }).add("last", {}, { removeOnComplete: { count: 1000 } });
const job = await new Worker("mail", null, { connection }).getNextJob("token");
await job.moveToCompleted("sent", "token", false);
process.exit();
