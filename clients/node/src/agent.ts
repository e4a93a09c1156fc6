// Reaches a shared agent by its socket, or finds the binary and starts one.

import { describeSpawnError, howToInstall, packagedBinary } from "./binary.js";
import { launch } from "./launch.js";
import type { Settings } from "./options.js";
import { SocketTransport } from "./socket.js";
import { ThreadTransport } from "./thread.js";
import { defer } from "./timers.js";
import { describeConnectError, ignore, type Receiver, type Transport } from "./transport.js";

export function open({ socket, program }: Settings, receiver: Receiver): Transport {
  try {
    return socket ? reach(socket, receiver) : start(program ?? packagedBinary(), receiver);
  } catch (error) {
    defer(() => receiver.onEnd(`the agent cannot be started or reached: ${String(error)}`));
    return { write: ignore, poll: ignore, close: ignore, kill: ignore };
  }
}

function reach(path: string, receiver: Receiver): Transport {
  const direct = hasDescriptors() ? new SocketTransport(path, receiver) : undefined;
  if (direct?.hasDescriptor) return direct;
  direct?.close();
  return new ThreadTransport({ path }, receiver, (error) => describeConnectError(path, error));
}

function start(binary: string | undefined, receiver: Receiver): Transport {
  const program = binary ?? "leasehold";
  const explain = (error: string): string =>
    binary || error.includes("EACCES") ? describeSpawnError(error) : howToInstall();
  const direct = hasDescriptors() ? launch(program, receiver, explain) : undefined;
  return direct ?? new ThreadTransport({ program }, receiver, explain);
}

/** Whether sockets have descriptors that `node:fs` can use. A thread costs time and memory. */
function hasDescriptors(): boolean {
  return process.platform !== "win32" && !process.versions.bun && !process.versions.deno;
}
