// One multiplexed connection to an agent.

import { open } from "./agent.js";
import { now } from "./clock.js";
import { credentialsRequest, type CredentialProvider } from "./credentials.js";
import type { Settings } from "./options.js";
import { decode, encode, warn, warnOf, type Message } from "./protocol.js";
import { Table } from "./table.js";
import { defer, KeepAlive, Timer } from "./timers.js";
import type { Receiver, Transport } from "./transport.js";

/** The milliseconds between two heartbeats. */
export const HEARTBEAT = 1000;

/** After so many seconds of silence, the agent gets a request that needs no store. */
const PING_AFTER = 2;

/** After so many seconds of silence, the agent counts as frozen. */
const FROZEN_AFTER = 10;

/** After so many seconds without a hold, a wait, a watch or a request, a private agent is closed. */
const IDLE_AFTER = 60;

/** The milliseconds between two reads while the thread blocks for an answer. */
const POLL_INTERVAL = 0.2;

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
  /** Identifies the agent's process. An agent before 0.3.0 does not say. */
  instance: string | undefined;
  canDetach = false;
  /** Whether new locks must use another connection. This one closes after its last release. */
  isRetired = false;
  readonly subscribers = new Table<Subscriber>();
  /** The label of `hello`. */
  readonly label: string | undefined;

  readonly #calls = new Table<(answer: Message) => void>();
  readonly #transport: Transport;
  readonly #heartbeat = new Timer(() => this.#beat()).start(HEARTBEAT);
  readonly #keepAlive = new KeepAlive();
  readonly #closesWhenIdle: boolean;
  #pid: number | undefined;
  #failure: Message | undefined;
  #lastId = 0;
  /** The request that waits until the agent wants credentials. It is no sign of use. */
  #credentialsId = 0;
  #silentFor = 0;
  #idleFor = 0;
  #isStalled = false;
  #input = "";
  #output = "";
  #unwritten = 0;

  constructor(settings: Settings) {
    this.label = settings.hello.label;
    this.#closesWhenIdle = !settings.socket && !settings.memory;
    this.#transport = open(settings, this);
    this.send(encode({ do: "hello", version: 2, ...settings.hello }), (answer) => {
      if (answer.error) this.#end(answer);
      this.version = answer.version ?? 0;
      this.instance = answer.instance;
      this.canDetach = answer.detach ?? false;
      this.#pid = answer.pid;
      warnOf(answer);
      if (settings.credentials && !answer.error) void this.#supply(settings.credentials);
    });
  }

  async #supply(provider: CredentialProvider): Promise<void> {
    const request = await credentialsRequest(provider);

    this.#credentialsId = this.send(request, ({ error, message = "" }) => {
      if (!error) void this.#supply(provider);
      else if (!this.isRetired) warn(`the agent takes no credentials: ${message}`);
    });
  }

  #hasCalls(): boolean {
    return this.#calls.size > (this.#calls.get(this.#credentialsId) ? 1 : 0);
  }

  /** Sends a request, and returns its id. `onAnswer` is called once, and never synchronously. */
  send(fields: string, onAnswer: (answer: Message) => void): number {
    const id = ++this.#lastId;
    const failure = this.#failure;
    if (failure) {
      defer(() => onAnswer(failure));
      return id;
    }
    this.#calls.set(id, onAnswer);
    this.#idleFor = 0;
    if (!this.#output) defer(this.flush); // one write for all requests of this turn
    this.#output += `{"id":${id},${fields}}\n`;
    if (++this.#unwritten === BATCH) this.flush();
    return id;
  }

  /** Releases a hold, or cancels a wait or a watch. `isDone` is for `keepOnFailure`. */
  release(id: number, onAnswer: (answer: Message) => void = () => undefined, isDone = false): void {
    this.#endRequest(id, isDone ? '"do":"release","done":true' : '"do":"release"', onAnswer);
  }

  /** Cancels a `resume`. A store never shortens a lease, so the shortest TTL changes nothing. */
  keepDetached(id: number): void {
    this.#endRequest(id, '"do":"detach","ttl_ms":400', () => undefined);
  }

  #endRequest(id: number, fields: string, onAnswer: (answer: Message) => void): void {
    this.send(`${fields},"hold":${id}`, (answer) => {
      this.subscribers.delete(id);
      this.#calls.delete(id); // a watch that is cancelled before it has begun gets no answer
      onAnswer(answer);
    });
  }

  readonly flush = (): void => {
    if (this.#output && !this.#failure) this.#transport.write(this.#output);
    this.#output = "";
    this.#unwritten = 0;
  };

  /** Sends all requests and handles all messages that have arrived, without the event loop. */
  poll(timeout = 0): void {
    this.flush();
    this.#dispatchLines(); // a listener that a message has called may be polling
    if (!this.#failure) this.#transport.poll(timeout);
  }

  /**
   * Blocks the thread until `isDone`, but for at most `timeout` milliseconds.
   *
   * After one timeout it does not block until the agent has answered again. Otherwise a frozen agent
   * would stop the process once for each hold.
   */
  blockUntil(isDone: () => boolean, timeout: number): void {
    const end = now() + timeout;
    // Counting bounds the wait even if a test has stopped the clock.
    for (let polls = timeout / POLL_INTERVAL; !isDone(); polls--) {
      const isLast = this.#isStalled || polls <= 0 || now() >= end;
      this.poll(isLast ? 0 : POLL_INTERVAL);
      if (!isLast) continue;
      this.#isStalled = !isDone();
      return;
    }
  }

  /** Keeps the process alive until the matching `unref`. */
  ref(): void {
    this.#keepAlive.ref();
  }

  unref(): void {
    this.#keepAlive.unref();
  }

  retire(): void {
    this.isRetired = true;
    this.#closeIfUnused();
  }

  onText(text: string): void {
    this.#silentFor = 0;
    this.#isStalled = false;
    this.#input += text;
    if (text.includes("\n")) this.#dispatchLines();
    this.#closeIfUnused();
  }

  onEnd(why: string): void {
    this.#end({ error: "exited", message: why });
  }

  #dispatchLines(): void {
    for (let end; !this.#failure && (end = this.#input.indexOf("\n")) >= 0;) {
      const line = this.#input.slice(0, end);
      this.#input = this.#input.slice(end + 1);
      this.#dispatch(line);
    }
  }

  #dispatch(line: string): void {
    let message: Message, id: number | undefined;
    try {
      message = decode(line);
      id = message.id;
    } catch {
      this.#close(`the agent sent ${JSON.stringify(line.slice(0, 80))}, which is not a message`);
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
    this.#heartbeat.start(HEARTBEAT);
    if (this.#hasCalls() || this.#keepAlive.isActive) this.#watchAgent();
    if (this.#closesWhenIdle && this.#isUnused() && ++this.#idleFor > IDLE_AFTER) this.retire();
    for (const subscriber of this.subscribers.values()) subscriber.onHeartbeat?.();
  }

  /** Counts ticks instead of time, so that a blocked event loop is not blamed on the agent. */
  #watchAgent(): void {
    this.poll(); // a stream does not report its end while `process.nextTick` is faked
    if (++this.#silentFor === PING_AFTER) this.send('"do":"check","hold":1', () => undefined);
    if (this.#silentFor < FROZEN_AFTER) return;
    // The connection stays open for its holds, which are safe until their deadlines.
    this.isRetired = true;
    this.#fail({ error: "frozen", message: `the agent has not answered for ${FROZEN_AFTER} s` });
    this.#closeIfUnused();
  }

  #closeIfUnused(): void {
    if (this.isRetired && this.#isUnused()) this.#close("the client was closed");
  }

  #isUnused(): boolean {
    return !this.#hasCalls() && this.subscribers.size === 0;
  }

  #close(why: string): void {
    this.#end({ error: "exited", message: why, isLocal: true });
  }

  #end(failure: Message): void {
    if (this.#failure) return;
    this.#failure = failure;
    this.isRetired = true;
    this.#fail(failure); // first, because closing lets other clients have the locks
    this.subscribers.clear();
    this.#heartbeat.stop();
    this.#keepAlive.close();
    if (this.#silentFor >= FROZEN_AFTER) this.#transport.kill(this.#pid);
    this.#transport.close();
  }

  #fail(failure: Message): void {
    const calls = this.#calls.values();
    this.#calls.clear();
    for (const subscriber of this.subscribers.values()) subscriber.notify(failure);
    for (const onAnswer of calls) onAnswer(failure);
  }
}
