// Formatting and DOM elements for all views.
//
// Names and labels come from users, so they are inserted as text, never as markup.

/**
 * A hold or a wait. Times are milliseconds since 1970.
 * @typedef {{role: "holds" | "waits", from: number, to?: number, end?: "released" | "lost" | "revoked" | "unknown" | "granted" | "gone",
 *   cause?: "expired" | "outage" | "data_loss" | "crashed" | "timed_out" | "terminated" | "reported",
 *   state: string, claim?: string, token?: string, permits?: number, host?: string, pid?: number, program?: string,
 *   label?: string, foreign?: string, is_overdue?: boolean, restore?: "pending" | "failed", waiting_tasks?: number}} Bar
 */
/** @typedef {{per_second: number, is_least: boolean}} Rate */
/** @typedef {"blue" | "green" | "amber" | "red" | "violet" | "gray"} Tone */

/** Control characters, and invisible ones that change the direction of text or hide in it. */
const ACTING = /[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/gu;

/** The permits of a read-write lock. Its writer has all of them. */
const ALL_PERMITS = 65536;

/**
 * The label and the color of each state of a holder.
 * @type {Record<string, [string, Tone]>}
 */
const STATES = {
  detached: ["Detached", "blue"],
  cooldown: ["Cooldown", "gray"],
  revoked: ["Revoked", "violet"],
  unreachable: ["Unreachable", "red"],
};

/** The distances of the ticks on a time axis, in seconds. */
const TICKS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];

const NUMBER = new Intl.NumberFormat("en");
const DAY = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });
const ZONE = new Intl.DateTimeFormat("en", { timeZoneName: "short" });

/**
 * Replaces control characters and invisible ones with escapes, so that a name cannot pass for another.
 * @param {string} text
 */
export function printable(text) {
  return text.replace(ACTING, (sign) => `\\u{${sign.codePointAt(0)?.toString(16)}}`);
}

/**
 * Returns an element with this text.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {string} [text]
 * @param {string} [kind]
 */
export function make(tag, text = "", kind = "") {
  const element = document.createElement(tag);
  element.textContent = text;
  if (kind) element.className = kind;
  return element;
}

/**
 * Gives a node these children. An old child with the same tag and attributes is kept and updated in turn,
 * so that the keyboard's focus and selected text survive a redraw.
 * @param {Node} parent
 * @param {Node[]} next
 */
export function update(parent, next) {
  next.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.appendChild(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) update(old, [...node.childNodes]);
    else old.replaceWith(node);
  });
  while (parent.childNodes.length > next.length) parent.lastChild?.remove();
}

/**
 * Returns the element with this id.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} kind
 */
export function find(id, kind) {
  const element = document.getElementById(id);
  if (element instanceof kind) return element;
  throw new Error(`the page has no ${id}`);
}

/**
 * Formats a time: 340ms, 12s, 3m 5s, 2h 1m.
 * @param {number} ms
 */
export function span(ms) {
  const seconds = Math.floor(Math.max(ms, 0) / 1000);
  if (seconds < 1) return `${Math.round(Math.max(ms, 0))}ms`;
  if (seconds < 60) return `${seconds}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m ${seconds % 60}s`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)}h ${Math.floor((seconds % 3600) / 60)}m`;
  return `${Math.floor(seconds / 86400)}d ${Math.floor((seconds % 86400) / 3600)}h`;
}

/**
 * Formats an upper bound of a time, rounded up to the last unit that `span` shows.
 * @param {number} ms
 */
export function atMost(ms) {
  const unit = ms < 1000 ? 1 : ms < 3_600_000 ? 1000 : ms < 86_400_000 ? 60_000 : 3_600_000;
  return `≤ ${span(Math.ceil(ms / unit) * unit)}`;
}

/**
 * Formats a time in this computer's zone, with the date unless it is today.
 * @param {number} at
 */
export function clock(at) {
  const date = new Date(at);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${DAY.format(date)} `;
  return day + date.toTimeString().slice(0, 8);
}

/** Names this computer's time zone. */
export function zone() {
  return ZONE.formatToParts().find((part) => part.type === "timeZoneName")?.value ?? "";
}

/**
 * Returns round times between two others, as many as fit into `width` pixels.
 * @param {number} from
 * @param {number} to
 * @param {number} width
 */
export function timeTicks(from, to, width) {
  // A label needs 72 pixels. The offset below aligns the ticks with local time instead of UTC.
  const least = (to - from) / Math.max(width / 72, 1);
  const step = 1000 * (TICKS.find((seconds) => seconds * 1000 >= least) ?? Math.ceil(least / 86_400_000) * 86_400);
  const offset = new Date(to).getTimezoneOffset() * 60_000;
  const ticks = [];
  for (let at = Math.ceil((from - offset) / step) * step + offset; at <= to; at += step) {
    ticks.push({ at, label: step >= 86_400_000 ? DAY.format(at) : new Date(at).toTimeString().slice(0, step < 60_000 ? 8 : 5) });
  }
  return ticks;
}

/** @param {number} number */
export function count(number) {
  return NUMBER.format(number);
}

/**
 * Formats a number of waiters, as a lower bound if others may be outside the queue.
 * @param {{waiting: number, overloaded: boolean}} view
 */
export function waiterCount({ waiting, overloaded }) {
  return (overloaded ? "≥ " : "") + count(waiting);
}

