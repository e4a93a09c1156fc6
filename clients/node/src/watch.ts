// Follows the holders of a lock, across restarts of the agent.

import { readLock, type LockInfo } from "./claims.js";
import { errorOf, watchRequest, type Message } from "./protocol.js";
import type { Session } from "./session.js";

/** Yields the lock as it is now, and after each change of its holders. */
export async function* watch(
  session: Session,
  name: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<LockInfo, void> {
  for (;;) {
    let hasBegun = false;
    for await (const message of subscribe(session, name, signal)) {
      // A message without a lock is an error. It ends a watch that has not begun. After that, it
      // means that the agent is gone or frozen, so subscribe again on a new connection.
      if (message.lock) yield readLock(message.lock);
      else if (hasBegun) break;
      else throw errorOf(message);
      hasBegun = true;
    }
  }
}

/** Yields the messages of one `watch` request. */
async function* subscribe(
  session: Session,
  name: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<Message, void> {
  signal?.throwIfAborted();
  const request = watchRequest(name);
  const connection = session.connection();

  const queue: Message[] = [];
  let cancelled: { reason: unknown } | undefined;
  let wake: (() => void) | undefined;
  const notify = (message: Message): void => {
    queue.push(message);
    wake?.();
  };

  const id = connection.send(request, notify);
  connection.subscribers.set(id, { notify });
  const stopListening = session.onCancel(signal, (reason) => {
    cancelled = { reason };
    connection.release(id); // the consumer may never resume this generator
    wake?.();
  });

  try {
    while (!cancelled) {
      const message = queue.shift();
      if (message) {
        yield message;
        continue;
      }
      connection.ref();
      await new Promise<void>((resolve) => (wake = resolve));
      connection.unref();
    }
    throw cancelled.reason;
  } finally {
    stopListening();
    if (!cancelled) connection.release(id);
  }
}
