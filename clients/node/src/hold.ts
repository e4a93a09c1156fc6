// One grant of a lock: it connects a lease to the clock, the agent and user code.
//
// `Lease` is the state machine, and this class sends the checks and the release, and reports a
// loss. User code may block the event loop, so `left` and `check` cannot rely on timers or I/O
// events. They read the agent's messages themselves (`poll`), and may block briefly for the
// response to a check.
//
// The agent renews the lock, and a check only fetches the new deadline. Times are in milliseconds.
// The heartbeat is the connection's local timer, which fires once a second.

import { onAbort } from "./abort.js";
import { now } from "./clock.js";
import { HEARTBEAT_INTERVAL, type Connection, type Subscriber } from "./connection.js";
import { InvalidRequestError, LostError, type LossReason, UnsupportedError } from "./errors.js";
import { fencedValue, fenceTransaction } from "./fence.js";
import type { Fence, FencedValue, RedisClient } from "./fence.js";
import type { Held } from "./held.js";
import { FIRST_RENEWAL_TIMEOUT, Lease, MIN_TIME_LEFT } from "./lease.js";
import type { Report } from "./listener.js";
import { detachedTtl, duration, type LockOptions } from "./options.js";
import * as protocol from "./protocol.js";
import { errorOf, nameOfSet, warnOf } from "./protocol.js";
import type { LockSpec, Message } from "./protocol.js";
import type { Session } from "./session.js";
import { block, sleep, Timer } from "./timers.js";
import { transactionOf } from "./transaction.js";
import type { Database, ExecuteSql, SqlConnection } from "./transaction.js";
import { watchForAwait } from "./unawaited.js";

/** The promise that `finish` returns, to be resolved once the release or the detach is complete. */
type Ending = PromiseWithResolvers<void>;

/** The agent's default. */
const DEFAULT_TTL = 30_000;

/** The time between two checks while a new permit waits for its first renewal. */
const RENEWAL_POLL_INTERVAL = 2;

/** @internal */
export class Hold implements Held, Subscriber {
  token = 0n;
  tokens: Record<string, bigint> = {};
  claim = "";
  member: string | undefined;
  members: readonly string[] | undefined;
  /** Passes the events of this hold to the listener, if the client has one. */
  report: Report | undefined;
  /**
   * Whether it was resumed with `keepOnFailure`, and its callback has not failed. The release then
   * says that the job is done. Otherwise such a lock stays in the store for another `resume`.
   */
  finishesJob = false;
  /** The number of open entries, if the lock is re-entrant. */
  entries = 0;
  /** Is called with the request's id at the first heartbeat that finds it without a response. */
  onSlowResponse: ((id: number) => void) | undefined;
  /** Whether user code has got the error already, so that `await using` need not throw it. */
  isLossThrown = false;

  readonly #connection: Connection;
  readonly #session: Session;
  readonly #lease = new Lease();
  /** The id of the `acquire` or `resume`. Later requests and notifications refer to it. */
  #id = 0;

  /** The kind of lock that it has now, which decides whether it may fence or be re-entered. */
  #spec: LockSpec;
  /** The claim of each lock of a set. */
  #claims: Record<string, string> | undefined;

  /** Whether the agent went away while the hold was live, so that the store may still have it. */
  #isOrphaned = false;
  /** The claim on the mutex of a resumed ticket, for freeing an orphaned hold. */
  #worker: string | undefined;
  /** When `minHold` is over, for freeing an orphaned hold. */
  #minHoldAt = 0;

  #timer: Timer | undefined;
  /** Whether `#timer` triggers the next tick. Otherwise the connection's heartbeat does. */
  #isTimerSet = false;

  /** Is created by the first use of `signal`. */
  #controller: AbortController | undefined;
  /** Is created by the first use of `endSignal`. */
  #endController: AbortController | undefined;
  /** The first loss. It may follow the release, whose response can reveal one. */
  #loss: LostError | undefined;
  /** Is set once a release or a detach has begun, and resolves when that is complete. */
  #released: Promise<void> | undefined;

  /** For a `resume`, `name` and `spec` are empty until the grant. A pool's `name` changes then. */
  constructor(
    public name: string,
    spec: LockSpec,
    connection: Connection,
    session: Session,
  ) {
    this.#spec = spec;
    this.#session = session;
    this.#connection = connection;
  }

