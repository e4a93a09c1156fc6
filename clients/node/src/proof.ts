// Proves that the function in `fence(database, execute)` executes its statements.
//
// A lazy query builder, or a wrapper without its `await`, reports no error and would let every stale
// holder pass. The best proof is the driver's response. A function that resolves with none gets one
// statement that must fail. That is the last resort, since servers and ORMs log the error.

import { clearImmediate, setImmediate } from "node:timers";
import { InvalidRequestError } from "./errors.js";

const EXECUTES_NOTHING =
  "the function that was passed to fence() reported no error for a statement that fails: execute " +
  "each statement, return the promise of your library, and do not catch its errors. " +
  "A test double must resolve with a result, such as []";

/** @internal Whether it has the shape of a library's result for a write: rows, or their count. */
export function isResponse(result: unknown): boolean {
  if (typeof result === "number") return result > 0;
  if (Array.isArray(result)) return true;
  return ["rows", "rowCount", "affectedRows"].some((field) => field in Object(result));
}

/** @internal Runs `work`, and tells whether the event loop turned meanwhile, as it does for I/O. */
export async function observe(
  work: () => PromiseLike<unknown>,
): Promise<{ result: unknown; hasWaited: boolean }> {
  let hasWaited = false;
  const turn = setImmediate(() => (hasWaited = true));

  try {
    const result = await work();
    return { result, hasWaited };
  } finally {
    clearImmediate(turn);
  }
}

/** @internal Rejects unless `execute` reports the error of a statement that fails. */
export async function requireErrorReport(
  execute: (sql: string) => PromiseLike<unknown>,
  { abortsOnError }: { abortsOnError: boolean },
): Promise<void> {
  await execute("SAVEPOINT leasehold_proof");

  let hasFailed = false;
  try {
    // No savepoint has this name.
    await execute("RELEASE SAVEPOINT leasehold_expects_this_error");
  } catch {
    hasFailed = true;
  }

  if (abortsOnError) await execute("ROLLBACK TO SAVEPOINT leasehold_proof");
  // This fails if the function has rolled back, so that no earlier write is lost silently.
  await execute("RELEASE SAVEPOINT leasehold_proof");

  if (!hasFailed) throw new InvalidRequestError(EXECUTES_NOTHING);
}
