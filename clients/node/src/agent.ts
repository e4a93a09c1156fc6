// Reaches a shared agent by its socket, or finds the binary and starts one.

import { spawn } from "node:child_process";
import Module from "node:module";
import { connect, Socket } from "node:net";
import { resolve } from "node:path";
import type { Settings } from "./options.js";

/** The streams of an agent. They never keep the process alive. */
export interface Transport {
  write(text: string): void;
  /** Disconnects. With `kill`, it also kills an agent that this process started. */
  close(kill: boolean): void;
}

export interface Receiver {
  onText(text: string): void;
  /** Is called asynchronously, and possibly more than once. */
  onEnd(why: string): void;
}

export function open({ socket, program }: Settings, receiver: Receiver): Transport {
  if (socket) return reach(socket, receiver);
  try {
    return start(program ?? packagedBinary(), receiver);
  } catch (error) {
    queueMicrotask(() => receiver.onEnd(`the agent cannot be started: ${String(error)}`));
    return { write: ignore, close: ignore };
  }
}

function reach(path: string, receiver: Receiver): Transport {
  const socket = connect(path).unref().setEncoding("utf8");
  socket.on("data", (text: string) => receiver.onText(text));
  socket.on("error", (error) => receiver.onEnd(`no agent at ${path}: ${error.message}`));
  socket.on("close", () => receiver.onEnd(`the agent at ${path} closed the connection`));
  return { write: (text) => socket.write(text), close: () => socket.destroy() };
}

function start(program: string | undefined, receiver: Receiver): Transport {
  // `detached` keeps Ctrl-C away from the agent, and on Windows keeps Node from killing it on exit,
  // before it has released the locks. It still exits when its input closes.
  const options = { detached: true, windowsHide: true };
  const child = spawn(program ?? "leasehold", ["agent", "--quiet"], options);
  child.unref();
  child.on("error", (error) => {
    receiver.onEnd(program ? `the agent cannot be started: ${error.message}` : howToInstall());
  });
  if (child.pid === undefined) return { write: ignore, close: ignore };

  let complaint = "";
  const streams = [child.stdin, child.stdout, child.stderr];
  for (const stream of streams) {
    if (stream instanceof Socket) stream.unref().on("error", ignore); // `close` follows
  }
  child.stdout.setEncoding("utf8").on("data", (text: string) => receiver.onText(text));
  child.stderr.setEncoding("utf8").on("data", (text: string) => {
    complaint = (complaint + text).slice(-500);
  });
  child.on("close", (code, signal) => {
    const how = signal ? `was killed by ${signal}` : `exited with code ${String(code)}`;
    receiver.onEnd(`the agent ${how}${complaint && `: ${complaint.trim()}`}`);
  });
  return {
    write: (text) => child.stdin.write(text),
    close(kill) {
      if (kill) child.kill("SIGKILL");
      for (const stream of streams) stream.destroy();
    },
  };
}

function ignore(): void {}

const PACKAGE = `leasehold-lock-${process.platform}-${process.arch}`;
const BINARY = process.platform === "win32" ? "leasehold.exe" : "leasehold";

function packagedBinary(): string | undefined {
  // Indirect, because bundlers rewrite `require.resolve` and direct calls of `createRequire`.
  const createRequire = Module.createRequire.bind(Module);
  // A bundle in ESM format has no `__filename`.
  const origin = typeof __filename === "string" ? __filename : process.argv[1];
  try {
    return origin && createRequire(resolve(origin)).resolve(`${PACKAGE}/${BINARY}`);
  } catch {
    return undefined;
  }
}

function howToInstall(): string {
  if (!/-((linux|darwin)-(x64|arm64)|win32-x64)$/.test(PACKAGE)) {
    return `there is no leasehold binary for ${process.platform} on ${process.arch}`;
  }
  return (
    `the leasehold binary is missing: it is in the package ${PACKAGE}, which a bundler or ` +
    "--omit=optional may have left out; install that package beside your program, " +
    "or set LEASEHOLD_PROGRAM to the path of the binary"
  );
}
