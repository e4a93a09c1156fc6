// Listens to abort signals with one listener each: Node warns of a leak from the eleventh on.

type Callback = (reason: unknown) => void;

const callbacks = new WeakMap<AbortSignal, Set<Callback>>();

/** Calls back when `signal` is aborted. Returns the function that stops listening. */
export function onAbort(signal: AbortSignal, callback: Callback): () => void {
  const all = callbacks.get(signal) ?? new Set();
  callbacks.set(signal, all);
  if (all.size === 0) signal.addEventListener("abort", dispatch);
  all.add(callback);
  return () => {
    all.delete(callback);
    // Node never collects a signal from `AbortSignal.any` while it has a listener.
    if (all.size === 0) signal.removeEventListener("abort", dispatch);
  };
}

function dispatch(this: AbortSignal): void {
  callbacks.get(this)?.forEach((callback) => callback(this.reason));
}
