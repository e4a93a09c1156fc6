// The dashboard of `leasehold serve`: follows the server's stream, and shows all locks or one of them.
//
// Each event of the stream has the state of the store, and the view if it has changed. A view is
// the overview, or the page of one lock. Only the latter has the field `release`, so
// `"release" in view` tells them apart.

import { drawChart } from "./chart.js";
import { showLock } from "./lock.js";
import { enterView, expectMoreRows, keepValue, leaveView } from "./navigation.js";
import { showOverview, showTiles } from "./overview.js";
import { confirmRelease, dismissRelease } from "./release.js";
import { badge, clock, count, find, make, printable, span, tick, update, waiterCount } from "./show.js";
import { Refused, Stream, hasToken, keepToken, request } from "./stream.js";
import { drawTimeline } from "./timeline.js";

/** @typedef {import("./overview.js").Overview} Overview */
/** @typedef {import("./lock.js").LockPage} LockPage */
/** @typedef {import("./chart.js").Sample} Sample */
/**
 * @typedef {{title: string, now: number, seen: number | null, took: number | null, round_trip: number | null, down_since: number | null,
 *   why: string | null, progress: [number, number] | null, outages: [number, number][], recovering_since: number | null}} Store
 */
/**
 * @typedef {{allows_release: boolean, error: string | null,
 *   findings: {id: string, severity: string, title: string, seen: string, means: string | null, do: string | null}[]}} Checked
 */

/** The severities of findings, each with its label and color. */
const SEVERITIES = /** @type {const} */ ([
  ["danger", "Danger", "red"],
  ["warning", "Warning", "amber"],
  ["note", "Note", "gray"],
]);

/** Older data is shown with its age, even if the store is up. In milliseconds. */
const MAX_LIVE_AGE = 5000;

// The sections for the overview and for one lock.
const all = find("all", HTMLElement);
const one = find("one", HTMLElement);
const alarm = find("alarm", HTMLElement);
const recovery = find("recovery", HTMLElement);
const login = find("login", HTMLFormElement);
const search = find("search", HTMLInputElement);
const sort = find("sort", HTMLSelectElement);

/** @type {Stream | undefined} */
let stream;
/** @type {Store | undefined} */
let store;
/** @type {Overview | LockPage | undefined} */
let view;
/** @type {Sample[]} */
let samples = [];
/** How far the server's clock is ahead of this computer's, in milliseconds. */
let ahead = 0;
/** When the last event came, by this computer's clock. */
let heard = 0;
/** The time between the last two polls of the store, in milliseconds. */
let interval = 0;
let rows = 200;
let error = "";
/** Why the server does not show the chosen lock; empty if it does. */
let rejection = "";
/**
 * The `moment` with which the view was last drawn.
 * @type {string | null}
 */
let drawnMoment = null;

/** Returns the lock that the address names; empty for all locks. */
function chosen() {
  return new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("lock") ?? "";
}

function open() {
  stream?.close();
  const name = chosen();
  const query = name ? `lock=${encodeURIComponent(name)}` : `search=${encodeURIComponent(search.value)}&sort=${sort.value}&rows=${rows}`;
  // A browser opens at most six connections to a server, and each stream occupies one. So a hidden
  // tab only fetches one event now and then, to keep its title up to date.
  stream = new Stream(`events?${query}`, receive, fail, document.hidden);
}

/** @param {string} text */
function receive(text) {
  /** @type {{store: Store, view?: Overview | LockPage, samples?: Sample[]}} */
  const event = JSON.parse(text);
  // `seen` is the time of the server's last successful poll. The gap across an outage is not a poll
  // interval.
  const isBack = store?.down_since && !event.store.down_since;
  if (store?.seen && event.store.seen && event.store.seen > store.seen && !isBack) interval = event.store.seen - store.seen;
  // `serve` may have been restarted with another store or other options.
  const isReconnected = store && (error !== "" || event.store.title !== store.title);
  if (store && event.store.title !== store.title) {
    dismissRelease();
    samples = [];
  }
  store = event.store;
  update(find("store", HTMLElement), [new Text(printable(store.title))]);
  samples = event.samples ?? samples;
  ahead = store.now - Date.now();
  heard = Date.now();
  error = "";
  rejection = "";
  login.hidden = true;
  const isSameLock = view && "release" in view && view.name === chosen();
  view = event.view ?? view;
  const isSameMoment = moment() === drawnMoment;
  if (event.view) showView();
  // The last check may have found only that the store was down.
  if (isBack || isReconnected) check().catch(() => {});
  // A busy lock has several events per second, and its timeline is costly. The timer redraws that.
  if (isSameLock && isSameMoment) showState();
  else refresh();
  if (event.view) enterView("release" in event.view ? event.view.name : "");
}

