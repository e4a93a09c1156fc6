// Lets the calls inside a block of a re-entrant lock share its hold.
//
// Each call is an entry, and the last entry that ends releases the lock. So a call that its block
// does not await stays protected, and one that begins after its block has ended waits like any other.

import { enclosingBlocks } from "./blocks.js";
import { InvalidRequestError, type LostError } from "./errors.js";
import type { FencedValue, RedisClient } from "./fence.js";
import type { Held } from "./held.js";
import type { Hold } from "./hold.js";
import type { LockSpec } from "./protocol.js";
import type { Session } from "./session.js";
import type { Database, ExecuteSql, SqlConnection } from "./transaction.js";

/** @internal One use of a re-entrant hold. */
export class Entry {
  #isOpen = true;

  constructor(readonly hold: Hold) {
    hold.entries++;
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Releases the lock if no other entry is open. It never rejects, and may be repeated. */
  async end(): Promise<void> {
    if (!this.#isOpen) return;
    this.#isOpen = false;

    if (--this.hold.entries === 0) await this.hold.finish();
    // Without a release, only reading the time left notices a loss behind a blocked event loop.
    // eslint-disable-next-line @typescript-eslint/no-unused-expressions
    else this.hold.left;
  }
}

/**
 * @internal Returns a new entry of the hold that an enclosing re-entrant block has on this lock.
 * Throws if that hold is lost, or has one of the names as another kind of lock.
 */
export function reenter(session: Session, spec: LockSpec): Entry | undefined {
  const names = namesOf(spec);

  for (const { hold, entry } of enclosingBlocks()) {
    if (!entry?.isOpen || hold.session !== session || (hold.isEnded && !hold.loss)) continue;

    const heldNames = namesOf(hold.spec);
    const [common] = names.intersection(heldNames);
    if (common === undefined) continue;

    const hasSameNames = names.size === heldNames.size && names.isSubsetOf(heldNames);
    if (!hasSameNames || kindOf(spec) !== kindOf(hold.spec)) {
      const held = `${JSON.stringify(common)} is held already, as ${describe(hold.spec)}`;
      throw new InvalidRequestError(`${held}, so it cannot be re-entered as ${describe(spec)}`);
    }

    hold.check();
    return new Entry(hold);
  }
  return undefined;
}

function namesOf({ name = "", names = [name] }: LockSpec): Set<string> {
  return new Set(names);
}

function kindOf({ permits, shared }: LockSpec): string {
  if (permits) return `${permits[0]} of ${permits[1]} permits`;
  if (shared === undefined) return "a mutex";
  return shared ? "a read lock" : "a write lock";
}

function describe(spec: LockSpec): string {
  return spec.names ? `${kindOf(spec)} in the set ${JSON.stringify(spec.names)}` : kindOf(spec);
}

/** @internal The handle of an inner entry. Its release ends only that entry. */
export class InnerHeld implements Held {
  readonly name: string;
  readonly token: bigint;
  readonly tokens: Readonly<Record<string, bigint>>;
  readonly claim: string;
  readonly #entry: Entry;
  readonly #hold: Hold;

  constructor(entry: Entry) {
    this.#entry = entry;
    this.#hold = entry.hold;
    this.name = entry.hold.name;
    this.token = entry.hold.token;
    this.tokens = entry.hold.tokens;
    this.claim = entry.hold.claim;
  }

  get signal(): AbortSignal {
    return this.#hold.signal;
  }

  get endSignal(): AbortSignal {
    return this.#hold.endSignal;
  }

  get left(): number {
    return this.#hold.left;
  }

  get aborted(): boolean {
    return this.#hold.aborted;
  }

  get error(): LostError | undefined {
    return this.#hold.error;
  }

  check(minLeft?: number): void {
    this.#hold.check(minLeft);
  }

  refresh(minLeft?: number): Promise<void> {
    return this.#hold.refresh(minLeft);
  }

  fence(target: SqlConnection | Database, execute?: ExecuteSql): Promise<void> {
    return this.#hold.fence(target, execute);
  }

  fenceValue(client: RedisClient, key: string, lock?: string): FencedValue {
    return this.#hold.fenceValue(client, key, lock);
  }

  downgrade(): Promise<void> {
    return this.#hold.downgrade();
  }

  setMinHold(minHold: number): Promise<void> {
    return this.#hold.setMinHold(minHold);
  }

  detach(): Promise<string> {
    const why = `an inner entry of ${JSON.stringify(this.name)} cannot detach its caller's lock`;
    return Promise.reject(new InvalidRequestError(why));
  }

  async release(): Promise<void> {
    const isFirst = this.#entry.isOpen;
    await this.#entry.end();
    if (isFirst && this.#hold.loss) throw this.#hold.loss;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // A second error would wrap the one from `check` in a `SuppressedError`.
    await (this.#hold.isLossThrown ? this.#entry.end() : this.release());
  }
}
