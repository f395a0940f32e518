// What the Node.js programs share with the campaign.
const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");

exports.url = process.env.URL;
exports.record = (number) => appendFileSync(process.env.DONE, `${number}\n`);
exports.produce = async (submit) => {
  for await (const line of createInterface({ input: process.stdin })) {
    await submit(Number(line));
    console.log(line);
  }
};
exports.logTrouble = (emitter, ...events) => {
  for (const event of events) emitter.on(event, (...details) => console.error(`error: ${event}`, ...details));
};
