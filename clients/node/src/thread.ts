// A worker thread that owns the streams of an agent, where they have no usable descriptor, as on
// Windows, Bun and Deno.
//
// The main thread must be able to talk to the agent while its event loop is blocked. So the worker
// does the I/O on its own loop, and posts what it reads to a port, which `poll` reads
// synchronously.
//
// Other platforms do without the worker, since it adds two thread switches to each request.

import { MessageChannel, receiveMessageOnPort, Worker } from "node:worker_threads";
import { describeExit, MAX_STDERR, type Receiver, type Transport } from "./transport.js";

/** A shared agent, or a program to start on pipes. */
type Target = { path: string } | { program: string };

/** Text from the agent, or the end of its stream. */
type Report =
  | string
  | { error: string }
  | { code: number | null; signal: string | null; stderr: string }
  | { isClosed: true };

// The worker's code is a string, since a bundler would omit a separate file, and would rewrite a
// function. `detached` keeps Ctrl-C away from the agent. On Windows, it also keeps Node.js from
// killing the agent on exit, before the locks are released. The agent still exits when its input
// closes.
const SOURCE = `(async () => {
  const { port, reports, path, program } = (await import("node:worker_threads")).workerData;
  const report = (what) => {
    port.postMessage(what);
    Atomics.add(reports, 0, 1);
    Atomics.notify(reports, 0);
  };
  const fail = (error) => report({ error: error.message });
  let child, input, output, stderr = "";
  try {
    if (path) {
      input = output = (await import("node:net")).connect(path);
      input.on("error", fail).on("close", () => report({ isClosed: true }));
    } else {
      const { spawn } = await import("node:child_process");
      child = spawn(program, ["agent", "--quiet"], { detached: true, windowsHide: true });
      child.on("error", fail).on("close", (code, signal) => report({ code, signal, stderr }));
      input = child.stdin;
      output = child.stdout;
      for (const stream of [input, output, child.stderr]) stream.on("error", () => {});
      child.stderr.setEncoding("utf8").on("data", (text) => {
        stderr = (stderr + text).slice(-${MAX_STDERR});
      });
    }
    output.setEncoding("utf8").on("data", report);
  } catch (error) {
    return fail(error);
  }
  port.on("message", (order) => {
    if (typeof order === "string") return input.write(order);
    if (order.kill) return child?.kill("SIGKILL");
    for (const stream of [input, output, child?.stderr]) stream?.destroy();
    port.close();
  });
})()`;

export class ThreadTransport implements Transport {
  readonly #channel = new MessageChannel();
  /** Counts the thread's reports, so that `poll` can wait for the next one. */
  readonly #reports = new Int32Array(new SharedArrayBuffer(4));
  readonly #target: Target;
  readonly #receiver: Receiver;
  readonly #explain: (error: string) => string;

  /** `explain` describes an error in reaching or starting the agent. */
  constructor(target: Target, receiver: Receiver, explain: (error: string) => string) {
    this.#target = target;
    this.#receiver = receiver;
    this.#explain = explain;

    const { port1, port2: port } = this.#channel;
    const workerData = { ...target, port, reports: this.#reports };
    const worker = new Worker(SOURCE, {
      eval: true,
      execArgv: [],
      workerData,
      transferList: [port],
    });
    worker.on("error", (error: Error) =>
      receiver.onEnd(`the agent's thread failed: ${error.message}`),
    );
    worker.unref();

    port1.on("message", (report: Report) => this.#deliver(report));
    port1.unref();
  }

  write(text: string): void {
    this.#channel.port1.postMessage(text);
  }

  /** What arrives during the wait is delivered by the next poll, or by the event loop. */
  poll(timeout: number): void {
    const seen = Atomics.load(this.#reports, 0);
    if (!this.#read() && timeout > 0) Atomics.wait(this.#reports, 0, seen, timeout);
  }

  close(): void {
    this.#channel.port1.postMessage({ close: true });
  }

  kill(): void {
    this.#channel.port1.postMessage({ kill: true });
  }

  #read(): boolean {
    for (let hasRead = false; ; hasRead = true) {
      const received = receiveMessageOnPort(this.#channel.port1);
      if (!received) return hasRead;
      this.#deliver(received.message as Report);
    }
  }

  #deliver(report: Report): void {
    if (typeof report === "string") this.#receiver.onText(report);
    else if ("error" in report) this.#receiver.onEnd(this.#explain(report.error));
    else if ("code" in report) {
      this.#receiver.onEnd(describeExit(report.code, report.signal, report.stderr));
    } else if ("path" in this.#target) {
      this.#receiver.onEnd(`the agent at ${this.#target.path} closed the connection`);
    }
  }
}
