// The public listener for attempts and holds, and the events that it receives.

import { inspect } from "node:util";
import { now } from "./clock.js";
import * as errors from "./errors.js";
import { warn, type LockSpec, type Message } from "./protocol.js";
import { defer } from "./timers.js";

/** Why an attempt ended without a grant. `held` is a busy lock for which the caller did not wait. */
export type FailureCause =
  | "held"
  | "timeout"
  | "cancelled"
  | "unavailable"
  | "config"
  | "permission"
  | "unsupported"
  | "lost"
  | "other";

/**
 * One attempt to acquire or resume a lock, and the hold that it becomes. All its events get the same
 * object, so it can be the key of a `WeakMap`. Times are in milliseconds.
 */
export interface Attempt {
  /**
   * The name of each lock. For `resume`, the names and the kind are known only from the grant. For a
   * pool, it is the pool's name until the grant, and then the full name of each member.
   */
  readonly names: readonly string[];
  readonly kind?: "mutex" | "semaphore" | "read" | "write";
  /** The fencing token of the first lock. */
  readonly token?: bigint;
  /** How the wait has ended, and at last how the hold has. */
  readonly outcome: "waiting" | "granted" | FailureCause | "released" | "detached";
  /** Why the hold was lost. */
  readonly reason?: errors.LossReason;
  /** From the start of the attempt to its grant or failure. */
  readonly waitTime: number;
  /** From the grant to the release, the loss or the detach. */
  readonly holdTime: number;
  /** How long the release took, if the store has confirmed it. */
  readonly releaseTime?: number;
}

/**
 * Observes all locks of a client.
 *
 * Each attempt ends in `onAcquired` or `onFailed`, and each hold in `onEnded`. The methods must
 * return quickly. Their errors become process warnings.
 */
export interface LockListener {
  /** Is called in the caller's asynchronous context. */
  onAttempt?(attempt: Attempt): unknown;
  onAcquired?(attempt: Attempt): unknown;
  onFailed?(attempt: Attempt): unknown;
  onEnded?(attempt: Attempt): unknown;
  /** Calls `start` at once, in the asynchronous context that the callback of `using` should have. */
  aroundWork?(attempt: Attempt, start: () => void): unknown;
}

/** @internal What a report needs of its hold. Reading `left` aborts the signal of a lost one. */
export interface Grant {
  readonly name: string;
  readonly token: bigint;
  readonly knownLeft: number;
  readonly left: number;
}

/** @internal The connection of a hold. */
export interface Source {
  poll(): void;
}

/** A listener that takes so many milliseconds has blocked the event loop. */
const BLOCKED_AFTER = 10;

/** The current holds of all clients that have a listener. */
const holds = new Map<Report, { hold: Grant; source: Source }>();

/** The losses that no listener has seen yet. */
const losses: Report[] = [];

/** Aborts the signals of all lost holds, without waiting for the event loop. */
function abortLost(): void {
  for (const source of new Set(Array.from(holds.values(), (hold) => hold.source))) source.poll();
  // Reading `left` has the effect of expiring a hold, so it is read for each that has no time left.
  // eslint-disable-next-line @typescript-eslint/no-unused-expressions
  for (const { hold } of holds.values()) hold.knownLeft || hold.left;
}