/**
 * Returns the name of a claim's process, and where it runs.
 * @param {Bar} bar
 * @returns {[string, string]}
 */
function processParts(bar) {
  if (bar.host === undefined) return bar.foreign === undefined ? ["unknown client", ""] : ["foreign client", bar.foreign];
  // The process that acquired a detached lock has exited.
  const place = `${bar.state === "detached" ? "" : `pid ${bar.pid} `}on ${bar.host}`;
  return bar.label === undefined ? [bar.program ?? "", place] : [bar.label, `${bar.program} ${place}`];
}

/** @param {Bar} bar */
export function processText(bar) {
  return printable(processParts(bar).join(" · "));
}

/**
 * Describes the tasks that wait behind a claim, as a suffix for its process.
 * @param {Bar} bar
 */
export function tasksText({ waiting_tasks: tasks }) {
  return tasks ? ` +${count(tasks)} waiting ${tasks === 1 ? "task" : "tasks"}` : "";
}

/** @param {Bar} bar */
export function process(bar) {
  const [name, place] = processParts(bar);
  const element = make("span", `${printable(name)} `);
  element.append(make("span", printable(place), "soft"));
  return element;
}

/**
 * @param {string} label
 * @param {Tone} tone
 */
export function badge(label, tone) {
  return make("span", label, `badge ${tone}`);
}

/** @param {Bar | undefined} holder */
export function stateBadge(holder) {
  if (!holder) return badge("Free", "gray");
  if (holder.restore) return holder.restore === "pending" ? badge("Recovering", "amber") : badge("Lost", "red");
  return badge(...(STATES[holder.state] ?? (holder.is_overdue ? ["Expiring", "amber"] : ["Held", "green"])));
}

/**
 * Returns the badges for the kind of a lock and its use: "5/5", "3 readers".
 * @param {{permits: number | null, is_pool: boolean, pool_size: number | null, permits_held: number, held: number, in_cooldown: number}} lock
 */
export function lockKind({ permits: all, is_pool: isPool, pool_size: size, permits_held: taken, held, in_cooldown: inCooldown }) {
  // Only a waiter shows that a name is a pool's, and how many members that has.
  if (size === null && isPool) return [badge("Pool or prefix", "gray")];
  if (size !== null) return [badge(`Pool of ${count(size)}`, "gray"), new Text(" "), badge(`${count(held)} taken`, held >= size ? "amber" : "blue")];
  if (all === null) return held ? [badge("Mutex", "gray")] : [];
  if (all < ALL_PERMITS) return [badge("Semaphore", "gray"), new Text(" "), badge(`${taken}/${all}`, taken >= all ? "amber" : "blue")];
  const holders = held - inCooldown;
  if (holders === 0) return [badge("Read-write", "gray")];
  return [badge("Read-write", "gray"), new Text(" "), badge(taken >= all ? "writer" : `${count(holders)} ${holders === 1 ? "reader" : "readers"}`, "blue")];
}

/**
 * Formats the permits of one claim, of `all`.
 * @param {number} own
 * @param {number | null} all
 */
export function permits(own, all) {
  if (own >= ALL_PERMITS) return "writer";
  return all === null ? String(own) : all < ALL_PERMITS ? `${own}/${all}` : "reader";
}

/**
 * Returns a link to the view of a lock.
 * @param {string} name
 * @param {string} [kind]
 */
export function lockLink(name, kind) {
  const link = make("a", printable(name), kind);
  link.href = `#lock=${encodeURIComponent(name)}`;
  return link;
}

/**
 * Returns a tile with one figure.
 * @param {string} label
 * @param {string} value
 * @param {string} unit
 */
export function tile(label, value, unit, isBad = false) {
  const element = make("div", "", isBad ? "card tile red" : "card tile");
  element.append(make("span", label), make("strong", value), make("span", unit));
  return element;
}

/**
 * Formats a rate per second.
 * @param {{per_second: number, is_least: boolean}} rate
 */
export function rate(rate) {
  return (rate.is_least ? "≥ " : "") + (rate.per_second > 0 && rate.per_second < 100 ? rate.per_second.toFixed(1) : count(Math.floor(rate.per_second)));
}

/**
 * Returns a cell of a table. On a narrow screen, `name` stands before its text.
 * @param {string} name
 * @param {string | Node} content
 * @param {string} [kind]
 */
export function cell(name, content, kind = "") {
  const cell = make("td", "", kind);
  if (content) cell.append(content);
  if (name) cell.dataset.name = name;
  return cell;
}

/**
 * Returns an element that shows how long ago `at` is, or how long until then. `tick` writes its text.
 * The kind "down" is like "since", for the one time that goes on during an outage: its own.
 * @param {"since" | "until" | "down"} kind
 * @param {number | undefined} at
 */
export function ticking(kind, at) {
  const element = make("span");
  if (at === undefined) {
    element.textContent = kind === "until" ? "no expiry" : "";
  } else {
    element.dataset[kind] = String(at);
  }
  return element;
}

/**
 * Brings all ticking texts up to date.
 * @param {number} known The latest time at which the state of the locks is known.
 * @param {number} now
 */
export function tick(known, now) {
  for (const element of document.querySelectorAll("[data-since], [data-until], [data-down]")) {
    if (element instanceof HTMLElement) {
      const { since, until, down } = element.dataset;
      const text = span(down ? now - Number(down) : until ? Number(until) - known : known - Number(since));
      if (element.textContent !== text) element.textContent = text;
    }
  }
}
