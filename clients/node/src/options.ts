// The options of a client and of a lock, and their validation.

import { basename, isAbsolute, resolve, sep } from "node:path";
import { inspect } from "node:util";
import { idOf, type CredentialProvider } from "./credentials.js";
import { InvalidRequestError } from "./errors.js";
import type { LockListener } from "./listener.js";
import type { WireOptions } from "./protocol.js";

export interface ConnectOptions {
  /** A database that serves while Redis is down, or `"none"`. Default: `LEASEHOLD_FALLBACK`. */
  fallback?: string | undefined;
  /** Free-form label of at most 256 bytes, shown by `list` and `inspect`. */
  label?: string | undefined;
  /** The socket or named pipe of a shared agent. Default: `LEASEHOLD_AGENT`, or an own agent. */
  agent?: string | undefined;
  /** The `leasehold` binary. Default: `LEASEHOLD_PROGRAM`, this package's, or that in `PATH`. */
  program?: string | undefined;
  /** Observes all locks of this client. `leasehold-lock/opentelemetry` provides one. */
  listener?: LockListener | undefined;
  /** Is called before the agent opens a connection to the store, as for a rotated password. */
  credentials?: CredentialProvider | undefined;
  /**
   * Options for every lock, which a lock or a call can override. `Infinity` lifts a limit.
   *
   * An election ignores `timeout`, `maxHold`, `minHold`, `silence` and `reentrant`. A pool ignores
   * `reentrant`, and `resume` takes no default.
   */
  defaults?: LockOptions | undefined;
}

export interface ResumeOptions {
  /** How many milliseconds to wait for another worker, and for a store that is down. Default: 0. */
  timeout?: number | undefined;
  /** Cancels the wait. The ticket stays valid. */
  signal?: AbortSignal | undefined;
  /** Keeps the ticket valid for a retry if the callback throws or the process dies. */
  keepOnFailure?: boolean | undefined;
}

/** @internal Validates the options, and fills in their defaults. */
export function resumeOptionsOf(options: ResumeOptions): { wait: number; keepOnFailure: boolean } {
  const { timeout = 0, signal, keepOnFailure = false, ...rest } = object(options);
  for (const key of Object.keys(rest)) {
    throw new InvalidRequestError(`resume() has no option ${inspect(key)}`);
  }
  if (signal !== undefined) abortSignal(signal);

  const wait = limit("timeout", timeout) ?? Number.MAX_SAFE_INTEGER;
  return { wait, keepOnFailure: flag("keepOnFailure", keepOnFailure) };
}

/** All durations are in milliseconds. */
export interface LockOptions {
  /** How long to wait for the lock, and for a store that is down. Default: no limit. */
  timeout?: number | undefined;
  /** Cancels the wait. It has no effect once the lock is held. */
  signal?: AbortSignal | undefined;
  /** How long the lock outlives a crashed host: 400 to 86,400,000. Default: 30,000. */
  ttl?: number | undefined;
  /** The lock is lost this long after the grant, even if the work goes on. Default: no limit. */
  maxHold?: number | undefined;
  /** After a release, others wait until this long after the grant. Default: 0. */
  minHold?: number | undefined;
  /** After a loss, or the exit of this process, others wait this much longer. Default: 0. */
  lockDelay?: number | undefined;
  /** The lock is lost if code blocks this long without `check()`, past the deadline. Default: never. */
  silence?: number | undefined;
  /** How many replicas of a Redis server must have the lock. Default: 0. */
  replicas?: number | undefined;
  /** Whether the lock must be on the disk of the Redis server. Default: `false`. */
  fsync?: boolean | undefined;
  /** Free-form label of at most 256 bytes. Default: that of `connect()`. */
  label?: string | undefined;
  /**
   * Lets a call inside the callback of `using` share that hold instead of waiting for it. Both need
   * this option, the same kind of lock and the same client. Default: `false`.
   *
   * It follows `AsyncLocalStorage`, so **parallel calls inside the callback all enter**. The lock is
   * released when the last of them has ended. A hold from `acquire` has no callback, so it is not shared.
   */
  reentrant?: boolean | undefined;
}