/** @internal Reports one attempt. Only the first end of its wait, and of its hold, counts. */
export class Report {
  readonly #listener: LockListener;
  readonly #attempt: { -readonly [Key in keyof Attempt]: Attempt[Key] } = {
    names: [],
    outcome: "waiting",
    waitTime: 0,
    holdTime: 0,
  };
  /** When the current phase began: first the wait, and then the hold. */
  #since = now();
  #endingSince: number | undefined;

  /** A `resume` has no `spec` until its grant. */
  constructor(listener: LockListener, spec?: LockSpec) {
    this.#listener = listener;
    if (spec) this.#describe(spec);
    this.#emit("onAttempt");
  }

  grant(hold: Grant, source: Source, response: Message): void {
    if (!this.#attempt.kind) this.#describe(response);
    if (response.member !== undefined) this.#attempt.names = [hold.name];
    if (response.members) this.#attempt.names = Object.keys(response.tokens ?? {});
    this.#attempt.token = hold.token;
    holds.set(this, { hold, source });
    this.#endWait("granted");
    this.#emit("onAcquired");
  }

  fail(cause: FailureCause): void {
    if (this.#attempt.outcome !== "waiting") return;
    this.#endWait(cause);
    this.#emit("onFailed");
  }

  /** Starts `work` exactly once, whatever the listener does, unless the lock is lost by then. */
  perform<Lock extends { check(): void }, T>(
    work: (lock: Lock) => T | PromiseLike<T>,
    lock: Lock,
  ): Promise<T> {
    let result: Promise<T> | undefined;
    const start = (): Promise<T> =>
      (result ??= new Promise((resolve) => {
        lock.check();
        resolve(work(lock));
      }));

    guard(() => this.#listener.aroundWork?.(this.#attempt, () => void start()));
    return start();
  }

  /** Notes that the release or the detach is being sent. */
  beginEnd(): void {
    this.#endingSince ??= now();
  }

  /** Reports the end of the hold, given the response to its release or detach. */
  end({ ticket, for_ms, warnings }: Message): void {
    if (this.#attempt.outcome !== "granted") return;
    if (for_ms && !warnings?.length) this.#attempt.releaseTime = now() - (this.#endingSince ?? 0);
    this.#endHold(ticket ? "detached" : "released");
    this.#emit("onEnded");
  }

  /**
   * Reports a loss in a microtask. The listener may block, so the signals of all other lost holds
   * are aborted before it is called.
   */
  lose(reason: errors.LossReason): void {
    if (this.#attempt.outcome !== "granted") return;
    this.#attempt.reason = reason;
    this.#endHold("lost");

    // The first loss schedules one microtask for all of them.
    if (losses.push(this) > 1) return;
    defer(() => {
      abortLost();
      for (const report of losses) report.#emit("onEnded"); // also those that are added meanwhile
      losses.length = 0;
    });
  }

  #describe({ name = "", names = [name], permits, shared }: LockSpec): void {
    this.#attempt.names = [...names]; // a listener must not be able to change the lock's own array
    if (shared === undefined) this.#attempt.kind = permits ? "semaphore" : "mutex";
    else this.#attempt.kind = shared ? "read" : "write";
  }

  #endWait(outcome: Attempt["outcome"]): void {
    const at = now();
    this.#attempt.outcome = outcome;
    this.#attempt.waitTime = at - this.#since;
    this.#since = at;
  }

  #endHold(outcome: Attempt["outcome"]): void {
    this.#attempt.outcome = outcome;
    this.#attempt.holdTime = (this.#endingSince ?? now()) - this.#since;
    holds.delete(this);
  }

  #emit(event: Exclude<keyof LockListener, "aroundWork">): void {
    const began = now();
    guard(() => this.#listener[event]?.(this.#attempt));
    if (now() - began > BLOCKED_AFTER) abortLost(); // before any other listener or work runs
  }
}

/** @internal The reason of a signal may be any error, such as the loss of an outer lock. */
export function causeOf(error: unknown, signal: AbortSignal | undefined): FailureCause {
  if (signal?.aborted && error === signal.reason) return "cancelled";
  if (error instanceof errors.UnavailableError) return "unavailable";
  if (error instanceof errors.InvalidRequestError) return "config";
  if (error instanceof errors.PermissionDeniedError) return "permission";
  if (error instanceof errors.UnsupportedError) return "unsupported";
  if (error instanceof errors.LostError) return "lost";
  return error instanceof errors.LockError ? "cancelled" : "other"; // the client was closed
}

/** An unhandled rejection of an `async` method would end the process. */
function guard(call: () => unknown): void {
  try {
    const result = call();
    if (result instanceof Promise) result.catch(warnOfFailure);
  } catch (error) {
    warnOfFailure(error);
  }
}

function warnOfFailure(error: unknown): void {
  warn(`a lock listener failed: ${inspect(error)}`);
}
