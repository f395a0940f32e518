// Increments counters with ioredis and its default retries, and fails unless each increment happens once.
// Arguments: the port and the password. Exits when stdin closes.
import assert from "node:assert";
import Redis from "ioredis";

const [port, password] = process.argv.slice(2);
let over = false;
process.stdin.on("end", () => (over = true)).resume();

const results = async (batch) =>
  (await batch.exec()).map(([error, reply]) => {
    assert.ifError(error);
    return reply;
  });
const rounds = {
  blocked: async (redis, key) => (await results(redis.pipeline().incr(key).blpop("nothing", 2))).slice(0, 1),
  long: async (redis, key) => {
    const pairs = Array(50).fill([["incr", key], ["get", "x".repeat(20000)]]);
    return (await results(redis.pipeline(pairs.flat()))).filter((reply) => reply !== null);
  },
  script: (redis, key) => results(redis.multi().increment(key)),
};

async function count([name, round]) {
  const redis = new Redis({ port: Number(port), host: "127.0.0.1", password, db: 2 });
  redis.on("error", () => {});
  redis.defineCommand("increment", { numberOfKeys: 1, lua: "return redis.call('INCR', KEYS[1])" });
  const key = `ioredis ${name}`;
  let expected = 0;
  while (!over) {
    for (const value of await round(redis, key)) assert.equal(value, ++expected, name);
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
  assert.equal(await redis.get(key), expected, name);
}

await Promise.all(Object.entries(rounds).map(count));
process.exit();
