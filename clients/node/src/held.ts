// The interface of a held lock that user code gets.

import type { LostError } from "./errors.js";
import type { FencedValue, RedisClient } from "./fence.js";
import type { Database, ExecuteSql, SqlConnection } from "./transaction.js";

/** A lock that was granted. It is renewed until it is released or lost, or the process exits. */
export interface Held extends AsyncDisposable {
  readonly name: string;
  /** The member that a pool without `count` has granted; else `undefined`, as after `resume`. */
  readonly member?: string | undefined;
  /** The members that a pool with `count` has granted, sorted as text; else `undefined`. */
  readonly members?: readonly string[] | undefined;
  /**
   * The fencing token, which is larger than that of every earlier grant. Store it with each write,
   * and reject writes with a smaller one.
   */
  readonly token: bigint;
  /** The token of each lock, if several are held at once. */
  readonly tokens: Readonly<Record<string, bigint>>;
  /** The id of this grant, as `inspect` shows it. */
  readonly claim: string;
  /**
   * Is aborted with a {@link LostError} if the lock is lost. While the event loop is blocked, only
   * {@link check}, {@link left} and {@link aborted} notice that. A release does not abort it.
   */
  readonly signal: AbortSignal;
  /**
   * Is aborted whenever this hold ends: by a loss, like {@link signal}, and before a release or a
   * detach is sent. Pass it to background work that must not continue beside the next holder.
   *
   * Its reason is a {@link LostError}, whose own reason is `released` unless the lock was lost.
   */
  readonly endSignal: AbortSignal;
  /**
   * For how many milliseconds the lock is guaranteed; 0 after a release or a loss. It learns of
   * renewals as {@link check} does.
   */
  readonly left: number;
  /** Whether {@link left} is 0. For callbacks that were written for the signal of redlock. */
  readonly aborted: boolean;
  /** What {@link check} would throw, if {@link aborted}. */
  readonly error: LostError | undefined;
  /**
   * Throws a {@link LostError} unless the lock is held for `minLeft` more milliseconds.
   *
   * It is also right in code that blocks the event loop. Most calls only read the clock. If the known
   * deadline is out of date, it asks the agent, and blocks for at most 200 ms. A new permit or
   * read-write lock that lacks `minLeft` waits for its first renewal, for at most 4 s.
   */
  check(minLeft?: number): void;
  /** Asks the agent for the current deadline without blocking, and then calls {@link check}. */
  refresh(minLeft?: number): Promise<void>;
  /**
   * Makes a transaction of `pg`, `mysql2` or `mariadb` safe from stale holders. Call it right after
   * `BEGIN`: outside a transaction, it rejects with an `InvalidRequestError`.
   *
   * If a newer holder has written, it rejects with a {@link LostError} whose reason is `stale`, and
   * you must roll back. Otherwise newer holders wait until the transaction ends. A reader, or a
   * holder of only some permits, cannot fence.
   */
  fence(connection: SqlConnection): Promise<void>;
  /**
   * Fences a transaction of any other library, through a function that executes SQL in it:
   *
   *     await lock.fence("postgres", (sql) => trx.raw(sql));
   *
   * The function should resolve with its library's result. Otherwise the fence warns once, or
   * rejects with an `InvalidRequestError` if it gets a lazy query. The function should not roll back
   * after an error, since the check for a transaction may use statements that fail.
   */
  fence(database: Database, execute: ExecuteSql): Promise<void>;
  /**
   * Returns the string at `key` in Redis, which rejects stale holders. If several locks are held,
   * `lock` names the one that protects it.
   */
  fenceValue(client: RedisClient, key: string, lock?: string): FencedValue;
  /** Turns a writer into a reader, or leaves a semaphore's holder with one permit. */
  downgrade(): Promise<void>;
  /** Replaces `minHold`, counted from now. */
  setMinHold(minHold: number): Promise<void>;
  /**
   * Stops renewing the lock, keeps it for at least `ttl` milliseconds, and resolves with a ticket
   * for `Locks.resume`. Anyone who has the ticket can act as the holder.
   *
   * This hold is over afterwards, and releasing it does nothing. It stays held only if `ttl` is not
   * within 400 to 86,400,000, or with an `UnsupportedError`. If it times out, the lock is released.
   * A re-entrant lock rejects this while an inner entry is open, and stays held.
   */
  detach(ttl: number): Promise<string>;
  /**
   * Releases the lock, and rejects with a {@link LostError} if it was lost. Repeats do nothing.
   *
   * The inner handle of a re-entrant lock ends only its own entry. The outermost frees the lock.
   */
  release(): Promise<void>;
}

/** The member of a pool that was granted. Its `name` is `POOL:MEMBER`. */
export interface HeldMember extends Held {
  readonly member: string;
}

/** The members of a pool that were granted together. `tokens` has their full names. */
export interface HeldMembers extends Held {
  readonly members: readonly string[];
}
