// Events: lost locks, outages and other problems, and the cycles of deadlocks.
//
// The server's JSON calls one event a *trouble*, and sends similar ones as a group. `is_now` is
// true while a problem lasts.

import { badge, clock, count, lockLink, make, printable, process, processText, span, ticking } from "./show.js";

/** @typedef {import("./show.js").Bar} Bar */
/** @typedef {keyof typeof KINDS} Kind */
/** @typedef {{kind: Kind, name: string, from: number, to: number, times: number, is_now: boolean, text: string}} Trouble */
/** @typedef {{from: number, count: number, troubles: Trouble[]}} Group */
/** @typedef {{name: string, waiter: Bar, holder: Bar}[]} Cycle */

/** The label and the color of each kind of event. */
const KINDS = /** @type {const} */ ({
  store_down: ["Outage", "red"],
  deadlock: ["Deadlock", "red"],
  deadlock_victim: ["Deadlock ended", "red"],
  replica_stall: ["Silent replica", "red"],
  recovery: ["Recovery", "amber"],
  lost: ["Lost", "red"],
  crashed: ["Lost", "red"],
  revoked: ["Revoked", "violet"],
  not_renewing: ["Not renewing", "amber"],
  slow_hand_over: ["Slow hand-off", "amber"],
  held_long: ["Long hold", "amber"],
  many_wait: ["Long queue", "amber"],
  unknown: ["Unknown", "gray"],
  terminated: ["Terminated", "gray"],
});

/** A group with more events than this is folded into one line. */
const UNFOLDED = 4;

/** The folded lines that the user has opened. */
const opened = new Set();

/** The kinds that are the ending of a hold, and do not last. */
const ENDINGS = ["deadlock_victim", "lost", "crashed", "revoked", "unknown", "terminated"];

/** @param {Kind} kind */
function kindBadge(kind) {
  const [label, tone] = KINDS[kind];
  return badge(label, tone);
}

/**
 * Returns the badge that marks a lock with a current or recent problem.
 * @param {Kind} kind
 */
export function problemBadge(kind) {
  const [label, tone] = KINDS[kind];
  return badge(ENDINGS.includes(kind) ? `${label} earlier` : label, tone);
}

/**
 * @param {number} from
 * @param {number} to
 */
function periodText(from, to) {
  return [...new Set([from, to].map(clock))].join(" to ");
}

/** @param {Trouble} trouble */
function when({ kind, from, to, is_now: isNow }) {
  return make("time", isNow ? `since ${clock(from)}` : ENDINGS.includes(kind) || kind === "recovery" ? periodText(from, to) : clock(to));
}

/** @param {Trouble} trouble */
export function eventItem(trouble) {
  const item = make("li", "", "event");
  const subject = make("span");
  if (trouble.kind === "store_down") {
    const length = make("b", trouble.is_now ? "Store down for " : `Store was down for ${span(trouble.to - trouble.from)}`);
    if (trouble.is_now) length.append(ticking("down", trouble.from));
    subject.append(length);
  } else if (trouble.kind === "recovery") {
    subject.append(make("b", trouble.is_now ? "Under way" : "Completed"));
  } else {
    subject.append(trouble.kind === "replica_stall" ? make("b", "No grants") : lockLink(trouble.name));
    if (trouble.times > 1) subject.append(make("span", ` · ${count(trouble.times)} times`, "soft"));
    if (!ENDINGS.includes(trouble.kind) && !trouble.is_now) subject.append(make("span", " · resolved", "soft"));
  }
  const period = trouble.kind === "store_down" && !trouble.is_now ? `From ${clock(trouble.from)} to ${clock(trouble.to)} · ` : "";
  const text = trouble.times > 1 ? trouble.text.replace("; holder:", "; last holder:") : trouble.text;
  item.append(kindBadge(trouble.kind), subject, when(trouble), make("p", period + printable(text), trouble.kind === "not_renewing" ? "" : "sentence"));
  return item;
}

/**
 * Returns the lines of all events: the current ones first, then the latest first.
 * @param {Group[]} groups
 */
export function eventItems(groups) {
  const lines = groups.flatMap((group) => (group.troubles.length > UNFOLDED ? [group] : group.troubles.map((one) => ({ from: one.from, count: 1, troubles: [one] }))));
  const isNow = (/** @type {Group} */ line) => Number(line.troubles[0]?.is_now);
  const time = (/** @type {Group} */ line) => (isNow(line) ? line.from : (line.troubles[0]?.to ?? 0));
  return lines.sort((one, other) => isNow(other) - isNow(one) || time(other) - time(one)).flatMap(groupItems);
}

/**
 * Returns a line for each event of a group, or one for all of them.
 * @param {Group} group
 */
function groupItems(group) {
  const [latest] = group.troubles;
  if (!latest || group.troubles.length <= UNFOLDED) return group.troubles.map(eventItem);
  const key = `${latest.kind} ${latest.is_now || group.from}`;
  const summary = make("summary", "", "event");
  const names = [...new Set(group.troubles.map((trouble) => printable(trouble.name)))];
  const cause = ENDINGS.includes(latest.kind) ? `${latest.text.split(";")[0]}: ` : "";
  const period = make("time", latest.is_now ? `since ${clock(group.from)}` : periodText(group.from, latest.to));
  summary.append(kindBadge(latest.kind), make("b", `${count(group.count)} locks`), period);
  summary.append(make("p", `${cause}${names.slice(0, 3).join(", ")}, …`, cause && "sentence"));
  const list = make("ul", "", "events");
  list.append(...group.troubles.map(eventItem));
  const hidden = group.count - names.length;
  if (hidden > 0) list.append(make("li", `and ${count(hidden)} more`, "note"));
  const details = make("details");
  // `update` keeps an old element, with its listener, if the new one has the same attributes. The
  // key is an attribute so that an element is never kept for another group.
  details.dataset.key = key;
  details.open = opened.has(key);
  summary.addEventListener("click", () => opened[details.open ? "delete" : "add"](key));
  details.append(summary, list);
  const item = make("li");
  item.append(details);
  return [item];
}

/**
 * Draws a deadlock: from a lock to its holder, to the lock that this waits for, and back to the first.
 * @param {Cycle} cycle
 */
export function deadlockCard(cycle) {
  const path = make("div", "", "cycle");
  cycle.forEach((step, at) => {
    const next = cycle[(at + 1) % cycle.length] ?? step;
    const node = make("div", "", "node");
    node.append(process(step.holder));
    // A waiter in another process than the holder's runs under that `leasehold run`.
    const isNested = next.waiter.pid !== step.holder.pid || next.waiter.host !== step.holder.host;
    if (isNested) node.append(make("small", `nested run: ${processText(next.waiter)}`));
    const relation = step.holder.role === "holds" ? "held by" : "queued behind";
    path.append(lockLink(step.name, "node"), make("span", relation, "edge"), node, make("span", "waits for", "edge"));
  });
  path.append(lockLink(cycle[0]?.name ?? "", "node again"));
  const age = make("span", "Stuck for ", "legend");
  age.append(ticking("since", Math.max(...cycle.map((step) => step.waiter.from))), " · Stop one process or force-release one lock to break the cycle");
  const head = make("div", "", "head");
  head.append(make("h2", "Likely deadlock"), age);
  const card = make("section", "", "card deadlock");
  card.append(head, path);
  return card;
}
