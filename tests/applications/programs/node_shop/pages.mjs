// More pages, which the test appends to the guide's web.mjs.
app.post("/account/login/:name", (request, response, next) => {
  request.session.name = request.params.name;
  request.session.save((error) => (error ? next(error) : response.send("OK")));
});

app.post("/account/name", (request, response) => response.send(request.session.name));

app.post("/announce/:text", (request, response) => {
  io.emit("news", request.params.text);
  response.send("OK");
});

const counter = ironkv.createRateLimiter({ keyPrefix: "counter", points: 1000, duration: 3600 });
app.post("/count", async (request, response) => response.send(`${(await counter.consume("all")).consumedPoints}`));

app.post("/mail-while-reconnecting/:to", (request, response) => {
  // ioredis reports a closed connection with the first event, and node-redis with the second.
  const closed = new Promise((resolve) => mail.once("ioredis:close", resolve).once("error", resolve));
  closed.then(() => mail.add("welcome", request.params));
  response.send("OK");
});

app.use((error, request, response, next) => response.send(`error ${error}`));