  /** Sends the `acquire` or `resume`. */
  request(request: string, options: LockOptions, onResponse: (response: Message) => void): void {
    const sent = now();
    this.#id = this.#connection.send(request, (response) => {
      this.onSlowResponse = undefined;
      if (response.token) {
        this.token = BigInt(response.token);
        this.#onGrant(response, options, sent);
        this.#onConfirmation(sent, response);
      } else if (response.error !== "frozen") {
        // Nothing is left to release. A frozen agent, however, may still grant the lock.
        this.#connection.subscribers.delete(this.#id);
        this.#end().resolve();
      }
      onResponse(response);
    });

    this.#connection.subscribers.set(this.#id, this);
  }

  #onGrant(grant: Message, options: LockOptions, sent: number): void {
    this.name ||= nameOfSet(grant.names ?? [grant.name ?? ""]);
    this.member = grant.member;
    if (this.#spec.members && grant.member !== undefined) this.name += `:${grant.member}`;
    this.members = grant.members;
    if (grant.members) this.name = nameOfSet(grant.members.map((each) => `${this.name}:${each}`));
    this.claim = grant.claim ?? "";
    this.#claims = grant.claims;
    if (grant.tokens) this.tokens = parseTokens(grant.tokens);

    // Only the response to a `resume` names the lock, since its caller has just a ticket.
    const isResumed = grant.name !== undefined;
    if (isResumed) {
      this.#spec = grant;
      this.#worker = grant.worker;
    } else if (this.#spec.permits || this.#spec.shared !== undefined) {
      this.#lease.setPermit(sent, options.ttl ?? DEFAULT_TTL);
    }

    const { maxHold = Infinity, minHold = grant.min_hold_ms } = options;
    if (minHold) this.#minHoldAt = now() + minHold;
    if (maxHold < Infinity) this.#lease.setMaxHold(maxHold, now());
  }

  /** Whether the grant has too little time left to be used without a check. */
  get needsConfirmation(): boolean {
    return !this.#loss && this.knownLeft < MIN_TIME_LEFT;
  }

  /** Fetches the deadline of a grant that user code has not seen yet. This starts no timer. */
  confirm(onResponse: (response: Message) => void): void {
    this.#sendCheck(protocol.checkRequest(this.#id), onResponse);
  }

  /** Begins to refresh the deadline, and to report a loss at it. */
  supervise(report: Report | undefined, grant: Message): void {
    this.#lease.start();
    this.#schedule();
    this.report = report;
    report?.grant(this, this.#connection, grant);
  }

  /** Timers stop during suspend, so a hold reads the clock with each heartbeat. */
  onHeartbeat(): void {
    if (this.#lease.isHeld && !this.#isTimerSet) this.#tick();

    this.onSlowResponse?.(this.#id);
    this.onSlowResponse = undefined;
  }

  /** Cancels the wait, or releases a grant that user code has not seen. */
  abandon(hasMinHold: boolean): void {
    if (this.#released) return;
    this.onSlowResponse = undefined;
    this.#end().resolve();

    // No work was done, so a cooldown would make every host skip the job.
    if (hasMinHold) this.#sendAndForget(protocol.setMinHoldRequest(this.#id, 0));
    this.#connection.release(this.#id);
  }

  /** Cancels a `resume` whose grant user code has not seen, so that its ticket stays valid. */
  keepDetached(): void {
    if (this.#released) return;
    this.#end().resolve();
    this.#connection.keepDetached(this.#id);
  }

  get loss(): LostError | undefined {
    return this.#loss;
  }

  get connection(): Connection {
    return this.#connection;
  }

  get spec(): LockSpec {
    return this.#spec;
  }

  get session(): Session {
    return this.#session;
  }

  /** Whether it was released, detached or lost. */
  get isEnded(): boolean {
    return this.#isOver();
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#loss) this.#controller.abort(this.#loss);
    return this.#controller.signal;
  }

  get endSignal(): AbortSignal {
    this.#endController ??= new AbortController();
    if (this.#isOver()) this.#endController.abort(this.#endReason());
    return this.#endController.signal;
  }

  /** The time left until the last deadline that the agent has sent. */
  get knownLeft(): number {
    return this.#lease.left(now());
  }

  get left(): number {
    return this.#currentLeft(0);
  }

  get aborted(): boolean {
    return this.left === 0;
  }

  get error(): LostError | undefined {
    return this.aborted ? this.#notHeld() : undefined;
  }

  check(minLeft = 0): void {
    const needed = duration("minLeft", minLeft);
    if (needed > 0) this.#blockForFirstRenewal(needed);

    const left = this.#currentLeft(needed);
    if (left > needed) return;
    if (left > 0) {
      throw new LostError(this.name, "min_left", `only ${Math.floor(left)} ms are left`);
    }
    throw this.#notHeld();
  }

  async refresh(minLeft = 0): Promise<void> {
    const needed = duration("minLeft", minLeft);

    await this.#call(protocol.checkRequest(this.#id));
    while (this.#lease.needsFirstRenewal(needed, now())) {
      await sleep(RENEWAL_POLL_INTERVAL);
      await this.#call(protocol.checkRequest(this.#id));
    }
    this.check(needed);
  }

  #blockForFirstRenewal(needed: number): void {
    // Counting bounds the wait even if a test has stopped the clock.
    let polls = FIRST_RENEWAL_TIMEOUT / RENEWAL_POLL_INTERVAL;

    while (polls-- > 0 && this.#lease.needsFirstRenewal(needed, now())) {
      if (!this.#lease.isChecking) this.#sendCheck(protocol.checkRequest(this.#id));
      this.#connection.flush();
      block(RENEWAL_POLL_INTERVAL);
      this.#connection.poll();
    }
  }

  fence(target: SqlConnection | Database, execute?: ExecuteSql): Promise<void> {
    return watchForAwait(async (isAwaited) => {
      const fences = this.#fences();
      await fenceTransaction(transactionOf(target, execute, isAwaited), fences);
    });
  }

  fenceValue(client: RedisClient, key: string, lock?: string): FencedValue {
    const [fence, another] = this.#fences().filter(({ name }) => name === (lock ?? name));

    if (!fence || another) {
      throw new InvalidRequestError(`name the lock that protects the value: one of ${this.name}`);
    }
    return fencedValue(client, key, fence);
  }

  #fences(): Fence[] {
    if (!this.#isExclusive()) {
      const name = JSON.stringify(this.name);
      const why = `a reader of ${name}, or a holder of only some of its permits, cannot fence`;
      throw new InvalidRequestError(why);
    }

    const tokens = Object.entries(this.tokens);
    if (tokens.length === 0) tokens.push([this.name, this.token]);

    // Only the grant of a set has `claims`. That of a single lock has just its `claim`.
    return tokens.map(([name, token]) => ({
      name,
      token,
      claim: this.#claims?.[name] ?? this.claim,
    }));
  }

  #isExclusive(): boolean {
    if (this.#spec.shared !== undefined) return !this.#spec.shared;

    const [permits, capacity] = this.#spec.permits ?? [1, 1];
    return capacity === permits;
  }

  downgrade(): Promise<void> {
    // This applies even if the response does not arrive.
    const { permits, shared } = this.#spec;
    if (permits) this.#spec = { ...this.#spec, permits: [1, permits[1]] };
    if (shared === false) this.#spec = { ...this.#spec, shared: true };

    return this.#change(protocol.downgradeRequest(this.#id));
  }

  async setMinHold(minHold: number): Promise<void> {
    const span = duration("minHold", minHold);
    await this.#change(protocol.setMinHoldRequest(this.#id, span));
    this.#minHoldAt = now() + span;
  }

  async detach(ttl: number): Promise<string> {
    const request = protocol.detachRequest(this.#id, detachedTtl(ttl));
    const connection = this.#connection;
    this.check();
    if (!connection.canDetach)
      throw new UnsupportedError("a lock cannot be detached with a fallback");
    if (this.entries > 1) {
      const name = JSON.stringify(this.name);
      throw new InvalidRequestError(`${name} cannot be detached while an inner entry is open`);
    }

    // Replace this hold as the subscriber. From here on, a loss does not abort the signal, and only
    // supplies the reason for this call's error.
    let reason = "store";
    connection.subscribers.set(this.#id, { notify: (loss) => (reason = loss.reason ?? reason) });
    this.#timer?.stop();
    this.report?.beginEnd();
    const ending = this.#end();

    connection.ref();
    const responded = new Promise<Message>((resolve) => {
      connection.send(request, (response) => {
        connection.subscribers.delete(this.#id);
        // The agent may still detach the lock, but the caller gets no ticket.
        if (response.error === "frozen") connection.release(this.#id);
        connection.unref();

        if (response.error === "lost") this.report?.lose(reason);
        else this.report?.end(response);
        resolve(response);
      });
    });
    ending.resolve(responded.then(warnOf));

    const { ticket, ...failure } = await responded;
    if (ticket) return ticket;
    if (failure.error !== "lost") throw errorOf(failure);
    throw new LostError(this.name, reason, failure.message ?? "it was lost");
  }

  async release(): Promise<void> {
    const isFirst = !this.#released;
    await this.finish();
    if (isFirst && this.#loss) throw this.#loss;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // A second error would wrap the one from `check` in a `SuppressedError`.
    await (this.isLossThrown ? this.finish() : this.release());
  }

  /** Releases the lock, and never rejects. Afterwards, `loss` is final. */
  finish(): Promise<void> {
    // Find out first whether the agent has exited. A new agent may free the lock only if no release
    // was written, since after one the old agent may have passed the claim on to another hold.
    if (!this.#isOver() && this.#lease.isPollDue(now())) this.#connection.poll();

    if (this.#released) return this.#released;

    const wasCertain = this.knownLeft > 0;
    const { promise, resolve } = this.#end();
    if (this.#isOrphaned) resolve(this.#free());
    else this.#sendRelease(wasCertain, resolve);
    return promise;
  }

  /** Ends the lease, and aborts `endSignal`. Call it before any request that gives the lock up. */
  #end(): Ending {
    const ending: Ending = Promise.withResolvers();
    this.#released = ending.promise;
    this.#lease.end();

    // This comes last, since a listener may call `release` again.
    this.#endController?.abort(this.#endReason());
    return ending;
  }

  #sendRelease(wasCertain: boolean, resolve: () => void): void {
    const connection = this.#connection;
    this.#timer?.stop();
    this.report?.beginEnd();

    // After an expiry, do not wait for the response: the agent or the store is silent, and no
    // response could undo the loss.
    const waits = this.#loss?.reason !== "expired";
    if (waits) connection.ref();
    else resolve();

    const onResponse = (response: Message): void => {
      if (waits) connection.unref();
      warnOf(response);

      // `for_ms` is the time that the hold had left at its release. A lock that is gone before
      // its deadline cannot have expired, so the store has lost it.
      const wasGone = response.for_ms === 0;
      if (wasGone && now() < this.#lease.deadline) {
        this.#lose("store", "the store no longer had it at its release");
      } else if (wasGone || (response.error && !wasCertain)) {
        // Without a confirmation, the work was protected only if it finished before the deadline.
        this.#expire();
      }

      this.report?.end(response);
      resolve();
    };
    connection.release(this.#id, onResponse, this.finishesJob && !this.#loss);
  }

  /**
   * Gets a loss from the agent, or the failure of the connection.
   *
   * The connection reports a silent agent as "frozen". That loses nothing, since the hold is safe
   * until its deadline. A closed connection loses the hold. It also orphans it, unless this process
   * closed the connection itself (`isLocal`).
   */
  notify(message: Message): void {
    if (message.lost) this.#lose(message.reason ?? "other", message.why ?? "it was lost");
    else if (message.error !== "frozen" && !this.#released) {
      if (!this.#loss && !message.isLocal) this.#isOrphaned = true;
      this.#lose("agent", message.message ?? "the agent exited");
    }
  }

  /** The next agent frees the lock only if it finds that this hold's agent has certainly exited. */
  async #free(): Promise<void> {
    const { instance } = this.#connection;
    if (!instance) return;

    const claims = this.#claims ?? { [this.name]: this.claim };
    const cooldown = Math.max(Math.ceil(this.#minHoldAt - now()), 0);
    await this.#session.free({ instance, claims, worker: this.#worker, cooldown });
  }

  #isOver(): boolean {
    return this.#lease.isOver;
  }

  #notHeld(): LostError {
    this.isLossThrown = true;
    return this.#endReason();
  }

  #endReason(): LostError {
    return this.#loss ?? new LostError(this.name, "released", "it was released");
  }

  /** Returns the time left, without relying on the event loop. A result of 0 is final. */
  #currentLeft(needed: number): number {
    if (this.#isOver()) return 0;

    // Most calls only read the clock.
    const lease = this.#lease;
    const at = now();
    if (!lease.isPollDue(at) && lease.left(at) > needed) return lease.left(at);

    // A loss or a confirmation may be waiting behind a blocked event loop.
    this.#connection.poll();
    if (this.#isOver()) return 0;

    const isTooShort = needed > 0 && lease.left(at) <= needed && !lease.isChecking;
    const sendsCheck = isTooShort || lease.isCheckDue(at);
    if (sendsCheck) this.#sendCheck(protocol.checkRequest(this.#id));

    // Block only while a check is pending, and for at most `GRACE_TIMEOUT` after it was sent.
    const until = lease.responseDeadline;
    const isSettled = (): boolean => !lease.isChecking || lease.isOver;
    if (until > at) this.#connection.blockUntil(isSettled, until - now());
    lease.notePoll(now());

    const left = this.knownLeft;
    if (left > 0 || this.#isOver()) return left;

    // The deadline has passed. If this process was paused during this very call, the agent may have
    // renewed the lock, so start again, which sends one late check and therefore does not recurse.
    if (!sendsCheck && lease.isCheckDue(now())) return this.#currentLeft(needed);
    this.#expire();
    return 0;
  }

  /** Sends a request that changes the hold. A loss takes precedence over the request's error. */
  async #change(request: string): Promise<void> {
    const response = await this.#call(request);

    const hasFailed = response.error && response.error !== "lost";
    if (hasFailed && !this.#isOver()) throw errorOf(response);
    if (response.error === "lost") this.#lose("other", response.message ?? "it was lost");
    this.check();
  }

  /** Resolves with the response, or as soon as the lock is lost. */
  async #call(request: string): Promise<Message> {
    if (this.#isOver()) return {};

    let stopListening: (() => void) | undefined;
    this.#connection.ref();
    const response = await new Promise<Message>((resolve) => {
      stopListening = onAbort(this.signal, () => resolve({}));
      this.#sendCheck(request, resolve);
      this.#connection.flush(); // the caller may block before the next microtask
    });

    this.#connection.unref();
    stopListening?.();
    return response;
  }

  /** Sends a request whose response confirms the lease, as that of a `check` does. */
  #sendCheck(request: string, onResponse?: (response: Message) => void): void {
    const sent = now();
    this.#lease.beginCheck(sent);

    this.#connection.send(request, (response) => {
      if (!response.error) this.#onConfirmation(sent, response);
      onResponse?.(response);
    });
  }

  /** Sends a request whose response does not matter. */
  #sendAndForget(request: string): void {
    this.#connection.send(request, () => undefined);
  }

  #onConfirmation(sent: number, { for_ms = 0 }: Message): void {
    if (this.#isOver()) return;

    this.#lease.confirm(sent, for_ms, now());
    if (for_ms === 0) this.#expire();
    else if (this.#lease.isHeld) this.#schedule();
  }

  #schedule(): void {
    const at = now();
    const delay = Math.max(Math.floor(this.#lease.nextTick(at) - at), 1);

    // Most holds are released long before their first refresh, and never need a timer.
    this.#isTimerSet = delay <= HEARTBEAT_INTERVAL;
    if (this.#isTimerSet) (this.#timer ??= new Timer(() => this.#tick())).start(delay);
    else this.#timer?.stop();
  }

  #tick(): void {
    const at = now();
    // Timers run before I/O, so a response that arrived during a pause has not been read yet.
    if (at >= this.#lease.deadline && !this.#isOver()) this.#connection.poll();
    if (this.#isOver()) return;

    if (this.#lease.isCheckDue(at)) this.#sendCheck(protocol.checkRequest(this.#id));
    // A hold expires at its deadline. If a pause of this process has delayed the check, its
    // response gets `GRACE_TIMEOUT` to arrive, even past the deadline.
    if (at < this.#lease.expiresAt) this.#schedule();
    else this.#expire();
  }

  #expire(): void {
    if (this.#lease.hasReachedMaxHold) this.#lose("max_hold", "it reached its maxHold");
    else this.#lose("expired", "it was not confirmed before its deadline");
  }

  #lose(reason: LossReason, why: string): void {
    if (this.#loss) return;

    this.#loss = new LostError(this.name, reason, why);
    this.#lease.end();
    this.#timer?.stop();

    // The work may still be running, so the lock is not released. The agent gives it up at the last
    // deadline that it has promised, in case `release` is never called.
    if (!this.#released) this.#sendAndForget(protocol.expireRequest(this.#id));

    this.#controller?.abort(this.#loss);
    this.#endController?.abort(this.#loss);
    this.report?.lose(reason);
  }
}

function parseTokens(tokens: Record<string, string>): Record<string, bigint> {
  return Object.fromEntries(Object.entries(tokens).map(([name, token]) => [name, BigInt(token)]));
}
