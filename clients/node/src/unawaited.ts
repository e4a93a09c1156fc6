// Notices a promise that nobody waits for, which usually means that an `await` is missing.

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

/** @internal Settles like `work`, which can ask whether anything waits for the returned promise. */
export function watchForAwait(work: (isAwaited: () => boolean) => Promise<void>): Promise<void> {
  const watched: WatchedPromise<void> = new WatchedPromise((resolve, reject) => {
    work(() => watched.isAwaited).then(resolve, reject);
  });

  return watched;
}
