// The view of one lock: its figures, its events, its holders and its waiters.

import { deadlockCard, eventItem } from "./events.js";
import { badge, cell, count, find, lockKind, make, permits, printable, process, rate, span, stateBadge, ticking, tile, update } from "./show.js";

/** @typedef {import("./show.js").Bar} Bar */
/** @typedef {{count: number, median: number, p99: number}} Usual */
/**
 * @typedef {{name: string, holders: Bar[], waiters: Bar[], past: Bar[], holds: Usual | null, waits: Usual | null,
 *   hand_offs: import("./show.js").Rate, lost: number, permits: number | null, permits_held: number,
 *   troubles: import("./events.js").Trouble[], deadlocks: import("./events.js").Cycle[], release: string}} LockPage
 */

/**
 * @param {string} label
 * @param {Usual | null} times
 */
function usualTile(label, times) {
  return times ? tile(label, span(times.median), `p99 ${span(times.p99)} · last ${count(times.count)}`) : tile(label, "–", "no data yet");
}

/** @param {LockPage} view */
export function showLock(view) {
  update(find("name", HTMLElement), [new Text(printable(view.name))]);
  const kind = view.holders.length ? lockKind({ ...view, held: view.holders.length }) : [];
  update(find("badges", HTMLElement), [stateBadge(view.holders[0]), ...kind]);
  const losses = view.past.filter((bar) => bar.end === "lost" || bar.end === "revoked").length;
  update(find("figures", HTMLElement), [
    tile("Holders", count(view.holders.length), "right now"),
    tile("Waiters", count(view.waiters.length), "right now"),
    tile("Hand-offs", rate(view.hand_offs) || "0", "per second"),
    tile("Lost", count(losses), "in this history", losses > 0),
    usualTile("Median hold", view.holds),
    usualTile("Median wait", view.waits),
  ]);
  update(find("own-deadlocks", HTMLElement), view.deadlocks.map(deadlockCard));
  update(find("own-events", HTMLElement), view.troubles.map(eventItem));
  find("own-events-card", HTMLElement).hidden = view.troubles.length === 0;
  const claims = [...view.holders, ...view.waiters].map((bar, at) => {
    const row = make("tr");
    row.append(
      cell("", bar.role === "holds" ? stateBadge(bar) : badge(`Waiting #${at - view.holders.length + 1}`, "amber")),
      cell("", process(bar)),
      cell("For", ticking("since", bar.from), "number"),
      cell("Lease left", bar.role === "holds" ? ticking("until", bar.to) : "", "number"),
      cell("Token", bar.token ?? "", "number"),
      cell("Permits", permits(bar.permits ?? 1, view.permits), "number"),
    );
    return row;
  });
  if (claims.length === 0) {
    const [row, free] = [make("tr"), cell("", "The lock is free.", "empty")];
    free.colSpan = 6;
    row.append(free);
    claims.push(row);
  }
  const body = find("claims", HTMLTableElement).tBodies[0];
  if (body) update(body, claims);
  find("take", HTMLButtonElement).classList.toggle("needless", view.holders.length === 0);
  find("shell", HTMLElement).hidden = view.holders.length === 0;
  update(find("command", HTMLElement), [new Text(view.release)]);
}
