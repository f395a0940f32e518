// The reader's job. Like all programs of the site, it appends a word to the file `done`.
import { appendFileSync } from "node:fs";

export const record = (word) => appendFileSync("done", `${word}\n`);

let hasFrozen = false; // a repeated job must not signal a process ID that has been reused

export function sendMail(kind, to) {
  // The job for `freeze-4711` freezes that process, the proxy, so the worker's next request stays in flight.
  if (to.startsWith("freeze-") && !hasFrozen) {
    hasFrozen = true;
    process.kill(Number(to.split("-")[1]), "SIGSTOP");
  }
  record(`${kind}-${to}`);
  return `${kind}-${to}`;
}
