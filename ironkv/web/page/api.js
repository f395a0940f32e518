// Requests to this node. The token is kept only while this browser tab stays on this node's console.

import { encode } from "/console/bytes.js";

const TOKEN = "ironkv-token";
// The node gives up a command after 30 s. Its answer says more than a timeout here could.
const COMMAND_MS = 40000;

export class Refused extends Error {
  constructor(status, text) {
    super(text.trim() || `the node returned status ${status}`);
    this.status = status;
  }
}

// Each node's console has a storage of its own, which a logout at another node cannot reach. So a tab has at
// most one login: it survives a reload, and ends when the tab goes anywhere else.
addEventListener("pageswap", (event) => {
  if (event.activation?.navigationType !== "reload") sessionStorage.clear();
});
// Without that event, in an older browser or after a crash, the login ends when the tab comes back.
if (performance.getEntriesByType("navigation")[0]?.type !== "reload") sessionStorage.clear();
// Back may revive the page from the browser's cache, with all the data that it has shown.
addEventListener("pageshow", (event) => event.persisted && logOut());

export function logOut() {
  sessionStorage.clear();
  location.reload();
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const setToken = (token) => sessionStorage.setItem(TOKEN, token);

export async function ask(path, { method = "GET", wait = 4000, body, signal } = {}) {
  const headers = hasToken() ? { Authorization: `Bearer ${encode(sessionStorage.getItem(TOKEN))}` } : {};
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const timeout = AbortSignal.timeout(wait);
  const answer = await fetch(path, { method, headers, body: JSON.stringify(body), signal: signal ? AbortSignal.any([signal, timeout]) : timeout });
  if (!answer.ok) throw new Refused(answer.status, await answer.text());
  return answer.json();
}

export const post = (path, body) => ask(path, { method: "POST", body, wait: COMMAND_MS });

// Send a request that changes something. It is never repeated: without an answer, its outcome is unknown.
export async function change(path, body, { wait = COMMAND_MS, signal } = {}) {
  try {
    return await ask(path, { method: "POST", body, wait, signal });
  } catch (error) {
    throw error instanceof Refused ? error : new Error(`the node did not answer (${error.message}), so the outcome is unknown`);
  }
}
