// Listens to abort signals with one listener each: Node warns of a leak from the eleventh on.

const callbacks = new WeakMap<AbortSignal, Set<(reason: unknown) => void>>();

/** Calls back when `signal` is aborted. Returns the function that stops listening. */
export function onAbort(signal: AbortSignal, callback: (reason: unknown) => void): () => void {
  const all = callbacks.get(signal) ?? listen(signal);
  all.add(callback);
  return () => all.delete(callback);
}

function listen(signal: AbortSignal): Set<(reason: unknown) => void> {
  const all = new Set<(reason: unknown) => void>();
  callbacks.set(signal, all);
  signal.addEventListener("abort", () => all.forEach((it) => it(signal.reason)), { once: true });
  return all;
}
