// The driver for the client conformance suite, which suites/conformance/README.md describes.

import { createInterface } from "node:readline";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import * as leasehold from "leasehold-lock";

class Thrown extends Error {}

const RESULTS = [
  [leasehold.BusyError, "busy"],
  [leasehold.LostError, "lost"],
  [leasehold.UnavailableError, "unavailable"],
  [leasehold.InvalidRequestError, "invalid"],
  [leasehold.UnsupportedError, "unsupported"],
  [Thrown, "thrown"],
];

let url, locks;
const lockObjects = new Map();
const holds = new Map();
const waits = new Map();
const nests = new Map();

const print = (message) => process.stdout.write(`${JSON.stringify(message)}\n`);
const timeLeft = (held) => ({ at: Date.now() / 1000, left_ms: held.left });

process.on("warning", ({ message }) => print({ warning: message }));

function granted(held) {
  const { name, member } = held;
  return { result: "held", token: String(held.token), name, member, ...timeLeft(held) };
}

function lockOf(client, { kind, name, capacity, members, ttl_ms: ttl, wait_ms: timeout, ...rest }) {
  const { max_hold_ms: maxHold, min_hold_ms: minHold, silence_ms: silence } = rest;
  const options = { ttl, timeout, maxHold, minHold, silence };
  const key = JSON.stringify([kind, name, rest.names, capacity, members, options]);
  const known = client === locks ? lockObjects : new Map();
  if (known.has(key)) return known.get(key);
  if (kind === "semaphore") known.set(key, client.semaphore(name, capacity, options));
  else if (kind === "pool") known.set(key, client.pool(name, members, options));
  else if (kind === "election") known.set(key, client.election(name, options));
  else if (kind === "read") known.set(key, client.readLock(name, options));
  else if (kind === "write") known.set(key, client.writeLock(name, options));
  else if (kind === "set") known.set(key, client.lockAll(rest.names, options));
  else known.set(key, client.lock(name, options));
  return known.get(key);
}

async function acquireAndForget(command) {
  const answer = await lockOf(leasehold.connect(url), command).acquire().then(granted);
  await new Promise(setImmediate);
  collectGarbage();
  return answer;
}

function collectGarbage() {
  if (globalThis.Bun) return globalThis.Bun.gc(true);
  if (globalThis.gc) return globalThis.gc();
  setFlagsFromString("--expose-gc");
  runInNewContext("gc")();
}

/** Answers once `using` runs its callback, which lasts until the command `release`. */
function enter({ id, signal }, using) {
  return new Promise((answer, fail) => {
    const done = using((held) => {
      answer(granted(held));
      if (signal) held.signal.addEventListener("abort", () => print({ lost: id }));
      return new Promise((leave, raise) => holds.set(id, { held, leave, raise, done }));
    });
    done.catch(fail);
  });
}

/**
 * The ways to wait inside a hold. Each `run` calls `inner` under the outer lock, and passes it the
 * function that ends the outer hold early. It resolves once that hold has ended.
 */
const WAYS = {
  using: {
    makes: "likely",
    run: (lock, inner) => lock.using((held) => inner(() => held.release())),
  },
  "fire and forget": {
    makes: "likely",
    run: (lock, inner) =>
      lock.using(() => new Promise((leave) => void inner(leave).finally(leave))),
  },
  race: {
    makes: "likely",
    run: (lock, inner) =>
      lock.using(() => {
        const timer = Promise.withResolvers();
        return Promise.race([inner(timer.resolve), timer.promise]);
      }),
  },
  handle: {
    makes: "unrelated",
    async run(lock, inner) {
      const held = await lock.acquire();
      await inner(() => held.release());
      await held.release();
    },
  },
};

/** Answers from inside the block, which then waits for the command `enter`. */
function nest(command) {
  return new Promise((answer, fail) => {
    const entered = Promise.withResolvers();

    const done = WAYS[command.way].run(lockOf(locks, command), (leave) => {
      const inner = entered.promise.then((enter) => lockOf(locks, enter).using(() => {}));
      nests.set(command.id, { enter: entered.resolve, inner, leave, done });
      answer({ result: "held" });
      return Promise.allSettled([inner]);
    });
    done.catch(fail);
  });
}

const commands = {
  connect(command) {
    locks = leasehold.connect((url = command.url));
    const ways = Object.entries(WAYS).map(([name, { makes }]) => [name, makes]);
    return { result: "ok", cannot: ["fork", "silence"], ways: Object.fromEntries(ways) };
  },

  nest,

  async enter(command) {
    const { enter, inner, done } = nests.get(command.hold);
    enter(command);
    await inner.finally(() => done);
    return { result: "ok" };
  },

  acquire(command) {
    if (command.forget) return acquireAndForget(command);
    const { id } = command;
    if (command.cancellable) waits.set(id, new AbortController());
    const client = command.new_client ? leasehold.connect(url, { label: `client ${id}` }) : locks;
    const options = { signal: waits.get(id)?.signal };
    return enter(command, (work) => lockOf(client, command).using(options, work));
  },

  async detach({ hold, ttl_ms }) {
    return { result: "detached", ticket: await holds.get(hold).held.detach(ttl_ms) };
  },

  resume(command) {
    const options = { timeout: command.wait_ms, keepOnFailure: command.keep_on_failure };
    return enter(command, (work) => locks.resume(command.ticket, options, work));
  },

  status({ hold, block_ms }) {
    if (block_ms) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, block_ms);
    return { result: "ok", ...timeLeft(holds.get(hold).held) };
  },

  async check({ hold }) {
    const { held } = holds.get(hold);
    await held.refresh();
    return { result: "held", ...timeLeft(held) };
  },

  async release(command) {
    if (nests.has(command.hold)) {
      await nests.get(command.hold).leave();
      return { result: "released" };
    }

    const { leave, raise, done } = holds.get(command.hold);
    if (command.throw) raise(new Thrown());
    else leave();
    await done;
    return { result: "released" };
  },

  cancel({ hold }) {
    waits.get(hold).abort();
    return { result: "ok" };
  },

  async close() {
    await locks.close();
    return { result: "ok" };
  },
};

async function perform(command) {
  try {
    return await commands[command.do](command);
  } catch (error) {
    if (error.name === "AbortError") return { result: "cancelled" };
    const [, result = "error"] = RESULTS.find(([kind]) => error instanceof kind) ?? [];
    return { result, reason: error.reason, message: error.message };
  }
}

createInterface({ input: process.stdin })
  .on("line", async (line) => {
    const command = JSON.parse(line);
    print({ id: command.id, ...(await perform(command)) });
  })
  .on("close", () => process.exit());