/** @internal Returns `base` with those of `options` that are not `undefined`. */
export function override(base: LockOptions, options: LockOptions): LockOptions {
  if (Object.keys(base).length === 0) return object(options);

  let all = base;
  for (const key of Object.keys(object(options)) as (keyof LockOptions)[]) {
    if (options[key] !== undefined) all = { ...all, [key]: options[key] };
  }
  return all;
}

/** @internal Validates the defaults of a client, and returns a copy. */
export function defaultsOf({ defaults = {} }: ConnectOptions): LockOptions {
  wireOptionsOf(object(defaults));
  return { ...defaults };
}

/** @internal Validates the options, and returns those that the agent gets. */
export function wireOptionsOf(options: LockOptions): WireOptions {
  const wire: WireOptions = {};

  for (const key of Object.keys(options)) {
    const value: unknown = options[key as keyof LockOptions];
    if (value === undefined) continue;

    if (key === "timeout") limit(key, value);
    else if (key === "signal") abortSignal(value);
    else if (key === "reentrant") flag(key, value);
    else if (key === "ttl") wire.ttl_ms = duration(key, value);
    else if (key === "maxHold") wire.max_hold_ms = limit(key, value);
    else if (key === "minHold") wire.min_hold_ms = duration(key, value);
    else if (key === "lockDelay") wire.lock_delay_ms = duration(key, value);
    else if (key === "silence") wire.silence_ms = limit(key, value);
    else if (key === "replicas") wire.replicas = count(key, value);
    else if (key === "fsync") wire.fsync = flag(key, value);
    else if (key === "label") wire.label = text(key, value);
    else throw new InvalidRequestError(`a lock has no option ${inspect(key)}`);
  }
  return wire;
}

/** The agent's limit. Checking it here keeps an endless iterator from being expanded. */
const MAX_MEMBERS = 4096;

/** @internal Returns the members of a pool as the agent reads them, each once. */
export function membersOf(members: Iterable<unknown>): string[] {
  if (typeof members === "string" || !(Symbol.iterator in (Object(members) as object))) {
    throw invalid("the members", 'an array such as ["red", "green"] or [0, 1]', members);
  }

  const unique = new Set<string>();
  for (const member of members) {
    if (Number.isSafeInteger(member)) unique.add(String(member));
    else if (typeof member === "string") unique.add(text("a member", member));
    else throw invalid("a member", "a string or an integer", member);

    if (unique.size > MAX_MEMBERS) {
      throw new InvalidRequestError(`a pool has at most ${MAX_MEMBERS} members`);
    }
  }

  if (unique.size === 0) throw new InvalidRequestError("a pool needs at least one member");
  return [...unique];
}

/** @internal Validates how many members to take of a pool with this size. */
export function memberCountOf(value: unknown, size: number): number | undefined {
  if (value === undefined) return undefined;
  if (typeof value === "number" && Number.isInteger(value) && value >= 1 && value <= size)
    return value;
  throw invalid("count", `1 to ${size}, the size of the pool`, value);
}

/** @internal Where the agent is, and the fields of its `hello`. */
export interface Settings {
  socket: string | undefined;
  program: string | undefined;
  /** The URL in its normal form, if the store is the memory of a private agent. */
  memory: string | undefined;
  credentials: CredentialProvider | undefined;
  hello: { label: string | undefined; [field: string]: unknown };
}

