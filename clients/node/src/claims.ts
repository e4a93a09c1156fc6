/** A holder or a waiter. `null` stands for what the store does not know. */
export interface ClaimInfo {
  /** The id of its request. */
  claim: string | null;
  /** The fencing token of a holder. */
  token: bigint | null;
  state: "live" | "detached" | "cooldown" | "revoked" | "unreachable" | (string & {});
  host: string | null;
  pid: number | null;
  program: string | null;
  /** The `label` of its lock, or else that of its `connect()`. */
  label: string | null;
  /** How many permits it holds or waits for. */
  permits: number | null;
  /** For how many milliseconds it has held or waited. */
  since: number | null;
  /** The milliseconds until its lease or its queue entry expires, unless it is renewed. */
  leaseLeft: number | null;
  /** The stored value, if this is the lock of another library. */
  foreign: string | null;
}

/** A lock with its holders, and its waiters in queue order. */
export interface LockInfo {
  name: string;
  holders: ClaimInfo[];
  waiters: ClaimInfo[];
  /** How many permits the holders share; `null` for a mutex or a free lock. */
  permits: number | null;
  /** The number of members. Only a pool with waiters has it, in the result of `list`. */
  poolSize?: number;
}

/** @internal */
export interface WireLock extends Omit<LockInfo, "holders" | "waiters" | "poolSize"> {
  pool_size?: number;
  holders: WireClaim[];
  waiters: WireClaim[];
}

/** @internal */
export interface WireClaim extends Omit<ClaimInfo, "token" | "since" | "leaseLeft"> {
  token: string | null;
  since_ms: number | null;
  lease_left_ms: number | null;
}

/** @internal */
export function readLock({ name, holders, waiters, permits, pool_size }: WireLock): LockInfo {
  const lock = { name, holders: holders.map(readClaim), waiters: waiters.map(readClaim), permits };
  return pool_size ? { ...lock, poolSize: pool_size } : lock;
}

function readClaim({ token, since_ms, lease_left_ms, ...rest }: WireClaim): ClaimInfo {
  const exact = token ? BigInt(token) : null;
  return { ...rest, token: exact, since: since_ms, leaseLeft: lease_left_ms };
}
