// Judges by its results whether the function in `fence(database, execute)` executes SQL.
//
// A lazy query builder, or a wrapper without its `await`, reports no error and would let every stale
// holder pass. A statement that must fail would expose it, but would also break correct functions:
// those that roll back after an error, as postgres.js does, and test doubles.

import { InvalidRequestError } from "./errors.js";

const LAZY_RESULT =
  "the function that was passed to fence() resolved with a query instead of its result: execute " +
  "each statement, and return the promise of your library";

const NO_RESULT =
  "the function that was passed to fence() resolved with nothing that shows a write, so its " +
  "statement may not have run or may have failed: return the promise of your library, and do not " +
  "catch its errors. A test double can resolve with []";

/** @internal Warns about the function that was passed to `fence`. */
export type Warn = (message: string) => void;

interface Evidence {
  /** Whether the event loop has turned since the fence began, as it does for I/O. */
  hasWaited: boolean;
  /** Whether an error aborts the transaction, even if the function hides it. */
  abortsOnError: boolean;
}

/** @internal Throws if a write has certainly not run, and warns if it may not have. */
export function checkResult(
  result: unknown,
  { hasWaited, abortsOnError }: Evidence,
  warn: Warn,
): void {
  if (isResponse(result)) return;
  if (isQuery(result) && !hasWaited) throw new InvalidRequestError(LAZY_RESULT);

  const mayBeResponse = hasWaited && result !== undefined && !isQuery(result);
  if (!(mayBeResponse && abortsOnError)) warn(NO_RESULT);
}

/** Whether it has the shape of a library's result for a write: rows, or their count. */
function isResponse(result: unknown): boolean {
  if (typeof result === "number") return result > 0;
  if (Array.isArray(result)) return true;
  return ["rows", "rowCount", "affectedRows"].some((field) => field in Object(result));
}

/** Whether it is what `sql.raw` of Kysely or Drizzle returns, which an `await` does not execute. */
function isQuery(result: unknown): boolean {
  return ["isRawBuilder", "queryChunks"].some((field) => field in Object(result));
}
