// What the locks of one client share: the current connection, and the waits that `close` cancels.

import { onAbort } from "./abort.js";
import { Connection } from "./connection.js";
import { LockError } from "./errors.js";
import type { Settings } from "./options.js";
import { encode, errorOf, type Message } from "./protocol.js";
import { Table } from "./table.js";

/** Clients with equal settings share a link, so that `connect()` in a loop starts one agent. */
const links = new Map<string, Link>();

interface Link {
  sessions: number;
  connection?: Connection;
  hasSeenStore: boolean;
  probe?: Promise<Message> | undefined;
}

export class Session {
  readonly link: Link;
  readonly #key: string;
  readonly #waits = new Table<(reason: unknown) => void>();
  #lastWait = 0;
  #isClosed = false;

  constructor(readonly settings: Settings) {
    this.#key = encode(settings);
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

  /** Returns the answer to a request that holds nothing, or throws its error. */
  async ask(request: { do: string; name?: string; permits?: number }): Promise<Message> {
    let answer = await this.call(request);
    const onlyReads = request.do === "list" || request.do === "inspect";
    if (answer.error === "exited" && onlyReads) answer = await this.call(request);
    if (answer.error) throw errorOf(answer);
    return answer;
  }

  async call(request: object): Promise<Message> {
    const fields = encode(request);
    const connection = this.connection();
    connection.ref();
    const answer = await new Promise<Message>((resolve) => connection.send(fields, resolve));
    connection.unref();
    this.link.hasSeenStore ||= !answer.error;
    return answer;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    for (const cancel of this.#waits.values()) cancel(closed());
    if (--this.link.sessions > 0) return;
    links.delete(this.#key);
    this.link.connection?.retire();
  }
}

function closed(): LockError {
  return new LockError("the client was closed");
}
