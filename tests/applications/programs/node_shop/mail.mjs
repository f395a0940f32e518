// The reader's job. Like all programs of the site, it appends a word to the file `done`.
import { appendFileSync } from "node:fs";

export const record = (word) => appendFileSync("done", `${word}\n`);

export function sendMail(kind, to) {
  record(`${kind}-${to}`);
  return `${kind}-${to}`;
}