function showView() {
  if (!view) return;
  drawnMoment = moment();
  all.hidden = "release" in view;
  one.hidden = !all.hidden;
  if ("release" in view) showLock(view, drawnMoment);
  else showOverview(view, search.value, showMore, drawnMoment !== null);
}

/** Returns true if the server does not respond. */
function isOffline() {
  // The server sends an event after each poll, and pauses for nine times a slow poll's duration
  // (`took`). So it counts as silent only after ten times that, three intervals and 5 s. A hidden
  // tab gets events too rarely to tell.
  return error !== "" || (!document.hidden && Boolean(store?.seen) && Date.now() - heard > 5000 + 3 * interval + 10 * (store?.took ?? 0));
}

/** Returns the time of the last poll while the store or the server is down. The view stays at that time. */
function frozenAt() {
  return store?.down_since || isOffline() ? (store?.seen ?? null) : null;
}

/** Says when the view's figures were true; null if the store has never been read. */
function moment() {
  if (!store?.seen) return null;
  return frozenAt() ? `at ${clock(store.seen)}` : "right now";
}

function showMore() {
  expectMoreRows();
  rows *= 5;
  open();
}

/** @param {unknown} problem */
function fail(problem) {
  rejection = problem instanceof Refused && problem.isInvalid ? problem.message : "";
  if (rejection) {
    view = undefined;
    all.hidden = one.hidden = login.hidden = true;
  }
  error = problem instanceof Refused ? problem.message : "no connection to leasehold serve";
  const needsToken = problem instanceof Refused && problem.needsToken;
  if (needsToken && login.hidden) {
    login.hidden = false;
    find("token", HTMLInputElement).focus();
  }
  if (needsToken && !hasToken()) error = "";
  refresh();
}

/** Shows all that depends on the time, including a lock's timeline. */
function refresh() {
  showState();
  if (view && "release" in view && store && !document.hidden) {
    const now = Date.now() + ahead;
    drawTimeline([...view.holders, ...view.waiters, ...view.past], outagesUntil(store, now), frozenAt() ?? now, view.complete_since);
  }
}

/**
 * @param {Store} store
 * @param {number} now
 * @returns {[number, number][]}
 */
function outagesUntil(store, now) {
  return store.down_since ? [[store.down_since, now], ...store.outages] : store.outages;
}

/** Shows the state of the store and of the connection, the overview's chart, and the ticking texts. */
function showState() {
  const now = Date.now() + ahead;
  const silence = heard ? Date.now() - heard : 0;
  const shown = store?.seen ? ` Showing the state at ${clock(store.seen)}.` : "";
  let text = "";
  if (rejection) {
    text = `${capitalize(printable(rejection))}.`;
  } else if (isOffline()) {
    text = `${capitalize(error || "no update from leasehold serve")}${heard ? ` for ${span(silence)}` : ""}.${shown}`;
  } else if (store?.down_since) {
    text = `The store has been down since ${clock(store.down_since)}: ${printable(store.why ?? "")}.${shown}`;
  }
  update(alarm, [new Text(text)]);
  alarm.hidden = !text;
  const recoveringSince = text ? null : store?.recovering_since;
  const notice = recoveringSince ? `A recovery has been under way since ${clock(recoveringSince)}. Until it is over, holders may restore the locks that the store lacks.` : "";
  update(recovery, [new Text(notice)]);
  recovery.hidden = !notice;
  for (const part of [all, one]) part.classList.toggle("old", text !== "" || !store?.seen);
  const fault = rejection ? "Not shown" : isOffline() ? "Disconnected" : text && "Store down";
  const status = find("state", HTMLElement);
  const listing = store?.progress?.[1] ? ` · listing the locks: ${store.progress.map(count).join(" of ")}` : " · reading the store…";
  const age = store?.seen ? now - store.seen : 0;
  const isOld = age > MAX_LIVE_AGE;
  const freshness = isOld ? `Data is ${span(age)} old` : "Live";
  const live = `${freshness}${!store?.seen || store.progress ? listing : interval ? ` · polling every ${(interval / 1000).toFixed(1)} s` : ""}`;
  update(status, [new Text(login.hidden ? fault || (store ? live : "Connecting…") : "Signed out")]);
  status.classList.toggle("live", !fault && !isOld && store !== undefined);
  showTitle(fault);
  if (!view || !store || document.hidden) return;
  if (moment() !== drawnMoment) showView();
  if (!("release" in view)) {
    showTiles(view, store, drawnMoment);
    drawChart(samples, outagesUntil(store, now), now);
  }
  tick(frozenAt() ?? now, isOffline() ? store.now : now);
}

