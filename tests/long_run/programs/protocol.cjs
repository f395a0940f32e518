// The Node.js side of the protocol that __init__.py describes.
const { createInterface } = require("node:readline");

const [role, url] = process.argv.slice(2);
const say = (message) => console.log(JSON.stringify(message));
const report = (error) => say({ error: String(error) });

async function serve(functions) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, ...args] = JSON.parse(line);
    try {
      say({ reply: (await functions[name](...args)) ?? null });
    } catch (error) {
      say({ failure: String(error) });
    }
  }
  process.exit();
}

module.exports = { report, role, say, serve, url };
