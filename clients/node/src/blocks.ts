// The callbacks of `using` that the running code was started from.
//
// Such a block may await that code, or may only have started it. No public API tells which, so the
// agent treats the block's hold as likely to be blocked by a wait, and never fails that wait.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Hold } from "./hold.js";
import type { Entry } from "./reentrancy.js";

/** One call of a callback under a lock. */
export interface Block {
  readonly hold: Hold;
  /** Its share of the hold, if the lock is re-entrant. */
  readonly entry: Entry | undefined;
  isRunning: boolean;
}

const storage = new AsyncLocalStorage<readonly Block[]>();

/** Returns the blocks of the current asynchronous context that are still running, innermost first. */
export function enclosingBlocks(): Block[] {
  return storage.getStore()?.filter((block) => block.isRunning) ?? [];
}

/** Calls `work` in a context that has `block`. Finished blocks are left out, so no chain grows. */
export function runInBlock<T>(block: Block, work: () => T): T {
  return storage.run([block, ...enclosingBlocks()], work);
}
