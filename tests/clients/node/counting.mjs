// ioredis with its default retries increments counters until stdin closes. Argument: the port.
// Prints one JSON object: the acknowledged increments of each counter, and all errors.
import Redis from "ioredis";

const counts = {};
const errors = [];
let over = false;
process.stdin.on("end", () => (over = true)).resume();

async function count(key, waitsForReplies, commands) {
  const redis = new Redis(Number(process.argv[2]), "127.0.0.1").on("error", () => {});
  const sent = [];
  counts[key] = 0;
  while (!over) {
    const pipeline = commands(key);
    const done = redis.pipeline(pipeline).exec().then((replies) => {
      replies.forEach(([error], position) => {
        if (error) errors.push(`${key}: ${error.message}`);
        else if (pipeline[position][0] === "incr") counts[key]++;
      });
    });
    sent.push(done);
    if (waitsForReplies) await done;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  await Promise.all(sent);
}

await Promise.all([
  count("ioredis:stream", false, (key) => [["incr", key], ["incr", key]]),
  count("ioredis:blocking", true, (key) => [["incr", key], ["blpop", "nothing", 2]]),
  count("ioredis:long", true, (key) => Array(250).fill([["incr", key], ["exists", "x".repeat(4000)]]).flat()),
]);
console.log(JSON.stringify({ counts, errors }));
process.exit();
