// The overview: tiles, deadlocks, events and the table of all locks.

import { deadlockCard, eventItems, problemBadge } from "./events.js";
import { badge, cell, count, find, lockKind, lockLink, make, printable, process, processText, rate, stateBadge, tasksText, ticking, tile, update, waiterCount } from "./show.js";

/** @typedef {import("./show.js").Bar} Bar */
/** @typedef {import("./show.js").Rate} Rate */
/**
 * @typedef {{name: string, holders: Bar[], held: number, in_cooldown: number, waiters: Bar[], waiting: number, overloaded: boolean, hand_offs: Rate,
 *   permits: number | null, is_pool: boolean, pool_size: number | null, permits_held: number, trouble: import("./events.js").Kind | null}} Row
 */
/**
 * @typedef {{locks: number, held: number, in_cooldown: number, waiting: number, overloaded: boolean, hand_offs: Rate, hottest: string | null, lost_last_hour: number, matching: number,
 *   events: import("./events.js").Group[], deadlocks: import("./events.js").Cycle[], rows: Row[]}} Overview
 */

/**
 * @param {Overview} view
 * @param {string} search
 * @param {() => void} showMore
 * @param {boolean} isKnown False if the store has never been read.
 */
export function showOverview(view, search, showMore, isKnown) {
  update(find("deadlocks", HTMLElement), view.deadlocks.map(deadlockCard));
  const events = eventItems(view.events);
  update(find("events", HTMLElement), events.length ? events : [make("li", "No lost locks, deadlocks or outages.", "empty")]);
  replaceRows(find("locks", HTMLTableElement), view.rows);
  const left = view.matching - view.rows.length;
  /** @type {Node[]} */
  const more = [];
  const none = search.trim() ? "No lock matches, in use or in the history." : "No lock is held or waited for.";
  if (view.matching === 0) more.push(new Text(isKnown ? none : "The locks are unknown until the store responds."));
  if (left) {
    const button = make("button", "Show more");
    button.addEventListener("click", showMore);
    more.push(new Text(`${count(left)} more locks are not shown. `), button);
  }
  update(find("more", HTMLElement), more);
}

/**
 * @param {Overview} view
 * @param {{down_since: number | null, round_trip: number | null}} store
 * @param {string | null} moment When the figures were true, such as "right now"; null if the store has never been read.
 */
export function showTiles(view, { down_since: downSince, round_trip: trip }, moment) {
  const known = (/** @type {string} */ figure) => (moment === null ? "–" : figure);
  const when = moment ?? "unknown";
  const latency = trip === null ? "–" : `${trip < 10 ? trip.toFixed(1) : count(Math.round(trip))} ms`;
  update(find("tiles", HTMLElement), [
    tile("Held", known(count(view.held - view.in_cooldown)), view.in_cooldown ? `locks ${when}, and ${count(view.in_cooldown)} in cooldown` : `locks ${when}`),
    tile("Waiting", known(waiterCount(view)), view.overloaded ? "in queues; more may be outside" : "clients in queues"),
    tile("Hand-offs", known(rate(view.hand_offs)), view.hottest === null ? "per second" : `per second, most on ${printable(view.hottest)}`),
    tile("Lost or revoked", count(view.lost_last_hour), "in the last hour", view.lost_last_hour > 0),
    tile("Deadlocks", known(count(view.deadlocks.length)), moment ? `detected ${moment}` : when, view.deadlocks.length > 0),
    tile("Store latency", downSince ? "Down" : latency, "round trip", downSince !== null),
  ]);
}

/** @type {Map<string, {text: string, row: HTMLTableRowElement}>} */
let known = new Map();

/**
 * Builds the rows that have changed, so that the keyboard's focus and a selected text stay.
 * @param {HTMLTableElement} table
 * @param {Row[]} views
 */
function replaceRows(table, views) {
  const before = known;
  known = new Map();
  for (const view of views) {
    const text = JSON.stringify(view);
    const same = before.get(view.name);
    known.set(view.name, same?.text === text ? same : { text, row: lockRow(view) });
  }
  const body = table.tBodies[0];
  const next = [...known.values()].map(({ row }) => row);
  if (!body || (body.rows.length === next.length && next.every((row, at) => body.rows[at] === row))) return;
  const focused = document.activeElement;
  const name = body.contains(focused) ? focused?.getAttribute("href") : undefined;
  body.replaceChildren(...next);
  for (const link of name ? body.querySelectorAll("a") : []) {
    if (link.getAttribute("href") === name) link.focus({ preventScroll: true });
  }
}

/** @param {Row} view */
function lockRow(view) {
  const [first] = view.holders;
  const holders = view.held - view.in_cooldown;
  const holder = cell("", first && holders ? process(first) : "");
  if (first && !holders) holder.append(make("span", `last: ${processText(first)}`, "soft"));
  if (holders > 1) holder.append(make("span", ` +${count(holders - 1)}`, "soft"));
  const state = cell("", first || !view.is_pool || !view.waiting ? stateBadge(first) : badge("Waiting", "amber"), "badges");
  if (view.trouble) state.append(" ", problemBadge(view.trouble));
  const waiters = cell("Waiters", view.waiting || view.overloaded ? waiterCount(view) : "", "number");
  const waiting = [...view.holders.filter((bar) => bar.waiting_tasks), ...view.waiters];
  waiters.title = waiting.map((bar) => processText(bar) + tasksText(bar)).join("\n");
  const kind = cell("", "", "badges");
  kind.append(...lockKind(view));
  const row = make("tr");
  row.append(
    cell("", lockLink(view.name)),
    kind,
    state,
    holder,
    cell("Held for", first && holders ? ticking("since", first.from) : "", "number"),
    cell("Lease left", first ? ticking("until", first.to) : "", "number"),
    waiters,
    cell("Hand-offs/s", view.hand_offs.per_second ? rate(view.hand_offs) : "", "number"),
  );
  return row;
}
