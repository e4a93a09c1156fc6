// Pools. The conformance suite has their stale grants, tickets, and dead agents.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import { connected, lossOf, startRedis } from "./support.mjs";

const { url } = await startRedis();
const locks = await connected(connect(url));

test("each acquire takes another member, until the pool is busy", async () => {
  const pool = locks.pool("gpu", [0, 1, "1"]);

  const holds = [await pool.acquire(), await pool.tryAcquire()];

  assert.deepEqual(holds.map(({ member }) => member).sort(), ["0", "1"]);
  for (const { name, member } of holds) assert.equal(name, `gpu:${member}`);
  assert.equal(await pool.tryAcquire(), null);
  const busy = { name: "BusyError", lock: "gpu", message: /pool "gpu" \(size 2\)/ };
  await assert.rejects(pool.acquire({ timeout: 0 }), busy);
  assert.equal(await locks.using("gpu", ({ member }) => member), undefined);
});

test("tasks share the members", async () => {
  const pool = locks.pool("shared", new Set(["a", "b"]));
  const inUse = new Set();
  const work = async ({ member }) => {
    assert(!inUse.has(member));
    inUse.add(member);
    await sleep(20);
    inUse.delete(member);
  };

  await Promise.all(Array.from({ length: 8 }, () => pool.using(work)));
});

test("an aborted wait takes no member", async () => {
  const pool = locks.pool("aborted", ["a"]);

  await pool.using(async () => {
    const wait = pool.acquire({ signal: AbortSignal.timeout(200) });
    await assert.rejects(wait, { name: "TimeoutError" });
  });

  assert.equal(await pool.using({ timeout: 60_000 }, ({ member }) => member), "a");
});

test("a member has the fence of its mutex", async (t) => {
  const redis = new Redis(url);
  t.after(() => redis.disconnect());
  const older = await locks.pool("fenced", ["a"]).using((lock) => lock.fenceValue(redis, "value"));

  await locks.using("fenced:a", (lock) => lock.fenceValue(redis, "value").set("newer"));

  await assert.rejects(older.set("older"), { reason: "stale", lock: "fenced:a" });
});

test("a listener sees one attempt, and the member's name from the grant on", async () => {
  const events = [];
  const note = ({ outcome, kind, names }) => events.push(`${outcome} ${kind} ${names}`);
  const listener = { onAttempt: note, onAcquired: note, onFailed: note, onEnded: note };
  const pool = connect(url, { listener }).pool("seen", ["a", "b"]);
  await locks.acquire("seen:a");

  const held = await pool.acquire();
  await pool.tryAcquire();
  await locks.revoke("seen:b");

  assert.equal((await lossOf(held)).lock, "seen:b");
  assert.deepEqual(events, [
    "waiting mutex seen",
    "granted mutex seen:b",
    "waiting mutex seen",
    "held mutex seen",
    "lost mutex seen:b",
  ]);
});

test("invalid members are rejected, and the largest pool is not", async () => {
  for (const [members, message] of [
    ["red,green", /must be an array/],
    [4, /must be an array/],
    [undefined, /must be an array/],
    [[], /at least one member/],
    [[null], /a string or an integer/],
    [[1.5], /a string or an integer/],
    [["\ud800"], /surrogate/],
    [Array(4097).keys(), /at most 4096 members/],
  ]) {
    assert.throws(() => locks.pool("invalid", members), { name: "InvalidRequestError", message });
  }

  const largest = locks.pool("largest", [...Array(4096).keys(), 0]);
  assert.match(await largest.using(({ name }) => name), /^largest:\d+$/);
});
