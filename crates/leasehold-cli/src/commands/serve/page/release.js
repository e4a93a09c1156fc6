// The dialog that force-releases a lock.

import { find, printable } from "./show.js";
import { hasToken, keepToken, request } from "./stream.js";

const dialog = find("confirm", HTMLDialogElement);
const atOnce = find("at-once", HTMLInputElement);
const person = find("person", HTMLInputElement);
const token = find("confirm-token", HTMLInputElement);
const answer = find("answer", HTMLElement);
const go = find("go", HTMLButtonElement);

let name = "";
/** @type {string[]} */
let holders = [];

/**
 * Asks whether the lock is to be force-released, if these claims still hold it.
 * @param {string} lock
 * @param {string[]} claims
 */
export function confirmRelease(lock, claims) {
  name = lock;
  holders = claims;
  find("confirm-name", HTMLElement).textContent = printable(lock);
  atOnce.checked = false;
  find("danger", HTMLElement).hidden = true;
  find("token-again", HTMLElement).hidden = hasToken();
  answer.textContent = "";
  go.hidden = false;
  find("cancel", HTMLButtonElement).textContent = "Cancel";
  dialog.showModal();
  person.focus();
}

async function release() {
  if (token.value) keepToken(token.value.trim());
  go.disabled = true;
  try {
    const order = `name=${encodeURIComponent(name)}&by=${encodeURIComponent(person.value)}&now=${atOnce.checked}&holders=${holders}`;
    const done = await request(`release?${order}`, { method: "POST" });
    answer.textContent = await done.text();
    go.hidden = true;
    find("cancel", HTMLButtonElement).textContent = "Close";
  } catch (error) {
    answer.textContent = error instanceof Error ? error.message : String(error);
    find("token-again", HTMLElement).hidden = false;
  } finally {
    go.disabled = false;
  }
}

atOnce.addEventListener("change", () => {
  find("danger", HTMLElement).hidden = !atOnce.checked;
});
find("cancel", HTMLButtonElement).addEventListener("click", () => dialog.close());
go.addEventListener("click", () => void release());
