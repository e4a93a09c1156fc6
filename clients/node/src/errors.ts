/** The base class of all errors of this package. */
export class LockError extends Error {
  override name = "LockError";
}

/** What the agent knows about a busy lock. */
interface BusyDetails {
  /** The lock that the wait ended at. */
  name?: string;
  /** A phrase such as "held by this process". */
  why?: string;
}

/** The lock was held until the timeout. */
export class BusyError extends LockError {
  override name = "BusyError";

  constructor(
    /** The name of the lock. It is empty for `resume`. */
    readonly lock: string,
    poolSize?: number,
    count = 1,
    { name = lock, why }: BusyDetails = {},
  ) {
    super(busyMessage(lock, name, poolSize, count) + (why ? `: ${why}` : ""));
  }
}

function busyMessage(
  lock: string,
  last: string,
  poolSize: number | undefined,
  count: number,
): string {
  if (!lock) return "another worker has resumed this ticket";

  const name = JSON.stringify(lock);
  if (!poolSize) {
    const subject = last === lock ? name : `${JSON.stringify(last)} of the set ${name}`;
    return `the lock ${subject} was busy until the timeout`;
  }

  const pool = `the pool ${name} (size ${poolSize})`;
  if (count > 1) return `fewer than ${count} members of ${pool} were free during the wait`;
  return `no member of ${pool} was free during the wait`;
}

/** Why a lock is no longer held. Later releases may add values. */
export type LossReason =
  | "expired"
  | "revoked"
  | "store"
  | "max_hold"
  | "silence"
  | "stopped"
  | "agent"
  | "released"
  | "min_left"
  | "stale"
  | (string & {});

/** The lock is no longer certain to be held: stop the work that it protects. */
export class LostError extends LockError {
  override name = "LostError";

  constructor(
    /** The name of the lock. It is empty if `resume` found no lock. */
    readonly lock: string,
    readonly reason: LossReason,
    why: string,
  ) {
    super(`the lock${lock && ` ${JSON.stringify(lock)}`} may no longer be held: ${why}`);
  }
}

/** The store or the agent does not respond: try again later. */
export class UnavailableError extends LockError {
  override name = "UnavailableError";
}

/** The agent cannot be started or reached, has exited, or is frozen. */
export class NoAgentError extends UnavailableError {
  override name = "NoAgentError";
}

/** A name, an option or the URL is invalid. */
export class InvalidRequestError extends LockError {
  override name = "InvalidRequestError";
}

/** The store or the agent rejects this user. */
export class PermissionDeniedError extends LockError {
  override name = "PermissionDeniedError";
}

/** The store cannot do this, or the agent is too old for it. */
export class UnsupportedError extends LockError {
  override name = "UnsupportedError";
}
