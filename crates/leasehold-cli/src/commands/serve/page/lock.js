// The view of one lock: its figures, its events, its holders and its waiters.

import { deadlockCard, eventItem } from "./events.js";
import { atMost, badge, cell, count, find, lockKind, lockLink, make, permits, printable, process, rate, span, stateBadge, tasksText, ticking, tile, update, waiterCount } from "./show.js";

/** @typedef {import("./show.js").Bar} Bar */
/** @typedef {{count: number, median: number, p99: number}} Usual */
/**
 * @typedef {{name: string, holders: Bar[], held: number, in_cooldown: number, waiters: Bar[], past: Bar[], holds: Usual | null, waits: Usual | null,
 *   reported: {holds: number, held_us: number, waited_us: number}, complete_since: [number, number], waiting: number, overloaded: boolean,
 *   hand_offs: import("./show.js").Rate, lost: number, permits: number | null, permits_held: number,
 *   is_pool: boolean, pool_size: number | null, past_losses: number, members: {name: string, holders: Bar[]}[],
 *   troubles: import("./events.js").Trouble[], deadlocks: import("./events.js").Cycle[], release: string}} LockPage
 */

/**
 * Returns the tile for the usual hold time or wait time, which has two sources: the mean that Redis clients report,
 * and the median of what the server's polls saw. Each misses holds, so both are shown, the larger sample first.
 * @param {"hold" | "wait"} what
 * @param {Usual | null} polled
 * @param {LockPage["reported"]} reported
 */
function timeTile(what, polled, { holds, held_us: held, waited_us: waited }) {
  // In microseconds. Without reported holds it is NaN, and is not shown.
  const mean = (what === "hold" ? held : waited) / holds;
  const reported = { kind: "mean", time: mean < 10_000 ? `${count(Math.round(mean))}µs` : span(mean / 1000), source: `of ${count(holds)} reported holds` };
  const seen = polled && { kind: "median", time: atMost(polled.median), source: `of the last ${count(polled.count)} seen by polls` };
  const [first, second] = holds > (polled?.count ?? 0) ? [reported, seen] : [seen, holds > 0 && reported];
  const other = second ? `; ${second.kind} ${second.time} ${second.source}` : "";
  return tile(`${first === reported ? "Mean" : "Median"} ${what}`, first?.time ?? "–", first ? first.source + other : "no data yet");
}

/**
 * Returns the badge and the explanation for a lock without holders.
 * @param {LockPage} view
 * @param {string | null} moment
 */
function vacancy(view, moment) {
  if (moment === null) return { label: "Unknown", text: "The state of the lock is unknown until the store responds." };
  if (view.is_pool) return { label: "Free", text: `No client waits for a member ${moment}.` };
  const isSeen = view.waiting + view.past.length + view.troubles.length + view.reported.holds > 0;
  if (!isSeen) return { label: "Not seen", text: `No lock has exactly this name ${moment}, or in the history.` };
  return { label: "Free", text: `The lock has no holder ${moment}.` };
}

/** @param {LockPage} view */
function showMembers(view) {
  find("members-card", HTMLElement).hidden = view.members.length === 0;
  // Without a waiter, nothing shows that the name is a pool's.
  const title = view.pool_size === null ? "Taken members, if this is a pool" : "Taken members";
  update(find("members-title", HTMLElement), [new Text(title)]);

  const rows = view.members.flatMap(({ name, holders }) => holders.map((bar) => {
    const row = make("tr");
    row.append(cell("", lockLink(name)), cell("", stateBadge(bar)), cell("", process(bar)), cell("For", ticking("since", bar.from), "number"));
    return row;
  }));
  const body = find("members", HTMLTableElement).tBodies[0];
  if (body) update(body, rows);
}

/**
 * @param {LockPage} view
 * @param {string | null} moment When the figures were true, such as "right now"; null if the store has never been read.
 */
export function showLock(view, moment) {
  const heading = find("name", HTMLElement);
  update(heading, [new Text(printable(view.name))]);
  const vacant = vacancy(view, moment);
  const state = view.holders.length ? stateBadge(view.holders[0]) : badge(vacant.label, "gray");
  update(find("badges", HTMLElement), view.holders.length || view.is_pool ? [state, ...lockKind(view)] : [state]);
  const losses = view.past_losses + view.holders.filter((bar) => bar.state === "revoked").length;
  const known = (/** @type {string} */ figure) => (moment === null ? "–" : figure);
  const when = moment ?? "unknown";
  update(find("figures", HTMLElement), [
    tile("Holders", known(count(view.held - view.in_cooldown)), view.in_cooldown ? `${when}, and ${count(view.in_cooldown)} in cooldown` : when),
    tile("Waiters", known(waiterCount(view)), view.overloaded ? "in the queue; more may be outside" : when),
    tile("Hand-offs", known(rate(view.hand_offs)), "per second"),
    tile("Lost or revoked", count(losses), "in this history", losses > 0),
    timeTile("hold", view.holds, view.reported),
    timeTile("wait", view.waits, view.reported),
  ]);
  showMembers(view);
  update(find("own-deadlocks", HTMLElement), view.deadlocks.map(deadlockCard));
  update(find("own-events", HTMLElement), view.troubles.map(eventItem));
  find("own-events-card", HTMLElement).hidden = view.troubles.length === 0;
  // The holders of a pool are listed with its members, and each is force-released on its member's page.
  const holders = view.is_pool ? [] : view.holders;
  update(find("claims-title", HTMLElement), [new Text(view.is_pool ? "Waiters" : "Holders and waiters")]);
  const claims = [...holders, ...view.waiters].map((bar, at) => {
    const row = make("tr");
    const who = process(bar);
    who.append(tasksText(bar));
    row.append(
      cell("", bar.role === "holds" ? stateBadge(bar) : badge(`Waiting #${at - holders.length + 1}`, "amber")),
      cell("", who),
      cell("For", ticking("since", bar.from), "number"),
      cell("Lease left", bar.role === "holds" ? ticking("until", bar.to) : "", "number"),
      cell("Token", bar.token ?? "", "number"),
      cell("Permits", permits(bar.permits ?? 1, view.permits), "number"),
    );
    return row;
  });
  if (claims.length === 0) {
    const [row, free] = [make("tr"), cell("", vacant.text, "empty")];
    free.colSpan = 6;
    row.append(free);
    claims.push(row);
  }
  const body = find("claims", HTMLTableElement).tBodies[0];
  if (body) update(body, claims);
  // `take` is the force-release button, and `shell` shows the command that does the same.
  const take = find("take", HTMLButtonElement);
  if (holders.length === 0 && document.activeElement === take) heading.focus({ preventScroll: true });
  take.classList.toggle("needless", holders.length === 0);
  find("shell", HTMLElement).hidden = holders.length === 0;
  update(find("command", HTMLElement), [new Text(view.release)]);
}
