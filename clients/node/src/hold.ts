// One grant of a lock: its deadline, its refreshes, and its release or loss.

import { onAbort } from "./abort.js";
import { now } from "./clock.js";
import { HEARTBEAT, type Connection, type Subscriber } from "./connection.js";
import { InvalidRequestError, LostError, type LossReason } from "./errors.js";
import { fencedValue, fenceTransaction } from "./fence.js";
import type { Fence, FencedValue, RedisClient, SqlConnection } from "./fence.js";
import type { Held } from "./held.js";
import type { Report } from "./listener.js";
import { detachedTtl, duration, type LockOptions } from "./options.js";
import { cannotDetach, errorOf, nameOfSet, tooOld, warnOf, type Message } from "./protocol.js";
import type { Session } from "./session.js";
import { Timer } from "./timers.js";

/** @internal A deadline that is nearer than this, in milliseconds, is about to expire. */
export const LEAST_LEFT = 50;

/** How long the agent may take to confirm a lock after a pause, or while the thread blocks for it. */
const GRACE = 200;

/** The milliseconds after which `left` reads the agent's messages again, to notice a loss. */
const READ_INTERVAL = 10;

/** @internal */
export class Hold implements Held, Subscriber {
  token = 0n;
  tokens: Record<string, bigint> = {};
  claim = "";
  report: Report | undefined;
  /** Whether it was resumed with `keepOnFailure`, and its callback has not failed. */
  finishesJob = false;

  readonly #connection: Connection;
  readonly #session: Session;
  #claims: Record<string, string> | undefined;
  /** The fields of the `acquire`, or the response to the `resume`. Both have the kind of the lock. */
  #terms: string | Message = {};
  #isDowngraded = false;
  #minHoldAt = 0;
  #id = 0;
  #deadline = 0;
  #promised = 0;
  #refreshAt = 0;
  #readAt = 0;
  #askedAt = 0;
  #graceUntil = 0;
  #maxHoldAt = Infinity;
  #isAsking = false;
  #isSupervised = false;
  #timer: Timer | undefined;
  #isTimerSet = false;
  #controller: AbortController | undefined;
  #loss: LostError | undefined;
  #isLossThrown = false;
  /** Whether the agent went away while the hold was live, so that the store may still have it. */
  #isOrphaned = false;
  #released: Promise<void> | undefined;

  constructor(
    public name: string,
    connection: Connection,
    session: Session,
  ) {
    this.#session = session;
    this.#connection = connection;
  }

