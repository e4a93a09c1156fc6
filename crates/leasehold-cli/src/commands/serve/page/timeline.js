// The timeline of one lock: a row for each claim, with a bar for each of its waits and holds.

import { atMost, badge, cell, clock, count, find, make, process, span, stateBadge, timeTicks, update, zone } from "./show.js";

/** @typedef {import("./show.js").Bar} Bar */

/** The most rows. */
const ROWS = 60;

/** The shortest time range, in milliseconds. */
const SHORTEST = 5000;

/** For this many milliseconds after a hold, the server may yet learn that it was lost, so it is only shown as ended. */
const UNSETTLED = 1000;

/** For this many milliseconds after a wait, the server may yet see the member that a pool's waiter has got. */
const UNSETTLED_WAIT = 2000;

/** The label, the color and the explanation of each ending. */
const ENDS = /** @type {const} */ ({
  released: ["Released", "gray", "It ended while its lease was valid and the store was healthy"],
  lost: ["Lost", "red", "It ended without a release"],
  revoked: ["Revoked", "violet", "An operator force-released it"],
  unknown: ["Unknown", "gray", "It was either released or lost between two polls"],
  granted: ["Granted", "gray", "The wait ended with a grant"],
  gone: ["Left queue", "gray", "It gave up, or held the lock only between two polls"],
});

const CAUSES = { expired: "expired", outage: "outage", data_loss: "data loss", crashed: "exited or hung", timed_out: "--max-runtime", terminated: "on a signal", reported: "reported by holder" };

/**
 * Returns when a bar ends. `bar.end` says how it ended, so a bar without one is ongoing, and ends now.
 * @param {Bar} bar
 * @param {number} now
 */
function end(bar, now) {
  return bar.end ? (bar.to ?? bar.from) : now;
}

/**
 * Returns the bars of each claim that was there after `from`, in the order of `bars`.
 * @param {Bar[]} bars
 * @param {number} from
 * @param {number} now
 */
function byClaim(bars, from, now) {
  /** @type {Map<string, Bar[]>} */
  const claims = new Map();
  for (const bar of bars.filter((bar) => end(bar, now) >= from)) {
    const claim = bar.claim ?? bar.foreign ?? "";
    claims.set(claim, [...(claims.get(claim) ?? []), bar]);
  }
  return [...claims.values()];
}

/**
 * @param {Bar[]} bars Holders, waiters, then ended claims with the latest first.
 * @param {[number, number][]} outages
 * @param {number} now The latest time at which the state of the lock is known.
 * @param {[number, number]} completeSince Since when the history has all holds, and since when it has all long or lost ones.
 */
export function drawTimeline(bars, outages, now, [all, long]) {
  // In milliseconds. Zero fits the axis to the claims that are shown.
  const range = Number(find("range", HTMLSelectElement).value);
  const claims = byClaim(bars, range ? now - range : 0, now);
  const shown = claims.slice(0, ROWS);
  const to = range || shown.length === 0 ? now : Math.max(...shown.flat().map((bar) => end(bar, now)));
  const from = range ? now - range : Math.min(to - SHORTEST, ...shown.flat().map((bar) => bar.from));
  /** @type {(kind: string, start: number, stop: number) => HTMLElement} */
  const piece = (kind, start, stop) => {
    const element = make("i", "", kind);
    const share = (/** @type {number} */ at) => (Math.max(Math.min(at, to) - from, 0) / (to - from)) * 100;
    element.style.left = `${share(start)}%`;
    element.style.width = `${share(stop) - share(start)}%`;
    return element;
  };
  const axis = find("axis", HTMLElement);
  const ticks = timeTicks(from, to, axis.clientWidth - 64);
  const scale = make("div", "", "scale");
  for (const { at, label } of ticks) {
    const tick = make("span", label, "tick");
    tick.style.left = `${((at - from) / (to - from)) * 100}%`;
    scale.append(tick);
  }
  update(axis, [scale]);
  const rows = shown.map((own) => {
    const track = make("div", "", "scale");
    track.append(...ticks.map(({ at }) => piece("rule", at, at)), ...outages.map(([start, stop]) => piece("band outage", start, stop)));
    for (const bar of own) {
      // A store does not record when a cooldown began, so one bar covers the hold and its cooldown.
      const hasCooldown = bar.state === "cooldown";
      const element = piece(`bar ${hasCooldown ? "cooldown" : bar.role} ${bar.end ?? ""}`, bar.from, end(bar, now));
      const activity = hasCooldown ? "Hold and cooldown" : bar.role === "holds" ? "Held" : "Waited";
      element.title = `${activity} from ${clock(bar.from)} to ${clock(end(bar, now))}`;
      track.append(element);
    }
    return claimRow(own, track, now);
  });
  const body = find("past", HTMLTableElement).tBodies[0];
  if (body) update(body, rows);
  const period = shown.length ? `${clock(from)} to ${clock(to)} ${zone()}.` : "No holds in this range.";
  const earlier = claims.length > ROWS ? ` ${count(claims.length - ROWS)} more claims are not shown.` : "";
  const complete = all ? ` History is complete since ${clock(all)}${long < all ? `, and for long or lost holds since ${clock(long)}` : ""}.` : "";
  update(find("gap", HTMLElement), [new Text(`${period}${earlier}${complete} Polls miss short holds, and see the end of others late.`)]);
}

/**
 * Returns the state of a claim, or how it ended.
 * @param {Bar} bar
 * @param {number} now
 */
function outcome(bar, now) {
  const ending = bar.end;
  if (!ending) return [bar.role === "holds" ? stateBadge(bar) : badge("Waiting", "amber")];
  const age = now - end(bar, now);
  if ((ending === "released" && age < UNSETTLED) || (ending === "gone" && age < UNSETTLED_WAIT)) return [badge("Ended", "gray")];
  const [label, tone, meaning] = ENDS[ending];
  const mark = badge(label, tone);
  mark.title = meaning;
  return bar.cause ? [mark, make("span", ` (${CAUSES[bar.cause]})`, "soft")] : [mark];
}

/**
 * @param {Bar[]} own
 * @param {HTMLElement} track
 * @param {number} now
 */
function claimRow(own, track, now) {
  // Polls see an end late, so the total of a claim that has ended is an upper bound.
  const sum = (/** @type {Bar["role"]} */ role) => {
    const times = own.filter((bar) => bar.role === role).map((bar) => end(bar, now) - bar.from);
    const format = own.every((bar) => bar.end) ? atMost : span;
    return times.length ? format(times.reduce((sum, time) => sum + time, 0)) : "";
  };
  // The first bar is the latest and describes the row. If it is a wait that has ended, the claim's
  // hold does instead.
  const last = own.reduce((last, bar) => (last.end && last.role === "waits" && bar.role === "holds" ? bar : last));
  const ending = cell("", "", "badges");
  ending.append(...outcome(last, now));
  const held = own.some((bar) => bar.state === "cooldown") ? "–" : sum("holds");
  const row = make("tr");
  row.append(cell("", process(last)), ending, cell("Waited", sum("waits"), "number"), cell("Held", held, "number"), cell("", track, "line"));
  return row;
}
