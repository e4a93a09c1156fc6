// The handle of a lock of any kind, and of an election.

import { Acquisition, type Target } from "./acquisition.js";
import { runInBlock } from "./blocks.js";
import { readLock, type ClaimInfo, type LockInfo, type WireLock } from "./claims.js";
import { BusyError, InvalidRequestError } from "./errors.js";
import type { Held } from "./held.js";
import type { Hold } from "./hold.js";
import { invalid, object, override, wireOptionsOf, type LockOptions } from "./options.js";
import { inspectRequest, type Message } from "./protocol.js";
import { Entry, InnerHeld, reenter } from "./reentrancy.js";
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
    this.#options = options;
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

    const options = hasNoOptions ? this.#options : override(this.#options, first);
    const inner = this.#reenter(options);
    if (inner)
      return await perform(() => (work as Work<T>)(new InnerHeld(inner)), inner.hold, inner);

    return await new Acquisition(this.#session, this.#target, options).run(
      (hold) =>
        performReported(work as Work<T>, hold, options.reentrant ? new Entry(hold) : undefined),
      this.#busy,
    );
  }

  /** Waits for the lock. Rejects with a `BusyError` after the timeout. */
  async acquire(options: LockOptions = {}): Promise<H> {
    return (await this.#acquire(options, this.#busy)) as H;
  }

  /** Resolves with `null` if the lock is busy. Waits only if this call has a `timeout`. */
  async tryAcquire(options: LockOptions = {}): Promise<H | null> {
    const timed = { ...object(options), timeout: options.timeout ?? 0 };
    return (await this.#acquire(timed, () => null)) as H | null;
  }

  #acquire(own: LockOptions, onBusy: (response: Message) => null): Promise<Held | null> {
    const options = override(this.#options, own);
    const inner = this.#reenter(options);
    if (inner) return Promise.resolve(new InnerHeld(inner));

    const acquisition = new Acquisition(this.#session, this.#target, options);
    return acquisition.run<Held | null>((hold) => hold, onBusy);
  }

  /** Returns an entry of the hold that an enclosing block has, if this call may share it. */
  #reenter(options: LockOptions): Entry | undefined {
    if (!options.reentrant) return undefined;
    if (this.#target.spec.members) {
      throw new InvalidRequestError(
        "a pool cannot be re-entrant: each acquire takes another member",
      );
    }

    wireOptionsOf(options); // an inner call rejects what an outer one would
    options.signal?.throwIfAborted();
    return reenter(this.#session, this.#target.spec);
  }

  readonly #busy = (response: Message): never => {
    const { members, count } = this.#target.spec;
    throw new BusyError(this.name, members?.length, count, response);
  };
}

/** @internal Runs `work` under a new hold, in the context that its listener chooses. */
export function performReported<T>(work: Work<T>, hold: Hold, entry?: Entry): Promise<T> {
  return perform(() => (hold.report ? hold.report.perform(work, hold) : work(hold)), hold, entry);
}

/** Runs `work` as a block, and then ends its entry, or releases the lock if it has none. */
async function perform<T>(work: () => T | PromiseLike<T>, hold: Hold, entry?: Entry): Promise<T> {
  const { connection } = hold;
  const block = { hold, entry, isRunning: true };

  let result: T;
  connection.ref(); // keeps the process alive even if `work` waits only for the loss
  try {
    result = await runInBlock(block, work);
  } catch (error) {
    hold.finishesJob = false; // with `keepOnFailure`, the lock then stays for another `resume`

    // Node's own functions wrap the reason of a signal in an `AbortError`.
    const { name, cause } = Object(error) as Partial<Error>;
    throw hold.loss && name === "AbortError" && cause === hold.loss ? hold.loss : error;
  } finally {
    block.isRunning = false;
    await (entry ? entry.end() : hold.finish());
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
