// One multiplexed connection to an agent.
//
// It matches responses to requests by their ids, and passes notifications to the holds and watches
// that have subscribed. The heartbeat here is a local timer, not a waiter's request to the store:
// it notices a frozen agent, closes an idle one, and lets each hold read the clock.

import { open } from "./agent.js";
import { now } from "./clock.js";
import { nextCredentialsRequest, type CredentialProvider } from "./credentials.js";
import type { Settings } from "./options.js";
import * as protocol from "./protocol.js";
import { decode, warn, warnOf, type Message } from "./protocol.js";
import { Table } from "./table.js";
import { defer, KeepAlive, Timer } from "./timers.js";
import type { Receiver, Transport } from "./transport.js";

/** The milliseconds between two heartbeats. */
export const HEARTBEAT_INTERVAL = 1000;

/** After so many seconds of silence, the agent gets a request that needs no store. */
const PING_AFTER = 2;

/** After so many seconds of silence, the agent counts as frozen. */
const FROZEN_AFTER = 10;

/** After so many seconds without a hold, a wait, a watch or a request, a private agent is closed. */
const IDLE_AFTER = 60;

/** The milliseconds between two reads while the thread blocks for a response. */
const POLL_INTERVAL = 0.2;

/**
 * A batch of this many requests is written without waiting for the end of the turn, so that the
 * agent works while this process makes more.
 */
const MAX_BATCH_SIZE = 16;

/** A hold or a watch, which gets notifications until it is released. */
export interface Subscriber {
  /** Gets an `error` if the agent has exited or is frozen. */
  notify(message: Message): void;
  onHeartbeat?(): void;
}

export class Connection implements Receiver {
  /** The protocol version, or 0 until the agent has responded to `hello`. */
  version = 0;
  /** Identifies the agent's process, on systems where the agent can. */
  instance: string | undefined;
  canDetach = false;
  /** Whether new locks must use another connection. This one closes after its last release. */
  isRetired = false;
  readonly subscribers = new Table<Subscriber>();
  /** The label of `hello`. */
  readonly label: string | undefined;

  readonly #calls = new Table<(response: Message) => void>();
  readonly #transport: Transport;
  readonly #heartbeat = new Timer(() => this.#onHeartbeat()).start(HEARTBEAT_INTERVAL);
  readonly #keepAlive = new KeepAlive();
  readonly #closesWhenIdle: boolean;
  #pid: number | undefined;
  /** Why the connection has ended. Every later request gets this as its response. */
  #failure: Message | undefined;
  #lastId = 0;
  /**
   * The id of the request that waits until the agent wants credentials. It is always pending, so it
   * does not count as use of the connection.
   */
  #credentialsId = 0;
  /** Heartbeats since the agent's last message, while one was expected. */
  #silentFor = 0;
  /** Heartbeats without any use since the last request. */
  #idleFor = 0;
  /** Whether `blockUntil` has timed out since the agent's last message. */
  #isStalled = false;
  #input = "";
  #output = "";
  /** The number of requests in `#output`. */
  #unwritten = 0;

  constructor(settings: Settings) {
    this.label = settings.hello.label;
    this.#closesWhenIdle = !settings.socket && !settings.memory;
    this.#transport = open(settings, this);

    this.send(protocol.helloRequest(settings.hello), (response) => {
      const failure = protocol.failureOfHello(response);
      if (failure) {
        this.#end(failure);
        return;
      }

      this.version = response.version ?? 0;
      this.instance = response.instance;
      this.canDetach = response.detach ?? false;
      this.#pid = response.pid;
      warnOf(response);
      if (settings.credentials) void this.#supply(settings.credentials);
    });
  }

  async #supply(provider: CredentialProvider): Promise<void> {
    const request = await nextCredentialsRequest(provider);

    this.#credentialsId = this.send(request, ({ error, message = "" }) => {
      if (!error) void this.#supply(provider);
      else if (!this.isRetired) warn(`the agent takes no credentials: ${message}`);
    });
  }

  #hasCalls(): boolean {
    return this.#calls.size > (this.#calls.get(this.#credentialsId) ? 1 : 0);
  }

  /** Sends a request, and returns its id. `onResponse` is called once, and never synchronously. */
  send(request: string, onResponse: (response: Message) => void): number {
    const id = ++this.#lastId;
    const failure = this.#failure;
    if (failure) {
      defer(() => onResponse(failure));
      return id;
    }

    this.#calls.set(id, onResponse);
    this.#idleFor = 0;

    if (!this.#output) defer(this.flush); // one write for all requests of this turn
    this.#output += protocol.lineOf(id, request);
    if (++this.#unwritten === MAX_BATCH_SIZE) this.flush();
    return id;
  }

  /** Releases a hold, or cancels a wait or a watch. `isDone` is for `keepOnFailure`. */
  release(
    id: number,
    onResponse: (response: Message) => void = () => undefined,
    isDone = false,
  ): void {
    this.#endRequest(id, protocol.releaseRequest(id, isDone), onResponse);
  }

  /** Cancels a `resume`, and leaves its ticket valid. */
  keepDetached(id: number): void {
    this.#endRequest(id, protocol.keepDetachedRequest(id), () => undefined);
  }

  #endRequest(id: number, request: string, onResponse: (response: Message) => void): void {
    this.send(request, (response) => {
      this.subscribers.delete(id);
      this.#calls.delete(id); // a watch that is cancelled before it has begun gets no response
      onResponse(response);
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
    this.#dispatchLines(); // a listener may call this in the middle of a dispatch
    if (!this.#failure) this.#transport.poll(timeout);
  }

  /**
   * Blocks the thread until `isDone`, but for at most `timeout` milliseconds.
   *
   * After one timeout it does not block until the agent has responded again. Otherwise a frozen agent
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
    let message: Message;
    let id: number | undefined;
    try {
      message = decode(line);
      id = message.id;
    } catch {
      this.#close(`the agent sent ${JSON.stringify(line.slice(0, 80))}, which is not a message`);
      return;
    }

    // A notification is a warning, or names its hold or watch instead of a request.
    if (id === undefined) {
      if (message.warning !== undefined) warn(message.warning);
      this.subscribers.get(message.lost ?? message.watch ?? 0)?.notify(message);
      return;
    }

    const onResponse = this.#calls.get(id);
    this.#calls.delete(id);
    onResponse?.(message);
  }

  #onHeartbeat(): void {
    this.#heartbeat.start(HEARTBEAT_INTERVAL);
    if (this.#hasCalls() || this.#keepAlive.isActive) this.#watchAgent();

    const isIdle = this.#closesWhenIdle && this.#isUnused();
    if (isIdle && ++this.#idleFor > IDLE_AFTER) this.retire();

    for (const subscriber of this.subscribers.values()) subscriber.onHeartbeat?.();
  }

  /** Counts ticks instead of time, so that a blocked event loop is not blamed on the agent. */
  #watchAgent(): void {
    this.poll(); // a stream does not report its end while `process.nextTick` is faked
    if (++this.#silentFor === PING_AFTER) this.send(protocol.pingRequest(), () => undefined);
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
    this.#fail(failure); // the holds must be lost before closing lets the agent free their locks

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
    for (const onResponse of calls) onResponse(failure);
  }
}
