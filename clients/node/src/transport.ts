// The byte stream between a connection and its agent.

/** A stream to an agent. It never keeps the process alive. */
export interface Transport {
  /** Sends text, also if the event loop is blocked afterwards, provided that `poll` is called. */
  write(text: string): void;
  /**
   * Passes what has arrived to the receiver, without the event loop. If nothing has, it blocks for
   * at most `timeout` milliseconds.
   */
  poll(timeout: number): void;
  close(): void;
  /** Kills the agent if this process started it. `pid` is from its `hello`. */
  kill(pid: number | undefined): void;
}

export interface Receiver {
  onText(text: string): void;
  /** Is called from the event loop or from `poll`, and possibly more than once. */
  onEnd(why: string): void;
}

/** How much of an agent's error output is kept. */
export const MAX_STDERR = 500;

export function describeExit(code: number | null, signal: string | null, stderr: string): string {
  const how = signal ? `was killed by ${signal}` : `exited with code ${String(code)}`;
  return `the agent ${how}${stderr && `: ${stderr.trim()}`}`;
}

export function describeConnectError(path: string, error: string): string {
  if (!error.includes("EACCES")) return `no agent at ${path}: ${error}`;

  const remedy =
    process.platform === "win32"
      ? "run the agent as this user"
      : "add this user to the socket's group and start the agent with --mode 660, " +
        "or use --mode 666; the socket's directory must be accessible too";
  return `this user may not use the agent at ${path} (${error}): ${remedy}`;
}

export function ignore(): void {}
