/// <reference lib="esnext.disposable" preserve="true" />

export type { ClaimInfo, LockInfo } from "./claims.js";
export type { CredentialProvider, Credentials } from "./credentials.js";
export {
  BusyError,
  InvalidRequestError,
  LockError,
  LostError,
  NoAgentError,
  PermissionDeniedError,
  UnavailableError,
  UnsupportedError,
  type LossReason,
} from "./errors.js";
export { FENCE_TABLE, type FencedValue, type RedisClient } from "./fence.js";
export type { Held, HeldMember, HeldMembers } from "./held.js";
export type { Attempt, FailureCause, LockListener } from "./listener.js";
export type { Election, Lock, Work } from "./lock.js";
export { connect, type Locks } from "./locks.js";
export type { ConnectOptions, LockOptions, ResumeOptions } from "./options.js";
export type { Database, ExecuteSql, SqlConnection } from "./transaction.js";
