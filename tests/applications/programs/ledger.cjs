// What the Node.js programs share with the campaign.
const { randomBytes } = require("node:crypto");
const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");

exports.url = process.env.URL;
exports.note = (suffix, line) => appendFileSync(process.env.DONE + suffix, `${line}\n`);
exports.record = (number) => exports.note("", number);
exports.produce = async (submit) => {
  for await (const line of createInterface({ input: process.stdin })) {
    const [number, , , size = 0] = line.split(" ").map(Number);
    submit(number, `job#${number}#${randomBytes(size >> 1).toString("hex")}`).then(
      () => console.log(`${number}`),
      (error) => {
        console.error(error);
        console.log(`${number} failed`);
      },
    );
  }
};
exports.logTrouble = (emitter, ...events) => {
  for (const event of events) emitter.on(event, (...details) => console.error(`error: ${event}`, ...details));
};
