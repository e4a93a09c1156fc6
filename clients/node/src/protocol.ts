// Builds every request to the agent, and decodes its messages. See docs/internals/protocol.md.
//
// A request is a string: the fields of a JSON object, to which `lineOf` adds the id and the braces.
// This lets a lock encode its names once, and spares each release a call of `JSON.stringify`.

import type { WireLock } from "./claims.js";
import * as errors from "./errors.js";

/** A response or a notification. */
export interface Message {
  id?: number;
  /** Besides the agent's own errors, `exited` and `frozen` stand for a response that never came. */
  error?: string;
  message?: string;
  /** The cause of an error. A newer agent may send codes that this package does not know. */
  code?: string;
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
  overloaded?: boolean;
  name?: string;
  names?: string[];
  members?: string[];
  member?: string;
  count?: number | undefined;
  permits?: [number, number];
  shared?: boolean;
  min_hold_ms?: number;
  for_ms?: number;
  warnings?: string[];
  warning?: string;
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

/** The names and the kind of a lock, a set or a pool, in an `acquire` or the response to a `resume`. */
export type LockSpec = Pick<Message, "name" | "names" | "members" | "count" | "permits" | "shared">;

/** The validated options of an `acquire`. */
export interface WireOptions {
  ttl_ms?: number;
  max_hold_ms?: number;
  min_hold_ms?: number;
  lock_delay_ms?: number;
  silence_ms?: number;
  replicas?: number;
  fsync?: boolean;
  label?: string;
}

/** The claims of an agent that has exited, which `instance` identifies. */
export interface Orphan {
  instance: string;
  claims: Record<string, string>;
  worker: string | undefined;
  cooldown: number;
}

const PROTOCOL_VERSION = 2;

/** `hello` is the first request of each connection. */
const HELLO_ID = 1;

export function helloRequest(settings: object): string {
  return encode({ do: "hello", version: PROTOCOL_VERSION, waits: true, ...settings });
}

/** Returns the error that ends a connection, given the response to its `hello`. */
export function failureOfHello(response: Message): Message | undefined {
  const { error, version = 0 } = response;
  if (error) return response;
  if (version >= PROTOCOL_VERSION) return undefined;

  // Such an agent silently ignores options of a hold, which would weaken its lock.
  const why = `the agent speaks protocol version ${version}, and this package needs ${PROTOCOL_VERSION}`;
  return { error: "unsupported", message: `${why}: upgrade the agent` };
}

/** The agent responds when it needs the next password. Without one, it keeps the last. */
export function credentialsRequest(credentials?: { user?: string; password: string }): string {
  return encode({ do: "credentials", wait: true, ...credentials });
}

/** Encodes the part of an `acquire` that is the same for each use of a lock. */
export function encodeSpec({ name, names, members, count, permits, shared }: LockSpec): string {
  return (
    field("name", name) +
    field("names", names) +
    field("members", members) +
    field("count", count) +
    field("permits", permits) +
    field("shared", shared)
  );
}

/** Returns the request that `acquireAttempt` completes. */
export function acquireRequest(encodedSpec: string, options: WireOptions): string {
  let request = `"do":"acquire"${encodedSpec}`;
  for (const key of Object.keys(options)) request += field(key, options[key as keyof WireOptions]);
  return withinLimit(request);
}

/** Adds the fields that may change when an `acquire` is retried. `wait` may be `Infinity`. */
export function acquireAttempt(request: string, wait: number, label: string | undefined): string {
  const waitField = wait < Infinity ? `,"wait_ms":${Math.ceil(wait)}` : "";
  return request + waitField + field("label", label);
}

/** Answers the code `under_run`. No wait blocks the main thread, so the agent only warns. */
export function acquireUnderRun(attempt: string): string {
  return attempt + field("main_thread", false);
}

/** The agent's limit for the holds of a `waiting`. */
const MAX_WAITING_HOLDS = 64;

/** Says which holds an `acquire` is likely to block. `standby` marks the wait of an election. */
export function waitingRequest(
  wait: number,
  holds: { name: string; token: string }[],
  standby: boolean,
): string {
  return fieldsOf({ do: "waiting", wait, holds: holds.slice(0, MAX_WAITING_HOLDS), standby });
}

export function resumeRequest(
  ticket: string,
  options: { wait: number; keepOnFailure: boolean },
): string {
  return (
    encode({ do: "resume", ticket }) +
    field("wait_ms", options.wait || undefined) +
    field("keep_on_failure", options.keepOnFailure || undefined)
  );
}

/** Fetches the time that a hold has left. `hold` is the id of its `acquire` or `resume`. */
export function checkRequest(hold: number): string {
  return `"do":"check","hold":${hold}`;
}

/** Needs no store and changes nothing, since the id of `hello` belongs to no hold. */
export function pingRequest(): string {
  return checkRequest(HELLO_ID);
}

/** Replaces the cooldown, counted from now. */
export function setMinHoldRequest(hold: number, minHold: number): string {
  return `"do":"check","min_hold_ms":${minHold},"hold":${hold}`;
}

/** Makes the agent give the lock up at the last deadline that it has confirmed. */
export function expireRequest(hold: number): string {
  return `"do":"check","max_hold_ms":0,"hold":${hold}`;
}

export function downgradeRequest(hold: number): string {
  return `"do":"downgrade","hold":${hold}`;
}

export function detachRequest(hold: number, ttl: number): string {
  return `"do":"detach","hold":${hold},"ttl_ms":${ttl}`;
}

/** Cancels a `resume`. A store never shortens a lease, so the shortest TTL changes nothing. */
export function keepDetachedRequest(hold: number): string {
  return `"do":"detach","ttl_ms":400,"hold":${hold}`;
}

/** Also cancels a wait or a watch. `isDone` invalidates a ticket despite `keepOnFailure`. */
export function releaseRequest(hold: number, isDone: boolean): string {
  return isDone ? `"do":"release","done":true,"hold":${hold}` : `"do":"release","hold":${hold}`;
}

/** Never throws, since a release must not. If a huge set exceeds the limit, the agent rejects it. */
export function freeRequest({ instance, claims, worker, cooldown }: Orphan): string {
  return fieldsOf({ do: "free", instance, claims, worker, min_hold_ms: cooldown });
}

export function listRequest(): string {
  return encode({ do: "list" });
}

export function inspectRequest(name: string): string {
  return encode({ do: "inspect", name });
}

export function watchRequest(name: string): string {
  return encode({ do: "watch", name });
}

export function revokeRequest(name: string): string {
  return encode({ do: "revoke", name });
}

export function resizeRequest(name: string, capacity: number): string {
  return encode({ do: "resize", name, permits: capacity });
}

/** Returns the line that is written to the agent. */
export function lineOf(id: number, request: string): string {
  return `{"id":${id},${request}}\n`;
}

/** The agent reads lines of up to 1 MiB, of which the id and the timeout take a few bytes. */
const MAX_REQUEST_SIZE = 2 ** 20 - 100;

/** Returns the fields of a request as JSON, without the braces. */
export function encode(request: object): string {
  return withinLimit(fieldsOf(request));
}

function fieldsOf(request: object): string {
  return JSON.stringify(request).slice(1, -1);
}

function field(name: string, value: unknown): string {
  return value === undefined ? "" : `,"${name}":${JSON.stringify(value)}`;
}

/** Returns `fields`, or throws if the agent would not read so many. */
function withinLimit(fields: string): string {
  // A UTF-16 code unit takes at most three bytes, so a short request needs no exact count.
  const mayBeTooLong = fields.length > MAX_REQUEST_SIZE / 3;
  if (mayBeTooLong && Buffer.byteLength(fields) > MAX_REQUEST_SIZE) {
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

export function errorOf(response: Message): errors.LockError {
  const { error = "", message = error, code } = response;

  const isTooNew = code === "unknown_field" || code === "unknown_op";
  if (error === "config" && isTooNew) return tooOld(message);
  return new (ERRORS[error] ?? errors.LockError)(message);
}

export function tooOld(why: string): errors.UnsupportedError {
  return new errors.UnsupportedError(`the agent is older than this package: upgrade it (${why})`);
}

/** Returns the name of a set of locks, for messages. */
export function nameOfSet(names: string[]): string {
  return names.slice(0, 10).join(", ") + (names.length > 10 ? ", …" : "");
}

/** The number of permits of a read-write lock. */
const READ_WRITE_CAPACITY = 65536;

/** Emits the warnings that come with a response. */
export function warnOf(response: Message): void {
  const report = response.token ? warnOnce : warn;
  for (const warning of response.warnings ?? []) report(warning);

  response.capacities?.forEach(({ name, in_use, wanted }) => {
    const isReadWrite = in_use === READ_WRITE_CAPACITY || wanted === READ_WRITE_CAPACITY;
    const use = isReadWrite ? "as another kind of lock" : `with ${in_use} permits, not ${wanted}`;
    warn(`the lock ${JSON.stringify(name)} is in use ${use}; this process follows the others`);
  });

  if (response.default_store) {
    warnOnce("no store URL is set, so locks exclude only this user's processes on this host");
  }
}

const warned = new Set<string>();

/** For warnings that recur, as those about the store do with each new agent. */
export function warnOnce(text: string, key = text): void {
  if (!warned.has(key)) warn(text);
  warned.add(key);
}

export function warn(text: string): void {
  process.emitWarning(text, "LeaseholdWarning");
}
