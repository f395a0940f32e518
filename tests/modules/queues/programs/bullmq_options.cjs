// BullMQ with a prefix, priorities, a delay, a flow and a limiter. `count` counts the unfinished jobs.
const { FlowProducer, Queue, Worker } = require("bullmq");

const options = { connection: { url: process.env.REDIS_URL }, prefix: "{shop}" };
const main = async (role) => {
  if (role === "work") {
    const limiter = { max: 1, duration: 600_000 };
    const hang = () => new Promise(() => {});
    return new Worker("mail", hang, { ...options, limiter, lockDuration: 4000, skipStalledCheck: true });
  }
  const queue = new Queue("mail", options);
  if (role === "count") {
    console.log(`${(await queue.count()) + (await queue.getActiveCount())}`);
  } else {
    for (const each of [{}, { priority: 5 }, { delay: 3_600_000 }]) await queue.add("send", {}, each);
    const flows = new FlowProducer(options);
    await flows.add({ name: "parent", queueName: "mail", children: [{ name: "child", queueName: "mail" }] });
    await flows.close();
  }
  await queue.close();
};
main(process.argv[2]);
