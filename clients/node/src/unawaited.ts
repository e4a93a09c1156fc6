// Notices a promise that nobody waits for, which usually means that an `await` is missing.

import { setImmediate } from "node:timers";

/** `await` calls `then` only if its operand is not a plain promise, so this must be a subclass. */
class WatchedPromise<T> extends Promise<T> {
  isAwaited = false;

  override then<Result = T, Recovered = never>(
    onFulfilled?: ((value: T) => Result | PromiseLike<Result>) | null,
    onRejected?: ((reason: unknown) => Recovered | PromiseLike<Recovered>) | null,
  ): Promise<Result | Recovered> {
    this.isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

/** @internal Settles like `work`, and calls `onUnawaited` if nobody waited when `work` succeeded. */
export function watchForAwait(work: Promise<void>, onUnawaited: () => void): Promise<void> {
  const watched: WatchedPromise<void> = new WatchedPromise((resolve, reject) => {
    work.then(() => {
      resolve();

      // An `await` subscribes a few microtasks later, so look in the next turn of the event loop.
      setImmediate(() => {
        if (!watched.isAwaited) onUnawaited();
      });
    }, reject);
  });

  return watched;
}
