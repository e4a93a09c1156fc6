// What the locks of one client share: the current connection, and the waits that `close` cancels.

import childProcess from "node:child_process";
import { onAbort } from "./abort.js";
import { Connection } from "./connection.js";
import { LockError } from "./errors.js";
import type { LockListener } from "./listener.js";
import type { Settings } from "./options.js";
import { encode, errorOf, freeRequest, type Message, type Orphan } from "./protocol.js";
import { Table } from "./table.js";
import { Timer } from "./timers.js";

/** How long a release waits for a new agent to free the lock of a dead one. */
const FREE_TIMEOUT = 5000;

/** Only copies of one version share links, since they call each other's internals. */
const LINKS = Symbol.for("leasehold-lock@0.13.0");

/**
 * Clients with equal settings share a link, so that `connect()` in a loop starts one agent.
 *
 * So do the copies of this module that hot reloads and test runners make. The links are kept on a
 * built-in module, because Jest gives each test file its own `globalThis` and `process`.
 */
function allLinks(): Map<string, Link> {
  return ((childProcess as { [LINKS]?: Map<string, Link> })[LINKS] ??= new Map<string, Link>());
}

/** What the clients with equal settings share: the connection to one agent. */
interface Link {
  /** The number of clients that are not closed. */
  sessions: number;
  connection?: Connection;
  hasSeenStore: boolean;
  /** The request in flight that tests a store which has never responded. */
  probe?: Promise<Message> | undefined;
}

/** The state behind one `connect()`. */
export class Session {
  readonly link: Link;
  readonly #key: string;
  readonly #waits = new Table<(reason: unknown) => void>();
  #lastWait = 0;
  #isClosed = false;

  constructor(
    readonly settings: Settings,
    readonly listener: LockListener | undefined,
  ) {
    const links = allLinks();
    this.#key = settings.memory ?? encode(settings);
    this.link = links.get(this.#key) ?? { sessions: 0, hasSeenStore: false };
    this.link.sessions++;
    links.set(this.#key, this.link);
  }

  /** Returns the connection for new requests, and opens one if necessary. */
  connection(): Connection {
    if (this.#isClosed) throw closed();
    const current = this.link.connection;
    if (current && !current.isRetired) return current;
    return (this.link.connection = new Connection(this.settings));
  }

  /** Calls `cancel` if `signal` is aborted or the client is closed, until the result is called. */
  onCancel(signal: AbortSignal | undefined, cancel: (reason: unknown) => void): () => void {
    signal?.throwIfAborted();
    const stopListening = signal && onAbort(signal, cancel);
    const id = ++this.#lastWait;
    this.#waits.set(id, cancel);
    return () => {
      this.#waits.delete(id);
      stopListening?.();
    };
  }

  /** Returns the response to a request that holds nothing, or throws its error. */
  async request(request: string, { isReadOnly = false } = {}): Promise<Message> {
    let response = await this.call(request);

    // An agent that exited may have performed the request, so only a read is safe to retry.
    if (response.error === "exited" && isReadOnly) response = await this.call(request);
    if (response.error) throw errorOf(response);
    return response;
  }

  /** Sends a request once, and resolves with its response, even if that is an error. */
  async call(request: string): Promise<Message> {
    const connection = this.connection();
    connection.ref();
    const response = await new Promise<Message>((resolve) => connection.send(request, resolve));
    connection.unref();
    this.link.hasSeenStore ||= !response.error;
    return response;
  }

  /** Asks the current agent to free the locks of one that has exited. Never rejects. */
  async free(orphan: Orphan): Promise<void> {
    if (this.#isClosed) return;
    const connection = this.connection();
    connection.ref();
    await new Promise<void>((resolve) => {
      const timer = new Timer(resolve).start(FREE_TIMEOUT);
      connection.send(freeRequest(orphan), () => {
        timer.stop();
        resolve();
      });
    });
    connection.unref();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    for (const cancel of this.#waits.values()) cancel(closed());

    // The link of a `memory:` store is kept. A later client would otherwise start a second agent
    // with an empty store, while locks in the first may still be held.
    if (--this.link.sessions > 0 || this.settings.memory) return;
    allLinks().delete(this.#key);
    this.link.connection?.retire();
  }
}

function closed(): LockError {
  return new LockError("the client was closed");
}
