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
  const close = () => {
    dialog.close();
    dialog.remove(); // the close event comes later
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    if (confirm.disabled) return;
    confirm.disabled = error.hidden = true;
    try {
      await submit();
      close();
    } catch (failure) {
      error.textContent = sentence(failure.message);
      error.hidden = false;
      if (!dialog.open) toast(error.textContent);
    }
    confirm.disabled = false;
  };
  const onkeydown = (event) => submit && event.key === "Enter" && (event.ctrlKey || event.metaKey) && form.requestSubmit();
  const cancel = make("button", { type: "button", value: "no", onclick: close }, "Cancel");
  const form = make("form", { onsubmit: submit ? onsubmit : (event) => event.preventDefault(), onkeydown: (event) => void onkeydown(event) },
    make("h2", {}, make("span", {}, title), iconButton("close", "Close", close)), body, error, submit ? make("menu", {}, cancel, confirm) : null);
  const dialog = make("dialog", { class: wide ? "wide" : "", onclose: () => dialog.remove() }, form);
  document.body.append(dialog);
  dialog.showModal();
  (form.querySelector("input:not([type=checkbox]), textarea") ?? cancel).focus();
}
