// The signal that is aborted whenever a hold ends.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "leasehold-lock";
import { connected, queued, startRedis } from "./support.mjs";

const { url } = await startRedis();
const locks = await connected(connect(url));
const rival = await connected(connect(url, { label: "rival" }));

for (const [name, using] of Object.entries({
  mutex: (client, work) => client.using("mutex", work),
  set: (client, work) => client.using(["set", "set:too"], work),
  election: (client, work) => client.election("election").lead(work),
})) {
  test(`${name}: it is aborted before the next holder starts`, async () => {
    let next;

    const signal = await using(locks, async ({ signal, endSignal }) => {
      next = using(rival, () => endSignal.reason?.reason);
      await queued(locks, name);
      assert.equal(endSignal.aborted, false);
      return signal;
    });

    assert.equal(await next, "released");
    assert.equal(signal.aborted, false);
  });
}

test("its listeners run at once, and may release again", async () => {
  const lock = await locks.acquire("again");
  const left = [];
  lock.endSignal.addEventListener("abort", () => lock.release());
  lock.endSignal.addEventListener("abort", () => left.push(lock.left));

  const released = lock.release();

  assert.deepEqual(left, [0]);
  await released;
  assert.equal(lock.signal.aborted, false);
});

test("a detach aborts it, and no listener can spoil the ticket", async () => {
  const lock = await locks.acquire("detached");
  const { endSignal } = lock;
  endSignal.addEventListener("abort", () => lock.release());

  const ticket = lock.detach(600_000);

  assert.equal(endSignal.aborted, true);
  const resumed = await locks.resume(await ticket);
  assert.equal(resumed.endSignal.aborted, false);
  await resumed.release();
});

test("a downgrade and a rejected detach leave it alone", async () => {
  await locks.writeLock("kept").using(async (lock) => {
    await lock.downgrade();
    await assert.rejects(lock.detach(1), { name: "InvalidRequestError" });

    assert.equal(lock.endSignal.aborted, false);
  });
});

test("it is aborted if it is first read after the end", async () => {
  const lock = await locks.using("late", (held) => held);

  assert.equal(lock.endSignal.reason.reason, "released");
});

test("a loss aborts it with the loss as its reason", async () => {
  const work = locks.using("lost", { ttl: 6000 }, async ({ endSignal }) => {
    await locks.revoke("lost");
    await sleep(60_000, null, { signal: endSignal });
    assert.fail("the signal was not aborted");
  });

  await assert.rejects(work, { name: "LostError", reason: "revoked" });
});
