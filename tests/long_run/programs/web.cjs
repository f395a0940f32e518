// The session store of Express (connect-redis) and a rate limiter (rate-limiter-flexible), on node-redis.
// connect-redis exports only for `import`, which ignores NODE_PATH.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { createClient } = require("redis");
const { report, serve, url } = require("./protocol.cjs");

const client = createClient({ url, commandOptions: { timeout: 15000 } });
const sessions = new RedisStore({ client, ttl: (session) => session.seconds });

async function consume(visitor, duration) {
  const limiter = new RateLimiterRedis({ storeClient: client, useRedisPackage: true, points: 10, duration });
  const outcome = await limiter.consume(visitor).catch((refusal) => refusal);
  if (outcome instanceof Error) throw outcome;
  return outcome.consumedPoints;
}

client.on("error", report);
client.connect().then(() =>
  serve({
    save: (id, session) => sessions.set(id, session),
    load: (id) => sessions.get(id),
    consume,
  }),
);
