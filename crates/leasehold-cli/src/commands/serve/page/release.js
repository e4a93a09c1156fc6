// The dialog that force-releases a lock.

import { count, find, make, printable, process, stateBadge } from "./show.js";
import { Refused, hasToken, keepToken, request } from "./stream.js";

const dialog = find("confirm", HTMLDialogElement);
const atOnce = find("at-once", HTMLInputElement);
const person = find("person", HTMLInputElement);
const token = find("confirm-token", HTMLInputElement);
const tokenField = find("token-again", HTMLElement);
const answer = find("answer", HTMLElement);
const cancel = find("cancel", HTMLButtonElement);
const go = find("go", HTMLButtonElement);

let name = "";
/**
 * The claims that the dialog names. The server revokes no others.
 * @type {string[]}
 */
let holders = [];
/** True while a request is in flight. The server cannot take it back, so the dialog then stays open. */
let isPending = false;

/**
 * Asks whether the lock is to be force-released from the holders in this view.
 * @param {import("./lock.js").LockPage} view
 */
export function confirmRelease(view) {
  name = view.name;
  holders = view.holders.flatMap((bar) => bar.claim ?? []);
  find("confirm-name", HTMLElement).textContent = printable(name);
  const items = view.holders.map((bar) => {
    const item = make("li");
    item.append(stateBadge(bar), " ", process(bar));
    return item;
  });
  const unlisted = view.held - view.holders.length;
  if (unlisted > 0) items.push(make("li", `${count(unlisted)} more holders are not listed, and are not revoked.`, "soft"));
  find("confirm-holders", HTMLElement).replaceChildren(...items);
  atOnce.checked = false;
  find("danger", HTMLElement).hidden = true;
  tokenField.hidden = hasToken();
  token.value = "";
  answer.textContent = "";
  go.hidden = false;
  cancel.textContent = "Cancel";
  dialog.showModal();
  person.focus();
}

/** Closes the dialog, unless its request is under way. */
export function dismissRelease() {
  if (!isPending) dialog.close();
}

/** @param {boolean} value */
function setPending(value) {
  isPending = value;
  dialog.setAttribute("closedby", value ? "none" : "closerequest");
  // `disabled` would drop the keyboard's focus.
  for (const button of [cancel, go]) button.ariaDisabled = String(value);
}

async function release() {
  const typed = token.value.trim() || undefined;
  const lock = printable(name);
  setPending(true);
  answer.textContent = `Force-releasing ${lock}… This cannot be cancelled.`;
  try {
    const order = `name=${encodeURIComponent(name)}&by=${encodeURIComponent(person.value)}&now=${atOnce.checked}&holders=${holders}`;
    const done = await request(`release?${order}`, { method: "POST" }, typed);
    if (typed) keepToken(typed);
    answer.textContent = `${lock}: ${await done.text()}`;
    cancel.textContent = "Close";
    cancel.focus();
    go.hidden = true;
  } catch (error) {
    const reason = error instanceof Refused ? error.message : "no response from leasehold serve, so the holders may or may not be revoked";
    answer.textContent = `${lock}: ${reason}`;
    if (error instanceof Refused && error.needsToken) {
      tokenField.hidden = false;
      token.value = "";
      token.focus();
    }
  } finally {
    setPending(false);
  }
}

atOnce.addEventListener("change", () => {
  find("danger", HTMLElement).hidden = !atOnce.checked;
});
cancel.addEventListener("click", dismissRelease);
dialog.addEventListener("submit", (event) => {
  event.preventDefault();
  if (!isPending && !go.hidden) void release();
});
dialog.addEventListener("close", () => {
  // Not every browser supports `closedby`.
  if (isPending) return dialog.showModal();
  // The button that opened the dialog is gone once the lock is free.
  if (!find("take", HTMLButtonElement).offsetParent) find("name", HTMLElement).focus();
});
