// The client: the locks of one store.

import type { Target } from "./acquisition.js";
import { readLock, type LockInfo, type WireLock } from "./claims.js";
import { InvalidRequestError } from "./errors.js";
import type { Held, HeldMember, HeldMembers } from "./held.js";
import { Election, Lock, performReported, type Work } from "./lock.js";
import {
  count,
  defaultsOf,
  flag,
  invalid,
  memberCountOf,
  membersOf,
  object,
  override,
  settingsOf,
  text,
} from "./options.js";
import type { ConnectOptions, LockOptions, ResumeOptions } from "./options.js";
import * as protocol from "./protocol.js";
import { encodeSpec, nameOfSet, type LockSpec } from "./protocol.js";
import { resume } from "./resume.js";
import { Session } from "./session.js";

/**
 * Returns the locks in the store that `url` names, such as `redis://localhost`.
 *
 * The default is `LEASEHOLD_URL`, or else a file of this user on this host. The client connects
 * with its first request, and never keeps the process alive while it is idle.
 */
export function connect(url?: string | URL, options: ConnectOptions = {}): Locks {
  const settings = settingsOf(url, options);
  const defaults = defaultsOf(options);
  return new Locks(new Session(settings, options.listener), defaults);
}

/** The defaults of a client that an election ignores. */
const NOT_FOR_LEADERS: LockOptions = {
  timeout: undefined,
  maxHold: undefined,
  minHold: undefined,
  silence: undefined,
  reentrant: undefined,
};

/** The locks of one store. Where a method takes `names`, an array stands for `lockAll`. */
export class Locks implements AsyncDisposable {
  readonly #session: Session;
  readonly #defaults: LockOptions;

  /** @internal */
  constructor(session: Session, defaults: LockOptions) {
    this.#session = session;
    this.#defaults = defaults;
  }

  /** Runs `work` under a mutex. See {@link Lock.using}. */
  using<T>(names: string | readonly string[], work: Work<T>): Promise<T>;
  using<T>(names: string | readonly string[], options: LockOptions, work: Work<T>): Promise<T>;
  async using<T>(names: string | readonly string[], ...rest: unknown[]): Promise<T> {
    return await this.#mutex(names).using(...(rest as [LockOptions, Work<T>]));
  }

  /** Waits for a mutex. See {@link Lock.acquire}. */
  async acquire(names: string | readonly string[], options?: LockOptions): Promise<Held> {
    return await this.#mutex(names).acquire(options);
  }

  /** Acquires a mutex if it is free. See {@link Lock.tryAcquire}. */
  async tryAcquire(names: string | readonly string[], options?: LockOptions): Promise<Held | null> {
    return await this.#mutex(names).tryAcquire(options);
  }

  /**
   * Takes over the lock that {@link Held.detach} has returned `ticket` for, and renews it.
   *
   * With `work`, it runs that and releases the lock, as {@link using} does. Rejects with a
   * `BusyError` if another worker has the ticket, and with a `LostError` if the lock has expired,
   * or was released or revoked. After an abort or a timeout, the ticket stays valid.
   */
  resume(ticket: string, options?: Omit<ResumeOptions, "keepOnFailure">): Promise<Held>;
  resume<T>(ticket: string, work: Work<T>): Promise<T>;
  resume<T>(ticket: string, options: ResumeOptions, work: Work<T>): Promise<T>;
  async resume<T>(
    ticket: string,
    first: ResumeOptions | Work<T> = {},
    second?: Work<T>,
  ): Promise<T | Held> {
    const hasNoOptions = typeof first === "function";
    if (second !== undefined && (hasNoOptions || typeof second !== "function")) {
      throw invalid("the last argument", "the callback", second);
    }

    const work = hasNoOptions ? first : second;
    const options = hasNoOptions ? {} : object(first);
    if (options.keepOnFailure && !work) {
      throw new InvalidRequestError(
        "keepOnFailure needs a callback, to learn whether the job fails",
      );
    }

    return await resume<T | Held>(this.#session, ticket, options, (hold) =>
      work ? performReported(work, hold) : hold,
    );
  }

  /** Returns a mutex: a lock with one holder at a time. */
  lock(name: string, options: LockOptions = {}): Lock {
    return this.#lock(target(name), options);
  }

  /** Returns a semaphore with `capacity` permits, of which each holder takes `permits`, or one. */
  semaphore(
    name: string,
    capacity: number,
    options: LockOptions & { permits?: number } = {},
  ): Lock {
    const { permits = 1, ...rest } = object(options);
    const share: [number, number] = [count("permits", permits), count("the capacity", capacity)];
    return this.#lock(target(name, { permits: share }), rest);
  }

