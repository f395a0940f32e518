// Socket.IO: one server broadcasts to the client of another, and must find that client with fetchSockets().
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { logTrouble, produce, record, url } = require("./ledger.cjs");

async function serve() {
  const clients = [createClient({ url }), createClient({ url })];
  for (const client of clients) {
    logTrouble(client, "error", "reconnecting");
    await client.connect();
  }
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(...clients) });
  await once(http.listen(0, "127.0.0.1"), "listening");
  await clients[1].ping(); // its reply follows the confirmations of the adapter's subscriptions
  return { server, port: http.address().port };
}

async function main() {
  const [near, far] = [await serve(), await serve()];
  const browser = io(`http://127.0.0.1:${far.port}`);
  await new Promise((resolve) => browser.once("connect", resolve));
  browser.on("job", record);
  await produce(async (number) => {
    const arrived = new Promise((resolve) => browser.once("job", resolve));
    near.server.emit("job", number);
    await arrived;
    assert.equal((await near.server.fetchSockets()).length, 1);
  });
}

main();
