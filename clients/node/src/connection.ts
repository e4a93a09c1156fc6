// One multiplexed connection to an agent.

import { open, type Receiver, type Transport } from "./agent.js";
import type { Settings } from "./options.js";
import { decode, encode, warnOf, type Message } from "./protocol.js";
import { Table } from "./table.js";
import { clearInterval, nextTick, setInterval } from "./timers.js";

/** The milliseconds between two heartbeats. */
export const HEARTBEAT = 1000;

/** After so many seconds of silence, the agent gets a request that needs no store. */
const PING_AFTER = 2;

/** After so many seconds of silence, the agent counts as frozen. */
const FROZEN_AFTER = 10;

/** So many requests leave at once, so that the agent works while this process makes more. */
const BATCH = 16;

/** A hold or a watch, which gets notifications until it is released. */
export interface Subscriber {
  /** Gets an `error` if the agent has exited or is frozen. */
  notify(message: Message): void;
  onHeartbeat?(): void;
}

export class Connection implements Receiver {
  /** The protocol version, or 0 until the agent has answered `hello`. */
  version = 0;
  /** Whether new locks must use another connection. This one closes after its last release. */
  isRetired = false;
  readonly subscribers = new Table<Subscriber>();

  readonly #calls = new Table<(answer: Message) => void>();
  readonly #transport: Transport;
  /** The only handle that can keep the process alive. */
  readonly #heartbeat = setInterval(() => this.#beat(), HEARTBEAT).unref();
  #failure: Message | undefined;
  #lastId = 0;
  #users = 0;
  #silentFor = 0;
  #input = "";
  #output = "";
  #unwritten = 0;

  constructor(settings: Settings) {
    this.#transport = open(settings, this);
    this.send(encode({ do: "hello", version: 2, ...settings.hello }), (answer) => {
      if (answer.error) this.#end(answer);
      this.version = answer.version ?? 0;
      warnOf(answer);
    });
  }

  /** Sends a request, and returns its id. `onAnswer` is called once, and never synchronously. */
  send(fields: string, onAnswer: (answer: Message) => void): number {
    const id = ++this.#lastId;
    const failure = this.#failure;
    if (failure) {
      nextTick(() => onAnswer(failure));
      return id;
    }
    this.#calls.set(id, onAnswer);
    if (!this.#output) nextTick(this.#flush); // one write for all requests of this turn
    this.#output += `{"id":${id},${fields}}\n`;
    if (++this.#unwritten === BATCH) this.#flush();
    return id;
  }

  /** Releases a hold, or cancels a wait or a watch. */
  release(id: number, onAnswer: (answer: Message) => void = () => undefined): void {
    this.send(`"do":"release","hold":${id}`, (answer) => {
      this.subscribers.delete(id);
      this.#calls.delete(id); // a watch that is cancelled before it has begun gets no answer
      onAnswer(answer);
    });
  }

  /** Keeps the process alive until the matching `unref`. */
  ref(): void {
    if (this.#users++ === 0) this.#heartbeat.ref();
  }

  unref(): void {
    if (--this.#users === 0) this.#heartbeat.unref();
  }

  retire(): void {
    this.isRetired = true;
    this.#closeIfUnused();
  }

  onText(text: string): void {
    this.#silentFor = 0;
    let start = 0;
    for (let end; (end = text.indexOf("\n", start)) >= 0 && !this.#failure; start = end + 1) {
      const line = this.#input + text.slice(start, end);
      this.#input = "";
      this.#dispatch(line);
    }
    this.#input += text.slice(start);
    this.#closeIfUnused();
  }

  onEnd(why: string): void {
    this.#end({ error: "exited", message: why });
  }

  readonly #flush = (): void => {
    if (this.#output && !this.#failure) this.#transport.write(this.#output);
    this.#output = "";
    this.#unwritten = 0;
  };

  #dispatch(line: string): void {
    let message: Message, id: number | undefined;
    try {
      message = decode(line);
      id = message.id;
    } catch {
      this.onEnd(`the agent sent ${JSON.stringify(line.slice(0, 80))}, which is not a message`);
      return;
    }
    if (id === undefined) {
      this.subscribers.get(message.lost ?? message.watch ?? 0)?.notify(message);
      return;
    }
    const onAnswer = this.#calls.get(id);
    this.#calls.delete(id);
    onAnswer?.(message);
  }

  #beat(): void {
    this.#watchAgent();
    for (const subscriber of this.subscribers.values()) subscriber.onHeartbeat?.();
  }

  /** Counts ticks instead of time, so that a blocked event loop is not blamed on the agent. */
  #watchAgent(): void {
    if (this.#calls.size === 0 && this.#users === 0) return;
    if (++this.#silentFor === PING_AFTER) this.send('"do":"check","hold":1', () => undefined);
    if (this.#silentFor < FROZEN_AFTER) return;
    // The connection stays open for its holds, which are safe until their deadlines.
    this.isRetired = true;
    this.#fail({ error: "frozen", message: `the agent has not answered for ${FROZEN_AFTER} s` });
    this.#closeIfUnused();
  }

  #closeIfUnused(): void {
    if (this.isRetired && this.#calls.size === 0 && this.subscribers.size === 0) {
      this.onEnd("the client was closed");
    }
  }

  #end(failure: Message): void {
    if (this.#failure) return;
    this.#failure = failure;
    this.isRetired = true;
    this.#fail(failure); // first, because closing lets other clients have the locks
    this.subscribers.clear();
    clearInterval(this.#heartbeat);
    this.#transport.close(this.#silentFor >= FROZEN_AFTER);
  }

  #fail(failure: Message): void {
    const calls = this.#calls.values();
    this.#calls.clear();
    for (const subscriber of this.subscribers.values()) subscriber.notify(failure);
    for (const onAnswer of calls) onAnswer(failure);
  }
}