/** @internal */
export function settingsOf(url: unknown, options: ConnectOptions): Settings {
  const { fallback, label, agent, program, listener, credentials, ...rest } = object(options);
  if (credentials !== undefined && typeof credentials !== "function") {
    throw new InvalidRequestError("credentials must be a function that returns the password");
  }
  if (listener !== undefined && typeof listener !== "object") {
    throw invalid("listener", "an object such as openTelemetry()", listener);
  }
  for (const key of Object.keys(rest).filter((each) => each !== "defaults")) {
    throw new InvalidRequestError(`connect() has no option ${inspect(key)}`);
  }

  const store = setting("the URL", url instanceof URL ? url.href : url, "LEASEHOLD_URL");
  const fallbackUrl = setting("fallback", fallback, "LEASEHOLD_FALLBACK");
  const socket = setting("agent", agent, "LEASEHOLD_AGENT");
  const binary = setting("program", program, "LEASEHOLD_PROGRAM");

  return {
    socket: socket && resolve(socket),
    program: binary && basename(binary) !== binary ? resolve(binary) : binary,
    memory: socket ? undefined : memoryOf(store ?? ""),
    credentials,
    hello: {
      credentials: credentials && idOf(credentials),
      pid: process.pid,
      program: basename(process.argv[1] ?? "") || "node",
      url: store && absolute(store),
      label: label === undefined ? undefined : text("label", label),
      ...(fallbackUrl === "none" ? { no_fallback: true } : { fallback: fallbackUrl }),
    },
  };
}

function setting(what: string, value: unknown, variable: string): string | undefined {
  return text(what, value ?? "") || process.env[variable] || undefined;
}

/** The agent accepts spaces around a URL, and its scheme in any letter case. */
function memoryOf(url: string): string | undefined {
  const [, name] = /^memory:(.*)/is.exec(url.trim()) ?? [];
  return name === undefined ? undefined : `memory:${name}`;
}

/** Resolves the path of a SQLite URL, since the agent may run in another directory. */
function absolute(url: string): string {
  const [, path] = /^\s*sqlite:([^?:].*)/is.exec(url) ?? [];
  if (path === undefined || isAbsolute(path)) return url;
  const folder = process.cwd().split(sep).map(encodeURIComponent).join(sep);
  return `sqlite:${folder.replace(/^(\w)%3A/, "$1:")}/${path}`; // a drive keeps its colon
}

/** @internal */
export function object<T extends object>(options: T): T {
  const value: unknown = options;
  if (typeof value === "object" && value && !(value instanceof AbortSignal)) return options;
  throw invalid("the options", "an object such as { timeout, signal }", value);
}

/** @internal */
export function text(what: string, value: unknown): string {
  if (typeof value !== "string") throw invalid(what, "a string", value);
  if (/\p{Surrogate}/u.test(value)) {
    throw new InvalidRequestError(`${what} contains half of a surrogate pair`);
  }
  return value;
}

/** @internal */
export function duration(what: string, value: unknown): number {
  if (typeof value === "number" && value >= 0 && value <= Number.MAX_SAFE_INTEGER) {
    return Math.ceil(value);
  }
  throw invalid(what, "a number of milliseconds", value);
}

function limit(what: string, value: unknown): number | undefined {
  return value === Infinity ? undefined : duration(what, value);
}

/** @internal */
export function detachedTtl(value: unknown): number {
  const ttl = duration("ttl", value);
  if (ttl >= 400 && ttl <= 86_400_000) return ttl;
  throw invalid("ttl", "400 to 86,400,000 milliseconds", value);
}

/** @internal */
export function count(what: string, value: unknown): number {
  if (typeof value === "number" && Number.isSafeInteger(value) && value >= 0) return value;
  throw invalid(what, "a whole number", value);
}

/** @internal */
export function flag(what: string, value: unknown): boolean {
  if (typeof value === "boolean") return value;
  throw invalid(what, "true or false", value);
}

/** @internal */
export function abortSignal(value: unknown): void {
  if (typeof value === "object" && value && "throwIfAborted" in value) return;
  throw invalid("signal", "an AbortSignal", value);
}

/** @internal */
export function invalid(what: string, expected: string, value: unknown): InvalidRequestError {
  // An object is named by its class only: a Redis client contains its password.
  const got = inspect(value, { depth: -1, maxStringLength: 40 });
  return new InvalidRequestError(`${what} must be ${expected}, got ${got}`);
}
