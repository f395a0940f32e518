// Dialogs, and short notices of success.

import { byId, iconButton, make } from "/console/dom.js";

let fading = 0;

export function toast(text) {
  byId("toast").textContent = text;
  clearTimeout(fading);
  fading = setTimeout(() => { byId("toast").textContent = ""; }, 3500);
}

// Begin an error with a capital letter. Replies of Redis already do.
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export const labelled = (label, ...controls) => make("label", {}, label, controls);

// Open a dialog. If `submit` fails, the dialog shows the error and keeps the input. Without `submit` it only shows.
export function openDialog({ title, body, action, submit, danger = false, wide = false }) {
  const error = make("p", { class: "error", role: "alert", hidden: true });
  const confirm = make("button", { class: danger ? "danger" : "primary", value: "yes" }, action);
  // After a conflict the dialog offers the new state. The second click of a double click must not accept it unseen.
  confirm.onclick = (event) => void (event.detail > 1 && event.preventDefault());
  const note = make("span", { class: "soft", role: "status", hidden: true }, "Sent. Waiting for the result…");
  const close = () => {
    dialog.close();
    dialog.remove(); // the close event comes later
  };
  // A request that was sent cannot be taken back. So the dialog stays open until the answer, and offers no Cancel from then on.
  const setWaiting = (waiting) => {
    confirm.disabled = cancel.disabled = corner.disabled = waiting;
    note.hidden = !waiting;
    cancel.textContent = "Close";
    dialog.setAttribute("closedby", waiting ? "none" : "closerequest");
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    if (confirm.disabled) return;
    error.hidden = true;
    setWaiting(true);
    try {
      await submit();
      close();
    } catch (failure) {
      error.textContent = sentence(failure.message);
      error.hidden = false;
      if (!dialog.open) toast(error.textContent);
    }
    setWaiting(false);
  };
  const onkeydown = (event) => {
    const isShortcut = event.ctrlKey || event.metaKey;
    if (!submit || event.key !== "Enter" || (event.target.tagName === "TEXTAREA" && !isShortcut)) return;
    if (event.repeat) event.preventDefault(); // a held key must not accept the new state unseen either
    else if (isShortcut) form.requestSubmit();
  };
  const cancel = make("button", { type: "button", value: "no", onclick: close }, "Cancel");
  const corner = iconButton("close", "Close", close);
  const form = make("form", { onsubmit: submit ? onsubmit : (event) => event.preventDefault(), onkeydown },
    make("h2", {}, make("span", {}, title), corner), body, error, submit ? make("menu", {}, note, cancel, confirm) : null);
  const oncancel = (event) => void (confirm.disabled && event.preventDefault()); // Escape, in a browser without `closedby`
  const dialog = make("dialog", { class: wide ? "wide" : "", oncancel, onclose: () => dialog.remove() }, form);
  document.body.append(dialog);
  dialog.showModal();
  (form.querySelector("input:not([type=checkbox]), textarea") ?? cancel).focus();
}
