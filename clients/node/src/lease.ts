// The state machine of one hold. It does no I/O and reads no clock: its hold passes in the time.
//
//     waiting ── start ─▶ held ── end ─▶ over
//        └───────────── end ──────────────▲
//
// A lease is `waiting` until user code gets it, and `over` for good after a release, a detach or a
// loss. Until then, `confirm` moves its deadline: first for the grant, and then for each check.
//
//     confirmed ── beginCheck ─▶ checking ── confirm ─▶ confirmed
//
// If a pause of this process has delayed a check, a grace period lets its response arrive after the
// deadline. The lease has no time left meanwhile. All times are in milliseconds.

/** A deadline that is nearer than this is about to expire. */
export const MIN_TIME_LEFT = 50;

/** How long the agent may take to confirm a lock after a pause, or while the thread blocks for it. */
export const GRACE_TIMEOUT = 200;

/** How long a deadline is trusted without reading the agent's messages, which may report a loss. */
const POLL_INTERVAL = 10;

/** The agent allows for clock drift, so the last deadline is a little before the end of `maxHold`. */
const MAX_HOLD_FACTOR = 0.98;

/** The agent sends a grant's first renewal at once. This covers a brief wait, and that renewal. */
export const FIRST_RENEWAL_TIMEOUT = 4000;

/** Before its first renewal, a lease is what was left of a queue entry: at most 3/4 of the TTL. */
const FIRST_LEASE_FACTOR = 0.8;

export class Lease {
  #state: "waiting" | "held" | "over" = "waiting";
  /** Until when the lock is certain to be held. */
  #deadline = 0;
  /** The time left according to the last confirmation. */
  #confirmedFor = 0;
  /** When the next check is due. */
  #checkAt = 0;
  /** When the latest check was sent, until a confirmation arrives. */
  #checkSentAt: number | undefined;
  /** The end of the grace period, or 0 outside of one. */
  #graceUntil = 0;
  /** When the agent's messages must be read again. */
  #pollAt = 0;
  /** An expiry at this deadline or a later one has the reason `max_hold`. */
  #maxHoldAt = Infinity;
  /** The request of a permit, which may be granted before its first renewal. */
  #permit: { sent: number; ttl: number } | undefined;

  get isHeld(): boolean {
    return this.#state === "held";
  }

  get isOver(): boolean {
    return this.#state === "over";
  }

  get isChecking(): boolean {
    return this.#checkSentAt !== undefined;
  }

  /** It outlasts `end`, so that a release can tell whether the lock has covered the work. */
  get deadline(): number {
    return this.#deadline;
  }

  /** When the lock is lost, unless a confirmation arrives. */
  get expiresAt(): number {
    return Math.max(this.#deadline, this.#graceUntil);
  }

  /** Until when the thread may block for the response to a check, or 0 if none is pending. */
  get responseDeadline(): number {
    if (this.#checkSentAt === undefined) return 0;
    return Math.min(this.#checkSentAt + GRACE_TIMEOUT, this.expiresAt);
  }

  get hasReachedMaxHold(): boolean {
    return this.#deadline >= this.#maxHoldAt;
  }

  /** Returns for how long the lock is certain to be held. */
  left(at: number): number {
    return this.isOver ? 0 : Math.max(this.#deadline - at, 0);
  }

  /** Returns whether a new permit lacks the time only because its first renewal is in flight. */
  needsFirstRenewal(needed: number, at: number): boolean {
    if (!this.#permit || !this.isHeld || this.left(at) > needed) return false;

    const { sent, ttl } = this.#permit;
    const isFirstLease = this.#deadline - sent < ttl * FIRST_LEASE_FACTOR;
    const wouldSuffice = needed < Math.min(ttl, this.#maxHoldAt - at);
    return (
      isFirstLease && wouldSuffice && at < Math.min(sent + FIRST_RENEWAL_TIMEOUT, this.#deadline)
    );
  }

  isPollDue(at: number): boolean {
    return at >= this.#pollAt;
  }

  isCheckDue(at: number): boolean {
    if (at < this.#deadline) return at >= this.#checkAt;

    // Past the deadline, a check is sent only if a pause has prevented the regular one.
    return !this.isChecking && this.#confirmedFor > MIN_TIME_LEFT;
  }

  /** Returns when a check or the expiry is due. */
  nextTick(at: number): number {
    return at < this.#deadline ? this.#checkAt : this.#graceUntil;
  }

  start(): void {
    if (this.#state === "waiting") this.#state = "held";
  }

  end(): void {
    this.#state = "over";
  }

  setMaxHold(maxHold: number, at: number): void {
    this.#maxHoldAt = at + maxHold * MAX_HOLD_FACTOR - MIN_TIME_LEFT;
  }

  setPermit(sent: number, ttl: number): void {
    this.#permit = { sent, ttl };
  }

  notePoll(at: number): void {
    this.#pollAt = at + POLL_INTERVAL;
  }

  beginCheck(at: number): void {
    // A check that is late shows that this process was paused, which starts a grace period. There
    // is none if an earlier check is still pending, since then it is the agent that is slow.
    const wasPaused = at >= Math.min(this.#deadline, this.#checkAt + GRACE_TIMEOUT);
    if (wasPaused && !this.isChecking) this.#graceUntil = at + GRACE_TIMEOUT;

    this.#checkSentAt = at;
    this.#planCheck(at);
  }

  /** Applies a grant, or the response to a check. */
  confirm(sent: number, validFor: number, at: number): void {
    this.#checkSentAt = undefined;
    this.#graceUntil = 0;
    this.#confirmedFor = validFor;

    // The deadline counts from the request, so a delayed response cannot extend it. A delayed
    // request does not shorten it either, since the earlier confirmation still holds.
    this.#deadline = Math.max(sent + validFor, this.#deadline);
    this.#planCheck(at);
    this.#pollAt = Math.min(at + POLL_INTERVAL, this.#checkAt);
  }

  /** Plans the next check after a third of the time left, which may be far less than the TTL. */
  #planCheck(at: number): void {
    this.#checkAt = at + (this.#deadline - at) / 3;
  }
}
