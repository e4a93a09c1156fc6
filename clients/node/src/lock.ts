// The handle of a lock of any kind, and of an election.

import { Acquisition, type Target } from "./acquisition.js";
import { readLock, type ClaimInfo, type LockInfo, type WireLock } from "./claims.js";
import type { Connection } from "./connection.js";
import { BusyError } from "./errors.js";
import type { Held } from "./held.js";
import type { Hold } from "./hold.js";
import { invalid, object, type LockOptions } from "./options.js";
import { inspectRequest } from "./protocol.js";
import type { Session } from "./session.js";
import { watch } from "./watch.js";

/** Code that runs under a lock. */
export type Work<T, H extends Held = Held> = (lock: H) => T | PromiseLike<T>;

/** A lock that any number of tasks may share. The options of a call override those of the lock. */
export class Lock<H extends Held = Held> {
  readonly name: string;
  readonly #session: Session;
  readonly #target: Target;
  readonly #options: LockOptions;

  /** @internal */
  constructor(session: Session, target: Target, options: LockOptions) {
    this.name = target.name;
    this.#session = session;
    this.#target = target;
    this.#options = object(options);
  }

  /**
   * Waits for the lock, runs `work`, releases the lock, and resolves with the result of `work`.
   *
   * Rejects with a `BusyError` after the timeout, with the error of `work` if it throws, and
   * otherwise with a `LostError` if the lock was lost before `work` had finished.
   */
  using<T>(work: Work<T, H>): Promise<T>;
  using<T>(options: LockOptions, work: Work<T, H>): Promise<T>;
  async using<T>(first: LockOptions | Work<T, H>, second?: Work<T, H>): Promise<T> {
    const hasNoOptions = typeof first === "function";
    if (hasNoOptions && second !== undefined)
      throw invalid("the last argument", "the callback", second);
    const work = hasNoOptions ? first : second;
    if (typeof work !== "function") throw invalid("the last argument", "the callback", work);

    const acquisition = this.#acquisition(hasNoOptions ? {} : first);
    return await acquisition.run(
      (hold, connection) => perform(work as Work<T>, hold, connection),
      this.#busy,
    );
  }

  /** Waits for the lock. Rejects with a `BusyError` after the timeout. */
  async acquire(options: LockOptions = {}): Promise<H> {
    return (await this.#acquisition(options).run<Held>((hold) => hold, this.#busy)) as H;
  }

  /** Resolves with `null` if the lock is busy. Waits only if this call has a `timeout`. */
  async tryAcquire(options: LockOptions = {}): Promise<H | null> {
    const acquisition = this.#acquisition({ ...object(options), timeout: options.timeout ?? 0 });
    const held = await acquisition.run<Held | null>(
      (hold) => hold,
      () => null,
    );
    return held as H | null;
  }

  #acquisition(options: LockOptions): Acquisition {
    let all = this.#options;
    for (const key of Object.keys(object(options)) as (keyof LockOptions)[]) {
      if (options[key] !== undefined) all = { ...all, [key]: options[key] };
    }
    return new Acquisition(this.#session, this.#target, all);
  }

  readonly #busy = (): never => {
    throw new BusyError(this.name, this.#target.spec.members?.length, this.#target.spec.count);
  };
}

/** @internal Runs `work`, and releases the lock. */
export async function perform<T>(work: Work<T>, hold: Hold, connection: Connection): Promise<T> {
  let result: T;
  connection.ref(); // keeps the process alive even if `work` waits only for the loss
  try {
    result = await (hold.report ? hold.report.perform(work, hold) : work(hold));
  } catch (error) {
    hold.finishesJob = false; // with `keepOnFailure`, the lock then stays for another `resume`

    // Node's own functions wrap the reason of a signal in an `AbortError`.
    const { name, cause } = Object(error) as Partial<Error>;
    throw hold.loss && name === "AbortError" && cause === hold.loss ? hold.loss : error;
  } finally {
    await hold.finish();
    connection.unref();
  }

  if (hold.loss) throw hold.loss;
  return result;
}

/** A lock whose holder is the leader, and is known to all other processes. */
export class Election extends Lock {
  readonly #session: Session;

  /** @internal */
  constructor(session: Session, target: Target, options: LockOptions) {
    super(session, target, options);
    this.#session = session;
  }

  /** Waits until this process leads, and leads until `work` has finished. See {@link using}. */
  lead<T>(work: Work<T>): Promise<T> {
    return this.using(work);
  }

  /** Resolves with the current leader, or `null`. */
  async leader(): Promise<ClaimInfo | null> {
    const { lock } = await this.#session.request(inspectRequest(this.name), { isReadOnly: true });
    return leaderOf(readLock(lock as WireLock));
  }

  /** Yields the current leader and each later one, or `null` while there is none. */
  async *watch(options: Pick<LockOptions, "signal"> = {}): AsyncGenerator<ClaimInfo | null, void> {
    const { signal } = object(options);
    for await (const lock of watch(this.#session, this.name, signal)) yield leaderOf(lock);
  }
}

function leaderOf(lock: LockInfo): ClaimInfo | null {
  return lock.holders.find((holder) => holder.state === "live") ?? null;
}
