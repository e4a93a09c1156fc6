// Takes locks with Leasehold or redlock for `cargo xtask bench`.
// The protocol is described in crates/leasehold-bench/src/comparisons/workers.rs.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import Redlock from "redlock";

/** @typedef {(name: string) => Promise<{ release(): Promise<unknown> }>} Acquire */

const now = () => Math.round(performance.now() * 1e6);

/**
 * Both run with their defaults, except that redlock retries until it has the lock.
 *
 * @param {string} contender
 * @param {string} url
 * @returns {Acquire}
 */
function open(contender, url) {
  if (contender === "leasehold") {
    const locks = connect(url);
    return (name) => locks.acquire(name);
  }
  const redlock = new Redlock([new Redis(url)], { retryCount: -1 });
  return (name) => redlock.acquire([name], 30_000);
}

/**
 * @param {Acquire} acquire
 * @param {string} name
 * @param {number} end
 */
async function cycle(acquire, name, end) {
  const holds = [];
  for (let requested = now(); requested < end; requested = now()) {
    const lock = await acquire(name);
    holds.push([requested, now(), now()]);
    await lock.release();
  }
  return holds;
}

const { devDependencies } = createRequire(import.meta.url)("../package.json");
console.log(`redlock ${devDependencies.redlock}`);

/** @type {Record<string, Acquire>} */
const clients = {};
for await (const line of createInterface({ input: process.stdin })) {
  const [contender, url, millis, ...names] = line.split(" ");
  const acquire = (clients[contender + url] ??= open(contender, url));
  const end = now() + Number(millis) * 1e6;
  const callers = await Promise.all(names.map((name) => cycle(acquire, name, end)));
  console.log(JSON.stringify(callers));
}

// The connections of ioredis would keep the process alive.
process.stdout.write("", () => process.exit());
