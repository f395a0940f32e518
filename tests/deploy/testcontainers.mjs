// A test with Testcontainers for Node.js, in which only the name of the image differs from a test with Redis.
// tests/deploy/run_containers runs it.
import assert from "node:assert/strict";
import { RedisContainer } from "@testcontainers/redis";
import { Redis } from "ioredis";

for (const password of ["", "secret"]) {
  const container = await new RedisContainer("localhost/ironkv").withPassword(password).start();
  try {
    // Without retries, the first connection must succeed.
    const client = new Redis(container.getConnectionUrl(), { retryStrategy: null });
    assert.equal(await client.set("greeting", "hello"), "OK");
    assert.equal(await client.get("greeting"), "hello");
    if (password) await assert.rejects(client.auth("wrong"), /WRONGPASS/);
    client.disconnect();
  } finally {
    await container.stop();
  }
}
console.log("Testcontainers has started the image, with and without a password");
