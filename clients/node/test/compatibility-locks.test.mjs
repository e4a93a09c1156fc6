// Compatibility tests for locks of every kind and their options.
// A change that breaks them breaks users' programs.

import assert from "node:assert/strict";
import { hostname } from "node:os";
import { test } from "node:test";
import { connect } from "leasehold-lock";
import { connected, newFolder, PROGRAM, queued } from "./support.mjs";

const HOUR = 3_600_000;

const url = `sqlite:${newFolder()}/locks.db`;
const locks = connect(url, { label: "ours", fallback: "none", program: PROGRAM });
const rival = await connected(connect(url, { label: "rival" }));

async function isFree(lock) {
  const held = await lock.tryAcquire({ timeout: 0 });
  await held?.release();
  return held !== null;
}

test("a lock with all its options", async () => {
  const spans = { timeout: HOUR, ttl: HOUR, maxHold: HOUR, minHold: HOUR, silence: HOUR };
  const others = { lockDelay: 1000, replicas: 0, fsync: false, label: "mine" };
  const lock = locks.lock("all", { ...spans, ...others, signal: new AbortController().signal });

  const held = await lock.using(async (held) => {
    assert.deepEqual([lock.name, held.name, held.claim.length], ["all", "all", 32]);
    assert(held.token > 0n && held.left > HOUR / 2 && !held.signal.aborted);
    held.check(1000);
    await held.refresh(1000);
    assert.throws(() => held.check(2 * HOUR), { reason: "min_left" });
    assert.equal(await rival.tryAcquire("all"), null);
    await assert.rejects(rival.acquire("all", { timeout: 0 }), { name: "BusyError", lock: "all" });
    return held;
  });

  assert.throws(() => held.check(), { name: "LostError", lock: "all", reason: "released" });
  assert.equal((await locks.inspect("all")).holders[0].state, "cooldown");
});

test("defaults, and a re-entrant lock", async () => {
  const client = connect(url, { defaults: { timeout: HOUR, maxHold: HOUR, reentrant: true } });

  await client.using("again", { maxHold: Infinity }, async (outer) => {
    assert.equal(await client.using("again", (inner) => inner.token), outer.token);
    assert.equal(await client.tryAcquire("again", { reentrant: false }), null);
  });
});

test("every way to acquire and release", async () => {
  const token = (held) => held.token;
  const first = await locks.acquire("ways", { minHold: HOUR });
  await first.setMinHold(0);
  await first.release();
  await first.release();
  const second = await locks.lock("ways").acquire({ timeout: 60_000 });
  await second[Symbol.asyncDispose]();

  const tokens = [first.token, second.token, await locks.using("ways", token)];
  tokens.push(await locks.using("ways", { ttl: HOUR }, token));
  tokens.push(await locks.lock("ways").using({ ttl: HOUR }, token));

  assert(tokens.every((each, index) => index === 0 || each > tokens[index - 1]));
});

test("holders and waiters, and a cancelled wait", async () => {
  const held = await locks.acquire("seen", { ttl: HOUR });
  const cancel = new AbortController();
  const waiting = assert.rejects(rival.acquire("seen", { signal: cancel.signal }));
  await queued(locks, "seen");

  const { holders, waiters, permits } = (await locks.list()).find(({ name }) => name === "seen");
  cancel.abort();
  await waiting;
  await held.release();

  const { program, since, leaseLeft, ...holder } = holders[0];
  assert.deepEqual(
    [holder.claim, holder.token, holder.state, holder.host, holder.pid, holder.foreign],
    [held.claim, held.token, "live", hostname(), process.pid, null],
  );
  assert(program && since >= 0 && leaseLeft > HOUR / 2);
  assert.deepEqual([holder.label, waiters[0].label, permits], ["ours", "rival", null]);
});

test("a semaphore", async () => {
  assert.equal(await locks.resize("permits", 5), null);
  await locks.semaphore("permits", 2, { permits: 2 }).using(async (held) => {
    assert(!(await isFree(rival.semaphore("permits", 2))));
    await held.downgrade();
    assert(await isFree(rival.semaphore("permits", 2)));
    assert.equal(await locks.resize("permits", 3), 2);
    const { permits, holders } = await locks.inspect("permits");
    assert.deepEqual([permits, holders[0].permits], [3, 1]);
  });
});

test("readers, a writer and sets of locks", async () => {
  await locks.writeLock("rw", { ttl: HOUR }).using(async (held) => {
    assert(!(await isFree(rival.readLock("rw"))));
    await held.downgrade();
    assert(await isFree(rival.readLock("rw", { ttl: HOUR })));
    assert(await isFree(rival.lockAll(new Set(["rw", "too"]), { shared: true })));
    assert(!(await isFree(rival.lockAll(["rw", "too"], { shared: false }))));
  });
  await locks.using(["b", "a"], async (held) => {
    assert.deepEqual(Object.keys(held.tokens).sort(), ["a", "b"]);
    assert.equal(held.token, held.tokens.b);
    assert.equal(await rival.tryAcquire(["a", "c"]), null);
  });
});

test("an election", async () => {
  const election = locks.election("leader", { label: "here" });
  const leaders = election.watch({ signal: new AbortController().signal });
  assert.deepEqual([await election.leader(), (await leaders.next()).value], [null, null]);

  await election.lead(async (term) => {
    for (const leader of [(await leaders.next()).value, await election.leader()])
      assert.deepEqual([leader.claim, leader.label], [term.claim, "here"]);
  });

  await leaders.return();
});

test("a release aborts the end signal, but not the signal", async () => {
  const held = await locks.acquire("ending", { ttl: HOUR });
  const { signal, endSignal } = held;
  assert(endSignal instanceof AbortSignal && !endSignal.aborted);

  await held.release();

  assert.deepEqual([endSignal.aborted, signal.aborted], [true, false]);
  assert.equal(endSignal.reason.reason, "released");
});
