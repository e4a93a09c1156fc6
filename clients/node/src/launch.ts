// Starts a private agent on a listening Unix socket, outside this process's tree.
//
// This process creates the socket, passes it to the agent as its standard input, and connects to
// it. That connection has a descriptor, so it can be read while the event loop is blocked.

import { spawn, type ChildProcess } from "node:child_process";
import { mkdtempSync, readFileSync, readlinkSync, rmSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { descriptorOf, SocketTransport } from "./socket.js";
import { Timer } from "./timers.js";
import { describeExit, ignore, MAX_STDERR, type Receiver, type Transport } from "./transport.js";

/**
 * How many milliseconds an agent that closes its socket before its first response gets to exit, so
 * that the error can include its exit code and output.
 */
const EXIT_TIMEOUT = 2000;

/**
 * Returns `undefined` if there is no socket to be had. `explain` describes an error of `spawn`.
 *
 * All of this happens in one turn of the event loop, so this process never accepts a connection.
 */
export function launch(
  program: string,
  receiver: Receiver,
  explain: (error: string) => string,
): Transport | undefined {
  // Linux needs no folder (`undefined`). `null` means that none could be created.
  const folder = process.platform === "linux" ? undefined : privateFolder();
  if (folder === null) return undefined;

  // An abstract socket needs no writable file system. The agent rejects other users.
  const path = folder ? join(folder, "agent") : `\0leasehold-${Math.random().toString(36)}`;
  const server = createServer().on("error", ignore);

  try {
    const listener = descriptorOf(server.listen({ path, exclusive: true }));
    if (listener === undefined) return undefined;

    const args = ["agent", "--quiet", ...(shouldDetach() ? ["--detach"] : [])];
    // `detached` keeps Ctrl-C away from the agent.
    const child = spawn(program, args, { detached: true, stdio: [listener, "ignore", "pipe"] });
    return new PrivateAgent(child, path, { receiver, explain });
  } finally {
    server.close();
    if (folder) rmSync(folder, { recursive: true, force: true });
  }
}

function privateFolder(): string | null {
  try {
    return mkdtempSync(join(tmpdir(), "leasehold-"));
  } catch {
    return null;
  }
}

/**
 * A process manager kills a whole tree, so the agent must leave it to free the locks. But where
 * Node.js is process 1, as in many containers, each detached agent would end as a zombie.
 */
function shouldDetach(): boolean {
  try {
    // PM2 sets `pm_id` for the processes that it manages.
    return process.env.pm_id !== undefined || readlinkSync("/proc/1/exe") !== process.execPath;
  } catch {
    return true;
  }
}

class PrivateAgent implements Transport, Receiver {
  readonly #child: ChildProcess;
  readonly #socket: SocketTransport;
  readonly #receiver: Receiver;
  /**
   * Reports a failed start if the child's own events do not, as while a test fakes
   * `process.nextTick`.
   */
  readonly #giveUp: Timer;
  #hasResponded = false;
  #hasEnded = false;

  constructor(
    child: ChildProcess,
    path: string,
    { receiver, explain }: { receiver: Receiver; explain: (error: string) => string },
  ) {
    this.#child = child;
    this.#receiver = receiver;
    this.#socket = new SocketTransport(path, this);
    const why = child.pid ? "the agent exited" : explain(`spawn ${child.spawnfile} failed`);
    this.#giveUp = new Timer(() => receiver.onEnd(why));

    let stderr = "";
    const errors = child.stderr as Socket | undefined;
    errors?.unref().on("error", ignore);
    errors?.setEncoding("utf8").on("data", (text: string) => {
      stderr = (stderr + text).slice(-MAX_STDERR);
    });

    child.on("error", (error) => receiver.onEnd(explain(error.message)));
    child.on("close", (code, signal) => {
      if (code !== 0 && !this.#hasResponded) receiver.onEnd(describeExit(code, signal, stderr));
    });
    child.unref();
  }

  onText(text: string): void {
    this.#hasResponded = true;
    this.#receiver.onText(text);
  }

  onEnd(): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    if (this.#hasResponded) this.#receiver.onEnd("the agent exited");
    else this.#giveUp.start(this.#child.pid ? EXIT_TIMEOUT : 0);
  }

  write(text: string): void {
    this.#socket.write(text);
  }

  poll(timeout: number): void {
    this.#socket.poll(timeout);
  }

  close(): void {
    this.#giveUp.stop();
    this.#socket.close();
  }

  kill(pid: number | undefined): void {
    this.#child.kill("SIGKILL");
    if (!pid || this.#hasEnded) return;
    try {
      // A wrapper may have put the agent into a namespace, where its id means another process, so
      // check the command line. It never has `--detach`: the agent starts itself again without
      // that.
      const command = process.platform === "linux" && readFileSync(`/proc/${pid}/cmdline`, "utf8");
      if (command === false || command.endsWith("\0agent\0--quiet\0")) process.kill(pid, "SIGKILL");
    } catch {
      // It has exited.
    }
  }
}
