// Judges by its results whether the function in `fence(database, execute)` executes SQL.
//
// A lazy query builder, or a wrapper without its `await`, reports no error and would let every stale
// holder pass. A statement that must fail exposes it, but also breaks correct functions: those that
// roll back after an error, as postgres.js does, and test doubles. So only a function whose result
// shows no write gets one.

import { InvalidRequestError } from "./errors.js";

const LAZY_RESULT =
  "the function that was passed to fence() resolved with a query instead of its result: execute " +
  "each statement, and return the promise of your library";

const NO_RESULT =
  "the function that was passed to fence() resolved with nothing that shows a write, and reported " +
  "no error for a statement that fails: return the promise of your library, and do not catch its " +
  "errors. A test double can resolve with []";

const ROLLED_BACK =
  "the function that was passed to fence() resolved with nothing that shows a write, and rolled " +
  "back after the error that checks it: return the result of your library";

/** The text of each function that has reported an error. The server logs it, so one is enough. */
const provenFunctions = new Set<string>();

interface Evidence {
  /** Whether the event loop has turned since the fence began, as it does for I/O. */
  hasWaited: boolean;
  /** Whether an error aborts the transaction, even if the function hides it. */
  abortsOnError: boolean;
}

/** @internal Returns false if a write may not have run, and throws if it certainly has not. */
export function showsWrite(result: unknown, { hasWaited, abortsOnError }: Evidence): boolean {
  if (isResponse(result)) return true;
  if (isQuery(result) && !hasWaited) throw new InvalidRequestError(LAZY_RESULT);

  const mayBeResponse = hasWaited && result !== undefined && !isQuery(result);
  return mayBeResponse && abortsOnError;
}

/** @internal Rejects a function with which a stale holder would pass. `source` is its text. */
export async function requireErrorReports(
  execute: (sql: string) => Promise<unknown>,
  source: string,
): Promise<void> {
  if (provenFunctions.has(source)) return;

  await execute("SAVEPOINT leasehold_proof");
  const [failure] = await Promise.allSettled([
    execute("RELEASE SAVEPOINT leasehold_expects_this_error"),
  ]);
  if (failure.status === "fulfilled") throw new InvalidRequestError(NO_RESULT);

  try {
    await execute("ROLLBACK TO SAVEPOINT leasehold_proof");
    await execute("RELEASE SAVEPOINT leasehold_proof");
  } catch (cause) {
    throw new InvalidRequestError(ROLLED_BACK, { cause });
  }

  // The text of a bound function says nothing about it.
  if (!source.includes("[native code]")) provenFunctions.add(source);
}

/** Whether it has the shape of a library's result for a write: rows, or their count. */
function isResponse(result: unknown): boolean {
  if (typeof result === "number") return result > 0;
  if (Array.isArray(result)) return true;
  return ["rows", "rowCount", "affectedRows"].some((field) => field in (Object(result) as object));
}

/** Whether it is what `sql.raw` of Kysely or Drizzle returns, which an `await` does not execute. */
function isQuery(result: unknown): boolean {
  return ["isRawBuilder", "queryChunks"].some((field) => field in (Object(result) as object));
}
