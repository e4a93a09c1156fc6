// Keeps the user's place: the search across a reload, and the scroll position and the focus across views.

import { find, lockLink } from "./show.js";

const table = find("locks", HTMLTableElement);

/**
 * The lock that is on the screen; empty for the overview.
 * @type {string | undefined}
 */
let shown;
let overviewScroll = 0;
/**
 * The index of the first row that "Show more" has requested.
 * @type {number | undefined}
 */
let firstNewRow;

// The browser would restore the position before the view has arrived.
history.scrollRestoration = "manual";

/**
 * Restores the value that a field had before a reload, and keeps its changes.
 * @param {HTMLInputElement | HTMLSelectElement} field
 */
export function keepValue(field) {
  const key = `leasehold-${field.id}`;
  field.value = sessionStorage.getItem(key) ?? field.value;
  field.addEventListener("input", () => sessionStorage.setItem(key, field.value));
}

/** Notes the position in the overview, before another view replaces it. */
export function leaveView() {
  if (shown === "") overviewScroll = scrollY;
}

/** Makes `enterView` move the focus to the first of the rows that are added next. */
export function expectMoreRows() {
  firstNewRow = table.tBodies[0]?.rows.length;
}

/**
 * Sets the scroll position and the focus after a view was drawn.
 * @param {string} lock Empty for the overview.
 */
export function enterView(lock) {
  const previous = shown;
  shown = lock;
  const links = () => [...table.querySelectorAll("a")];
  if (lock && lock !== previous) {
    scrollTo(0, 0);
    find("name", HTMLElement).focus({ preventScroll: true });
  } else if (!lock && previous) {
    scrollTo(0, overviewScroll);
    const { href } = lockLink(previous);
    const row = links().find((link) => link.href === href);
    if (row) row.focus();
    else find("locks-title", HTMLElement).focus({ preventScroll: true });
  } else if (!lock && firstNewRow !== undefined) {
    const row = links()[firstNewRow];
    row?.focus();
    if (row) firstNewRow = undefined;
  }
}
