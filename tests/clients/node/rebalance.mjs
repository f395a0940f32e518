// Cluster clients of ioredis, node-redis and valkey-glide: counters that must stay exact while slots move.
// Arguments: a port, and the ms of rest between two rounds. Prints a library's name after each of its rounds.
// Exits with an error at the first failure, and otherwise when stdin closes.
import assert from "node:assert/strict";
import { ClusterBatch, GlideClusterClient } from "@valkey/valkey-glide";
import Redis from "ioredis";
import { createCluster } from "redis";

const [port, rest] = process.argv.slice(2).map(Number);
const address = { host: "127.0.0.1", port };
const KEYS = 200;
const INCREMENT = "return redis.call('INCR', KEYS[1])";

const io = new Redis.Cluster([address], { slotsRefreshTimeout: 30_000 });
const node = await createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] }).connect();
const glide = await GlideClusterClient.createClient({
  addresses: [address],
  requestTimeout: 30_000, // the default is 250 ms, too short for a busy machine
  advancedConfiguration: { connectionTimeout: 30_000 },
});
const values = (pairs) => pairs.map(([error, value]) => (error ? assert.fail(error) : value));
// Each step increments the key, and returns its value: a command, a script, a transaction and a pipeline.
const steps = {
  ioredis: [
    (key) => io.incr(key),
    (key) => io.eval(INCREMENT, 1, key),
    async (key) => values(await io.multi().incr(key).set(`${key}:b`, "x").exec())[0],
    async (key) => values(await io.pipeline().incr(key).get(`${key}:b`).exec())[0],
  ],
  "node-redis": [
    (key) => node.incr(key),
    (key) => node.eval(INCREMENT, { keys: [key] }),
    async (key) => (await node.multi().incr(key).set(`${key}:b`, "x").exec())[0],
    async (key) => (await Promise.all([node.incr(key), node.get(`${key}:b`)]))[0],
  ],
  "valkey-glide": [
    (key) => glide.incr(key),
    (key) => glide.customCommand(["EVAL", INCREMENT, "1", key]),
    async (key) => (await glide.exec(new ClusterBatch(true).incr(key).set(`${key}:b`, "x"), true))[0],
    async (key) => (await glide.exec(new ClusterBatch(false).incr(key).get(`${key}:b`), true))[0],
  ],
};
let over = false;
process.stdin.on("end", () => (over = true)).resume();

await Promise.all(Object.entries(steps).map(async ([library, own]) => {
  for (let round = 0; !over; round++) {
    const key = `${library}:{${round % KEYS}}`;
    for (const [index, step] of own.entries()) {
      const reply = await step(key).catch((error) => assert.fail(`${library}, step ${index}: ${error.stack}`));
      assert.equal(reply, own.length * Math.floor(round / KEYS) + index + 1, `${library}, step ${index}`);
    }
    console.log(library);
    await new Promise((resolve) => setTimeout(resolve, rest));
  }
}));
process.exit();
