// A monotonic clock that includes suspend.

import { uptime } from "node:os";
import { performance } from "node:perf_hooks";

/** Twice the resolution of `uptime()`, in milliseconds. */
const TOLERANCE = 20;

let wallOffset = -Infinity;
let bootOffset: number | undefined;
let suspended = 0;

/**
 * Returns the time in milliseconds.
 *
 * On Linux, `performance.now()` stops during suspend. `uptime()` does not, but it is slow and
 * coarse, so it is read only after the wall clock has jumped against `performance.now()`. On macOS
 * and Windows, `performance.now()` includes suspend.
 */
export function now(): number {
  const awake = performance.now();
  const offset = Date.now() - awake;
  if (Math.abs(offset - wallOffset) <= TOLERANCE) return awake + suspended;

  wallOffset = offset;
  if (process.platform === "linux") measureSuspend();
  return performance.now() + suspended;
}

function measureSuspend(): void {
  const before = performance.now();
  const sinceBoot = uptime() * 1000;
  const after = performance.now();
  if (after - before > TOLERANCE) wallOffset = -Infinity; // preempted: measure again next time

  // A pause between the readings must not pass for suspend, so each offset errs against it.
  bootOffset = Math.min(bootOffset ?? Infinity, sinceBoot - before);
  const total = sinceBoot - after - bootOffset;
  if (total > suspended + TOLERANCE) suspended = total + TOLERANCE;
}
