// A Unix socket that is read and written through its descriptor, so also while the event loop is blocked.

import { readSync, writeSync } from "node:fs";
import { connect, type Server, type Socket } from "node:net";
import { StringDecoder } from "node:string_decoder";
import { Timer } from "./timers.js";
import { describeConnectError, ignore, type Receiver, type Transport } from "./transport.js";

/** The milliseconds between two attempts to write to a full socket. */
const WRITE_RETRY_INTERVAL = 1;

/** Returns the descriptor of an open socket. Node.js has no public accessor for it. */
export function descriptorOf(socket: Socket | Server): number | undefined {
  const fd = (socket as { _handle?: { fd?: number } | null })._handle?.fd;
  return fd !== undefined && fd >= 0 ? fd : undefined;
}

export class SocketTransport implements Transport {
  readonly #socket: Socket;
  readonly #receiver: Receiver;
  /** The message for the end of the connection. */
  readonly #closed: string;
  readonly #buffer = Buffer.allocUnsafe(65_536);
  readonly #decoder = new StringDecoder();
  /** `Atomics.wait` on it always times out, which is a sleep without the event loop. */
  readonly #neverNotified = new Int32Array(new SharedArrayBuffer(4));
  readonly #retry = new Timer(() => this.#drain());
  readonly #unsent: Buffer[] = [];

  /** Connects before it returns. */
  constructor(path: string, receiver: Receiver) {
    this.#receiver = receiver;
    this.#closed = `the agent at ${path} closed the connection`;
    // With `onread`, the stream buffers nothing that `poll` could overtake.
    const onread = { buffer: this.#buffer, callback: (length: number) => this.#deliver(length) };
    this.#socket = connect({ path, onread }).unref();
    this.#socket.on("error", (error) => receiver.onEnd(describeConnectError(path, error.message)));
    this.#socket.on("end", () => receiver.onEnd(this.#closed)).resume();
  }

  get hasDescriptor(): boolean {
    return descriptorOf(this.#socket) !== undefined;
  }

  write(text: string): void {
    // If earlier data is queued, the socket was full, and the retry timer or `poll` writes both.
    if (this.#unsent.push(Buffer.from(text)) === 1) this.#drain();
  }

  poll(timeout: number): void {
    this.#drain();
    if (!this.#read() && timeout > 0) Atomics.wait(this.#neverNotified, 0, 0, timeout);
  }

  close(): void {
    this.#retry.stop();
    this.#socket.destroy();
  }

  readonly kill = ignore;

  #drain(): void {
    const fd = descriptorOf(this.#socket);
    try {
      for (let data; fd !== undefined && (data = this.#unsent[0]);) {
        const written = writeSync(fd, data);
        if (written < data.length) this.#unsent[0] = data.subarray(written);
        else this.#unsent.shift();
      }
    } catch (error) {
      // The reading side reports a broken connection.
      if (wouldBlock(error)) this.#retry.start(WRITE_RETRY_INTERVAL);
    }
  }

  /** Reads until the socket is empty. Returns whether there was anything to read. */
  #read(): boolean {
    for (let hasRead = false; ; hasRead = true) {
      const fd = descriptorOf(this.#socket);
      let length = 0;
      try {
        if (fd !== undefined) length = readSync(fd, this.#buffer);
      } catch (error) {
        if (wouldBlock(error)) return hasRead;
      }
      if (length === 0) {
        this.#receiver.onEnd(this.#closed);
        return true;
      }
      this.#deliver(length);
    }
  }

  /** Returns true, since `false` from the `onread` callback would pause the socket. */
  #deliver(length: number): boolean {
    this.#receiver.onText(this.#decoder.write(this.#buffer.subarray(0, length)));
    return true;
  }
}

function wouldBlock(error: unknown): boolean {
  const { code } = error as NodeJS.ErrnoException;
  return code === "EAGAIN" || code === "EINTR";
}