  /** Sends the `acquire` or `resume`. */
  request(fields: string, options: LockOptions, onAnswer: (answer: Message) => void): void {
    const sent = now();
    this.#id = this.#connection.send(fields, (answer) => {
      if (answer.token) {
        this.token = BigInt(answer.token);
        this.claim = answer.claim ?? "";
        const { maxHold = Infinity, minHold = answer.min_hold_ms } = options;
        this.name ||= nameOfSet(answer.names ?? [answer.name ?? ""]);
        this.#claims = answer.claims;
        this.#terms = answer.name === undefined ? fields : answer;
        if (minHold) this.#minHoldAt = now() + minHold;
        if (answer.tokens) this.tokens = parseTokens(answer.tokens);
        // The agent allows for clock drift.
        if (maxHold < Infinity) this.#maxHoldAt = now() + maxHold * 0.98 - LEAST_LEFT;
        this.#learn(sent, answer);
      } else if (answer.error !== "frozen") {
        this.#connection.subscribers.delete(this.#id);
        this.#released = Promise.resolve();
      }
      onAnswer(answer);
    });
    this.#connection.subscribers.set(this.#id, this);
  }

  /** Asks for the deadline of a grant that user code has not seen, so that no timer must run. */
  confirm(onAnswer: (answer: Message) => void): void {
    this.#ask('"do":"check"', onAnswer);
  }

  /** Begins to refresh the deadline, and to report a loss at it. */
  supervise(report: Report | undefined, grant: Message): void {
    this.#isSupervised = true;
    this.#schedule();
    this.report = report;
    report?.grant(this, this.#connection, grant);
  }

  /** Timers stop during suspend, so a hold reads the clock with each heartbeat. */
  onHeartbeat(): void {
    if (this.#isSupervised && !this.#isTimerSet) this.#tick();
  }

  /** Cancels the wait, or releases a grant that user code has not seen. */
  abandon(hasMinHold: boolean): void {
    if (this.#released) return;
    this.#released = Promise.resolve();
    // No work was done, so a cooldown would make every host skip the job.
    if (hasMinHold) this.#tell('"do":"check","min_hold_ms":0');
    this.#connection.release(this.#id);
  }

  /** Cancels a `resume` whose grant user code has not seen, so that its ticket stays valid. */
  keepDetached(): void {
    if (this.#released) return;
    this.#released = Promise.resolve();
    this.#connection.keepDetached(this.#id);
  }

  get loss(): LostError | undefined {
    return this.#loss;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#loss) this.#controller.abort(this.#loss);
    return this.#controller.signal;
  }

  /** The time left until the last deadline that the agent has sent. */
  get knownLeft(): number {
    return this.#isOver() ? 0 : Math.max(this.#deadline - now(), 0);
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
    const left = this.#currentLeft(needed);
    if (left > needed) return;
    if (left > 0) {
      throw new LostError(this.name, "min_left", `only ${Math.floor(left)} ms are left`);
    }
    throw this.#notHeld();
  }

  async refresh(minLeft = 0): Promise<void> {
    await this.#call('"do":"check"');
    this.check(minLeft);
  }

  async fence(connection: SqlConnection): Promise<void> {
    await fenceTransaction(connection, this.#fences());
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

    // An agent before 0.3.0 sends only the first claim, which identifies the hold just as well.
    return tokens.map(([name, token]) => ({
      name,
      token,
      claim: this.#claims?.[name] ?? this.claim,
    }));
  }

  #isExclusive(): boolean {
    if (typeof this.#terms === "string") this.#terms = JSON.parse(`{${this.#terms}}`) as Message;
    if (this.#terms.shared !== undefined) return !this.#terms.shared && !this.#isDowngraded;

    const [permits, capacity] = this.#terms.permits ?? [1, 1];
    return capacity === (this.#isDowngraded ? 1 : permits);
  }

  downgrade(): Promise<void> {
    this.#isDowngraded = true; // also if the response does not arrive
    return this.#change('"do":"downgrade"');
  }

  async setMinHold(minHold: number): Promise<void> {
    if (this.#connection.version < 2) throw tooOld("it cannot change minHold");
    const span = duration("minHold", minHold);
    await this.#change(`"do":"check","min_hold_ms":${span}`);
    this.#minHoldAt = now() + span;
  }

  async detach(ttl: number): Promise<string> {
    const fields = `"do":"detach","hold":${this.#id},"ttl_ms":${detachedTtl(ttl)}`;
    const connection = this.#connection;
    this.check();
    if (!connection.canDetach) throw cannotDetach();
    // From here on, a loss is only the reason for this call's error.
    let reason = "store";
    connection.subscribers.set(this.#id, { notify: (loss) => (reason = loss.reason ?? reason) });
    this.#timer?.stop();
    this.report?.beginEnd();
    connection.ref();
    const answered = new Promise<Message>((resolve) => {
      connection.send(fields, (answer) => {
        connection.subscribers.delete(this.#id);
        // The agent may still detach the lock, but the caller gets no ticket.
        if (answer.error === "frozen") connection.release(this.#id);
        connection.unref();
        if (answer.error === "lost") this.report?.lose(reason);
        else this.report?.end(answer);
        resolve(answer);
      });
    });
    this.#released = answered.then(warnOf);
    const { ticket, ...failure } = await answered;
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
    await (this.#isLossThrown ? this.finish() : this.release());
  }

  /** Releases the lock, and never rejects. Afterwards, `loss` is final. */
  finish(): Promise<void> {
    // Once a release is written, the next agent cannot free the lock if this one has exited.
    if (!this.#isOver() && now() >= this.#readAt) this.#connection.poll();
    if (this.#isOrphaned) return (this.#released ??= this.#free());
    return (this.#released ??= new Promise((resolve) => {
      const wasCertain = this.knownLeft > 0;
      const connection = this.#connection;
      this.#timer?.stop();
      this.report?.beginEnd();
      // The agent or the store is silent then, and the answer could not change the outcome.
      const waits = this.#loss?.reason !== "expired";
      if (waits) connection.ref();
      else resolve();

      const onAnswer = (answer: Message): void => {
        if (waits) connection.unref();
        warnOf(answer);
        if (answer.for_ms === 0 && now() < this.#deadline) {
          this.#lose("store", "the store no longer had it at its release");
        } else if (answer.for_ms === 0 || (answer.error && !wasCertain)) {
          // Without a confirmation, the work was protected only if it finished before the deadline.
          this.#expire();
        }
        this.report?.end(answer);
        resolve();
      };
      connection.release(this.#id, onAnswer, this.finishesJob && !this.#loss);
    }));
  }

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
    const worker = typeof this.#terms === "string" ? undefined : this.#terms.worker;
    await this.#session.free({ instance, claims, worker, min_hold_ms: cooldown });
  }

  #isOver(): boolean {
    return this.#loss !== undefined || this.#released !== undefined;
  }

  #notHeld(): LostError {
    this.#isLossThrown = true;
    return this.#loss ?? new LostError(this.name, "released", "it was released");
  }

  /** Returns the time left, without relying on the event loop. A result of 0 is final. */
  #currentLeft(needed: number): number {
    if (this.#isOver()) return 0;
    const at = now();
    if (at < this.#readAt && this.#deadline - at > needed) return this.#deadline - at;
    this.#connection.poll();
    if (this.#isOver()) return 0;
    const isTooShort = needed > 0 && this.#deadline - at <= needed && !this.#isAsking;
    const asks = isTooShort || this.#isRefreshDue(at);
    if (asks) this.#ask('"do":"check"');
    const until = Math.min(this.#askedAt + GRACE, Math.max(this.#deadline, this.#graceUntil));
    const isAnswered = (): boolean => !this.#isAsking || this.#isOver();
    if (until > at) this.#connection.blockUntil(isAnswered, until - now());
    this.#readAt = now() + READ_INTERVAL;
    const left = this.knownLeft;
    if (left > 0 || this.#isOver()) return left;
    if (!asks && this.#isRefreshDue(now())) return this.#currentLeft(needed); // paused just now
    this.#expire();
    return 0;
  }

  #isRefreshDue(at: number): boolean {
    if (at < this.#deadline) return at >= this.#refreshAt;
    // Past the deadline, the agent is asked only if a pause has prevented the regular check.
    return !this.#isAsking && this.#promised > LEAST_LEFT;
  }

  async #change(fields: string): Promise<void> {
    const answer = await this.#call(fields);
    if (answer.error && answer.error !== "lost" && !this.#isOver()) throw errorOf(answer);
    if (answer.error === "lost") this.#lose("other", answer.message ?? "it was lost");
    this.check();
  }

  /** Resolves with the answer, or as soon as the lock is lost. */
  async #call(fields: string): Promise<Message> {
    if (this.#isOver()) return {};
    let stopListening: (() => void) | undefined;
    this.#connection.ref();
    const answer = await new Promise<Message>((resolve) => {
      stopListening = onAbort(this.signal, () => resolve({}));
      this.#ask(fields, resolve);
      this.#connection.flush(); // the caller may block before the next microtask
    });
    this.#connection.unref();
    stopListening?.();
    return answer;
  }

  #ask(fields: string, onAnswer?: (answer: Message) => void): void {
    const sent = now();
    const wasPaused = sent >= Math.min(this.#deadline, this.#refreshAt + GRACE);
    if (wasPaused && !this.#isAsking) this.#graceUntil = sent + GRACE;
    this.#isAsking = true;
    this.#askedAt = sent;
    this.#refreshAt = sent + (this.#deadline - sent) / 3;
    this.#connection.send(`${fields},"hold":${this.#id}`, (answer) => {
      if (!answer.error) this.#learn(sent, answer);
      onAnswer?.(answer);
    });
  }

  /** Sends a request whose answer does not matter. */
  #tell(fields: string): void {
    this.#connection.send(`${fields},"hold":${this.#id}`, () => undefined);
  }

  #learn(sent: number, { for_ms = 0 }: Message): void {
    if (this.#isOver()) return;
    const at = now();
    this.#isAsking = false;
    this.#graceUntil = 0;
    this.#promised = for_ms;
    // A request that was delayed does not shorten the deadline: the earlier promise still holds.
    this.#deadline = Math.max(sent + for_ms, this.#deadline);
    this.#refreshAt = at + (this.#deadline - at) / 3;
    this.#readAt = Math.min(at + READ_INTERVAL, this.#refreshAt);
    if (for_ms === 0) this.#expire();
    else if (this.#isSupervised) this.#schedule();
  }

  #schedule(): void {
    const at = now();
    const next = at < this.#deadline ? this.#refreshAt : this.#graceUntil;
    const delay = Math.max(Math.floor(next - at), 1);
    // Most holds are released long before their first refresh, and never need a timer.
    this.#isTimerSet = delay <= HEARTBEAT;
    if (this.#isTimerSet) (this.#timer ??= new Timer(() => this.#tick())).start(delay);
    else this.#timer?.stop();
  }

  #tick(): void {
    const at = now();
    // Timers run before I/O, so an answer that arrived during a pause has not been read yet.
    if (at >= this.#deadline && !this.#isOver()) this.#connection.poll();
    if (this.#isOver()) return;
    if (this.#isRefreshDue(at)) this.#ask('"do":"check"');
    if (at < Math.max(this.#deadline, this.#graceUntil)) this.#schedule();
    else this.#expire();
  }

  #expire(): void {
    if (this.#deadline >= this.#maxHoldAt) this.#lose("max_hold", "it reached its maxHold");
    else this.#lose("expired", "it was not confirmed before its deadline");
  }

  #lose(reason: LossReason, why: string): void {
    if (this.#loss) return;
    this.#loss = new LostError(this.name, reason, why);
    this.#timer?.stop();
    // The work may still be running, so the lock is not released. The agent gives it up at the last
    // deadline that it has promised, in case `release` is never called.
    if (!this.#released) this.#tell('"do":"check","max_hold_ms":0');
    this.#controller?.abort(this.#loss);
    this.report?.lose(reason);
  }
}

function parseTokens(tokens: Record<string, string>): Record<string, bigint> {
  return Object.fromEntries(Object.entries(tokens).map(([name, token]) => [name, BigInt(token)]));
}
