// Timers that the fake timers of a user's tests cannot stop, whenever those are installed.
//
// Fake timers replace the globals, `process.nextTick` and the exports of `node:timers`, possibly
// before this module is loaded. So the package uses none of them.

import { Socket } from "node:net";
import { MessageChannel } from "node:worker_threads";

/** A timer that never keeps the process alive: the idle timeout of an unconnected socket. */
export class Timer {
  readonly #socket = new Socket();

  constructor(callback: () => void) {
    this.#socket.on("timeout", callback);
  }

  /** Calls back once after `delay` milliseconds, instead of at the time that was set before. */
  start(delay: number): this {
    this.#socket.setTimeout(Math.max(delay, 1));
    return this;
  }

  stop(): void {
    this.#socket.setTimeout(0);
  }
}

/** Keeps the process alive from each `ref` until the matching `unref`, or until `close`. */
export class KeepAlive {
  readonly #channel = new MessageChannel();
  #count = 0;

  constructor() {
    this.#channel.port1.on("message", () => undefined).unref();
  }

  get isActive(): boolean {
    return this.#count > 0;
  }

  ref(): void {
    if (this.#count++ === 0) this.#channel.port1.ref();
  }

  unref(): void {
    if (--this.#count === 0) this.#channel.port1.unref();
  }

  close(): void {
    this.#channel.port1.close();
  }
}

/** Resolves in a callback of its own from the event loop, after all pending ticks. */
export function nextTurn(): Promise<void> {
  const { port1, port2 } = new MessageChannel();

  return new Promise((resolve) => {
    port1.once("message", () => {
      port1.close();
      resolve();
    });
    port2.postMessage(null);
  });
}

/** Resolves after `delay` milliseconds, and keeps the process alive until then. */
export async function sleep(delay: number): Promise<void> {
  const keepAlive = new KeepAlive();
  keepAlive.ref();
  await new Promise<void>((resolve) => new Timer(resolve).start(delay));
  keepAlive.close();
}

/** Blocks the thread for `delay` milliseconds. */
export function block(delay: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, delay);
}

const resolved = Promise.resolve();

/** Calls back in a microtask. */
export function defer(callback: () => void): void {
  void resolved.then(callback);
}
