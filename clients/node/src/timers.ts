// The real timers. The fake timers of a user's tests replace them later, and must not stop a lock.

import * as timers from "node:timers";

export const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = timers;

export const nextTick = process.nextTick.bind(process);