/** @param {string} text */
function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Puts the state into the tab's title and icon.
 * @param {string} fault
 */
function showTitle(fault) {
  const lost = view && !("release" in view) && view.lost_last_hour ? `${count(view.lost_last_hour)} lost or revoked` : "";
  const problems = fault ? [fault] : [store?.recovering_since ? "Recovering" : "", view?.deadlocks.length ? "Deadlock" : "", lost].filter(Boolean);
  let figures = "";
  if (view && "release" in view) {
    const state = view.held > view.in_cooldown ? "held" : view.in_cooldown ? "in cooldown" : "free";
    figures = printable(view.name) + (fault || !store?.seen ? "" : `: ${state}, ${waiterCount(view)} waiting`);
  } else if (view && !fault && store?.seen) {
    figures = `${count(view.held - view.in_cooldown)} held, ${waiterCount(view)} waiting`;
  }
  document.title = (problems.length ? "⚠ " : "") + [...problems, figures, "Leasehold"].filter(Boolean).join(" · ");
  const color = problems.length ? "%23e0364b" : "%233f7cf5";
  const padlock = `<rect x="3" y="10" width="18" height="13" rx="3" fill="${color}"/><path d="M7.5 11V7a4.5 4.5 0 0 1 9 0v4" fill="none" stroke="${color}" stroke-width="3"/>`;
  const href = `data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24">${padlock}</svg>`;
  const icon = find("icon", HTMLLinkElement);
  if (icon.getAttribute("href") !== href) icon.href = href;
}

/** Shows what `leasehold doctor` finds, and whether locks can be force-released here. */
async function check() {
  /** @type {Checked} */
  const checked = await (await request("doctor")).json();
  find("take", HTMLButtonElement).hidden = !checked.allows_release;
  const [items, totals] = [/** @type {HTMLElement[]} */ ([]), /** @type {HTMLElement[]} */ ([])];
  for (const [severity, label, tone] of SEVERITIES) {
    const findings = checked.findings.filter((finding) => finding.severity === severity);
    if (findings.length) totals.push(badge(`${findings.length} ${severity}${findings.length > 1 ? "s" : ""}`, tone));
    for (const finding of findings) {
      const item = make("li", "", "event");
      item.append(badge(label, tone), make("b", printable(finding.title)), make("code", finding.id, "soft"));
      item.append(make("p", printable([finding.seen, finding.means].filter(Boolean).join(" · "))));
      if (finding.do) item.append(make("pre", finding.do));
      items.push(item);
    }
  }
  if (checked.error) items.push(make("li", printable(checked.error), "note"));
  find("doctor", HTMLDetailsElement).hidden = items.length === 0;
  find("severities", HTMLElement).replaceChildren(...totals);
  find("findings", HTMLElement).replaceChildren(...items);
}

function begin() {
  open();
  // A failure is ignored here, since the stream fails for the same reason and shows it.
  check().catch(() => {});
}

keepValue(search);
keepValue(sort);
let typed = 0;
search.addEventListener("input", () => {
  clearTimeout(typed);
  typed = setTimeout(open, 200);
});
sort.addEventListener("change", open);
find("range", HTMLSelectElement).addEventListener("change", refresh);
login.addEventListener("submit", (event) => {
  event.preventDefault();
  keepToken(find("token", HTMLInputElement).value.trim());
  begin();
});
find("take", HTMLButtonElement).addEventListener("click", () => {
  if (view && "release" in view) confirmRelease(view);
});
addEventListener("hashchange", () => {
  dismissRelease();
  leaveView();
  open();
});
addEventListener("resize", refresh);
addEventListener("online", () => stream?.revive(1000));
document.addEventListener("visibilitychange", () => {
  // The time in which the tab was hidden must not count as silence of the server.
  heard &&= Date.now();
  open();
});
document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof HTMLInputElement || event.target instanceof HTMLSelectElement;
  if (event.key === "/" && !isTyping && !all.hidden) {
    event.preventDefault();
    search.focus();
  }
});
setInterval(refresh, 1000);
begin();
