// The agent's messages, which docs/internals/protocol.md describes.

import type { WireLock } from "./claims.js";
import * as errors from "./errors.js";

/** An answer or a notification. */
export interface Message {
  id?: number;
  /** Besides the agent's own errors, `exited` and `frozen` stand for an answer that never came. */
  error?: string;
  message?: string;
  /** With `exited`: this process closed the connection, and not the agent. */
  isLocal?: boolean;
  version?: number;
  pid?: number;
  instance?: string;
  detach?: boolean;
  default_store?: boolean;
  token?: string;
  tokens?: Record<string, string>;
  claim?: string;
  claims?: Record<string, string>;
  ticket?: string;
  worker?: string;
  busy?: boolean;
  name?: string;
  names?: string[];
  permits?: [number, number];
  shared?: boolean;
  min_hold_ms?: number;
  for_ms?: number;
  warnings?: string[];
  capacities?: { name: string; in_use: number; wanted: number }[];
  lost?: number;
  why?: string;
  reason?: string;
  watch?: number;
  lock?: WireLock;
  locks?: WireLock[];
  revoked?: number;
  before?: number | null;
}

/** The agent reads lines of up to 1 MiB, of which the id and the timeout take a few bytes. */
const LONGEST_REQUEST = 2 ** 20 - 100;

/** Returns the fields of a request as JSON, without the braces. */
export function encode(request: object): string {
  return withinLimit(JSON.stringify(request).slice(1, -1));
}

/** Returns `fields`, or throws if the agent would not read so many. */
export function withinLimit(fields: string): string {
  if (fields.length > LONGEST_REQUEST / 3 && Buffer.byteLength(fields) > LONGEST_REQUEST) {
    throw new errors.InvalidRequestError("a request exceeds 1 MiB: use shorter or fewer names");
  }
  return fields;
}

export function decode(line: string): Message {
  // In a list of claims, a token is a JSON number, which `JSON.parse` would round above 2^53.
  const exact = line.includes('"holders"') ? line.replace(/"token":(\d+)/g, '"token":"$1"') : line;
  return JSON.parse(exact) as Message;
}

const ERRORS: Partial<Record<string, typeof errors.LockError>> = {
  config: errors.InvalidRequestError,
  permission: errors.PermissionDeniedError,
  unavailable: errors.UnavailableError,
  unsupported: errors.UnsupportedError,
  exited: errors.NoAgentError,
  frozen: errors.NoAgentError,
};

export function errorOf({ error = "", message = error }: Message): errors.LockError {
  if (error === "config" && /unknown (field|variant)|at once are mutexes/.test(message)) {
    return tooOld(message);
  }
  return new (ERRORS[error] ?? errors.LockError)(message);
}

export function tooOld(why: string): errors.UnsupportedError {
  return new errors.UnsupportedError(`the agent is older than this package: upgrade it (${why})`);
}

export function cannotDetach(): errors.UnsupportedError {
  const why = "detaching a lock needs an agent of 0.3.0 or later, and no fallback";
  return new errors.UnsupportedError(why);
}

/** Returns the name of a set of locks, for messages. */
export function nameOfSet(names: string[]): string {
  return names.slice(0, 10).join(", ") + (names.length > 10 ? ", …" : "");
}

/** Emits the warnings that come with an answer. */
export function warnOf(answer: Message): void {
  answer.warnings?.forEach(answer.token ? warnOnce : warn);
  answer.capacities?.forEach(({ name, in_use, wanted }) => {
    const isReadWrite = in_use === 65536 || wanted === 65536;
    const use = isReadWrite ? "as another kind of lock" : `with ${in_use} permits, not ${wanted}`;
    warn(`the lock ${JSON.stringify(name)} is in use ${use}; this process follows the others`);
  });
  if (answer.default_store) {
    warnOnce("no store URL is set, so locks exclude only this user's processes on this host");
  }
}

const warned = new Set<string>();

/** For warnings that recur, as those about the store do with each new agent. */
export function warnOnce(text: string): void {
  if (!warned.has(text)) warn(text);
  warned.add(text);
}

export function warn(text: string): void {
  process.emitWarning(text, "LeaseholdWarning");
}