  /** Returns a lock that readers share, while the `writeLock` of the same name waits. */
  readLock(name: string, options: LockOptions = {}): Lock {
    return this.#lock(target(name, { shared: true }), options);
  }

  /** Returns a lock that excludes the readers and the other writers of the same name. */
  writeLock(name: string, options: LockOptions = {}): Lock {
    return this.#lock(target(name, { shared: false }), options);
  }

  /**
   * Returns a lock that takes all of `names` or none, in an order that cannot deadlock.
   *
   * They are mutexes, or with `shared` read locks (`true`) or write locks (`false`).
   */
  lockAll(names: Iterable<string>, options: LockOptions & { shared?: boolean } = {}): Lock {
    const { shared, ...rest } = object(options);
    if (typeof names === "string" || !(Symbol.iterator in (Object(names) as object))) {
      throw invalid("the names", "an array of strings", names);
    }

    const unique = [...new Set(names)].map(lockName);
    const [first] = unique;
    if (first === undefined) throw new InvalidRequestError("at least one name is required");

    const spec = { names: unique, shared: shared === undefined ? shared : flag("shared", shared) };
    const set = { name: nameOfSet(unique), first, spec, encodedSpec: encodeSpec(spec) };
    return this.#lock(set, rest);
  }

  /**
   * Returns a lock that takes `count` of 1 to 4,096 `members` at once, and holds none while it waits.
   *
   * The hold is like that of {@link lockAll}, and its `members` says which members it has.
   */
  pool(
    name: string,
    members: Iterable<string | number>,
    options: LockOptions & { count: number },
  ): Lock<HeldMembers>;
  /**
   * Returns a lock that takes any one of 1 to 4,096 `members`. The hold's `member` says which.
   *
   * A member is the mutex `NAME:MEMBER`, to which the options apply. Each acquire takes another one.
   */
  pool(name: string, members: Iterable<string | number>, options?: LockOptions): Lock<HeldMember>;
  pool(
    name: string,
    members: Iterable<string | number>,
    options: LockOptions & { count?: number } = {},
  ): Lock {
    const { count: wanted, ...rest } = object(options);
    const unique = membersOf(members);
    const kind = { members: unique, count: memberCountOf(wanted, unique.length) };
    const defaults = { ...this.#defaults, reentrant: undefined };
    return new Lock(this.#session, target(name, kind), override(defaults, rest));
  }

  /** Returns a lock whose holder is the leader. */
  election(name: string, options: LockOptions = {}): Election {
    // Defaults for short work would make a candidate give up, and a leader step down.
    const defaults = { ...this.#defaults, ...NOT_FOR_LEADERS };
    const election = { ...target(name), isElection: true };
    return new Election(this.#session, election, override(defaults, options));
  }

  /** Resolves with every lock in use, sorted by name; on Redis, up to a second late. */
  async list(): Promise<LockInfo[]> {
    const { locks = [] } = await this.#session.request(protocol.listRequest(), {
      isReadOnly: true,
    });
    return locks.map(readLock);
  }

  /** Resolves with the holders and waiters of a lock. */
  async inspect(name: string): Promise<LockInfo> {
    const request = protocol.inspectRequest(lockName(name));
    const { lock } = await this.#session.request(request, { isReadOnly: true });
    return readLock(lock as WireLock);
  }

  /** Force-releases a lock, and resolves with the number of holders that lost it. */
  async revoke(name: string): Promise<number> {
    const { revoked = 0 } = await this.#session.request(protocol.revokeRequest(lockName(name)));
    return revoked;
  }

  /** Changes the capacity of a semaphore. Resolves with the old one, or `null` if it is unused. */
  async resize(name: string, capacity: number): Promise<number | null> {
    const request = protocol.resizeRequest(lockName(name), count("the capacity", capacity));
    const { before = null } = await this.#session.request(request);
    return before;
  }

  /** Cancels all waits and watches, and rejects new ones. Locks stay held until their release. */
  close(): Promise<void> {
    this.#session.close();
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #lock(target: Target, options: LockOptions): Lock {
    return new Lock(this.#session, target, override(this.#defaults, options));
  }

  #mutex(names: string | readonly string[]): Lock {
    return Array.isArray(names) ? this.lockAll(names) : this.lock(names as string);
  }
}

function target(
  name: string,
  kind?: Pick<LockSpec, "members" | "count" | "permits" | "shared">,
): Target {
  const spec = { name: lockName(name), ...kind };
  return { name, first: name, spec, encodedSpec: encodeSpec(spec) };
}

function lockName(name: unknown): string {
  return text("the name of a lock", name);
}
