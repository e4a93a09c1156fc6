// A client's defaults for the options of its locks, as the agent gets them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "leasehold-lock";
import { fakeAgent } from "./support.mjs";

const defaults = { timeout: 1000, ttl: 2000, maxHold: 3000, minHold: 4000, silence: 5000 };

let lastRequest;
const agent = await fakeAgent((request) => {
  if (request.do === "hello") return { version: 2 };
  lastRequest = request;
  return { busy: true };
});
const locks = connect("memory:", { agent, defaults });

/** Returns the values of `defaults` in the request of a call. */
async function sentBy(call) {
  await call.catch((error) => assert.equal(error.name, "BusyError"));

  const { wait_ms, ttl_ms, max_hold_ms, min_hold_ms, silence_ms } = lastRequest;
  return [wait_ms, ttl_ms, max_hold_ms, min_hold_ms, silence_ms].map((value) => value ?? "none");
}

test("every kind of lock has the defaults", async () => {
  for (const lock of [
    locks.lock("a", { timeout: undefined }),
    locks.semaphore("a", 2),
    locks.readLock("a"),
    locks.writeLock("a"),
    locks.lockAll(["a", "b"]),
    locks.pool("a", [1, 2]),
  ]) {
    assert.deepEqual(await sentBy(lock.acquire()), Object.values(defaults));
  }
});

test("a lock overrides them, and a call overrides its lock", async () => {
  const lock = locks.lock("a", { ttl: 6000, maxHold: Infinity, minHold: 0, silence: Infinity });

  const sent = await sentBy(lock.acquire({ timeout: Infinity, ttl: 7000 }));

  assert.deepEqual(sent, ["none", 7000, "none", 0, "none"]);
});

test("tryAcquire does not wait for the default timeout", async () => {
  assert.deepEqual(await sentBy(locks.tryAcquire("a")), [0, 2000, 3000, 4000, 5000]);
});

test("an election takes no default for short work, and resume none at all", async () => {
  const election = locks.election("a", { maxHold: 9000 });

  assert.deepEqual(await sentBy(election.acquire()), ["none", 2000, 9000, "none", "none"]);
  assert.deepEqual(await sentBy(locks.resume("ticket")), Array(5).fill("none"));
});

test("connect rejects a wrong default", () => {
  for (const wrong of [{ timeout: -1 }, { permits: 2 }, { reentrant: 1 }, 5000]) {
    assert.throws(() => connect("memory:", { defaults: wrong }), { name: "InvalidRequestError" });
  }
});
