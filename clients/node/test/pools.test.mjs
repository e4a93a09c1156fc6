// Pools. The conformance suite has their stale grants, tickets, and dead agents.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import { connected, fakeAgent, lossOf, startRedis, until } from "./support.mjs";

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

test("several members are granted together, or none", async () => {
  const pool = locks.pool("several", [0, 1, 2], { count: 2 });
  const rival = await locks.acquire("several:0");

  const held = await pool.acquire();
  await rival.release();

  assert.deepEqual([held.members, held.member, rival.members], [["1", "2"], undefined, undefined]);
  assert.equal(held.name, "several:1, several:2");
  assert.deepEqual(Object.keys(held.tokens), ["several:1", "several:2"]);
  const busy = { name: "BusyError", message: /fewer than 2 members .* \(size 3\)/ };
  await assert.rejects(pool.acquire({ timeout: 0 }), busy);
  const rest = await locks.pool("several", [0, 1, 2], { count: 1 }).acquire({ timeout: 60_000 });
  assert.deepEqual([rest.members, rest.name], [["0"], "several:0"]);
});

test("an invalid count is rejected", () => {
  for (const count of [-1, 0, 3, 1.5, "2", null]) {
    const error = { name: "InvalidRequestError", message: /count must be 1 to 2/ };
    assert.throws(() => locks.pool("invalid", ["a", "b", "a"], { count }), error);
  }
});

test("an agent that rejects or ignores count is too old", async () => {
  const rejection = { error: "config", code: "unknown_field", field: "count" };
  for (const response of [rejection, { token: "1", member: "a", for_ms: 60_000 }]) {
    const agent = await fakeAgent((request) => (request.count ? response : { version: 2 }));
    const pool = connect(url, { agent }).pool("old", ["a", "b"], { count: 2 });

    await assert.rejects(pool.acquire(), { name: "UnsupportedError", message: /upgrade/ });
  }
});

test("each of several members has the fence of its mutex", async (t) => {
  const redis = new Redis(url);
  t.after(() => redis.disconnect());
  const names = ["fences:a", "fences:b"];
  const pool = locks.pool("fences", ["a", "b"], { count: 2 });
  const older = await pool.using((lock) => names.map((name) => lock.fenceValue(redis, name, name)));

  for (const [index, name] of names.entries()) {
    await locks.using(name, (lock) => lock.fenceValue(redis, name).set("newer"));

    await assert.rejects(older[index].set("older"), { reason: "stale" });
  }
});

test("a ticket resumes several members", async () => {
  const pool = locks.pool("ticket", ["a", "b"], { count: 2 });
  const held = await pool.acquire();

  const ticket = await held.detach(3_600_000);

  assert.equal(await locks.pool("ticket", ["a", "b"]).tryAcquire(), null);
  const resumed = await locks.resume(ticket, ({ name, tokens }) => [name, Object.keys(tokens)]);
  assert.deepEqual(resumed, [held.name, Object.keys(held.tokens)]);
  assert.notEqual(await pool.tryAcquire(), null);
});

for (const count of [undefined, 2]) {
  test(`a listener and the list see the waits of a pool with count ${count}`, async () => {
    const name = `waits-${count}`;
    const events = [];
    const note = ({ outcome, names }) => events.push(`${outcome} ${names}`);
    const listener = { onAcquired: note, onFailed: note, onEnded: note };
    const client = await connected(connect(url, { listener }));
    const pool = client.pool(name, ["a", "b"], { count });
    events.length = 0;
    const held = await client.pool(name, ["a", "b"], { count: 2 }).acquire();
    const controller = new AbortController();
    const isListed = (lock) => lock.name === name && lock.poolSize === 2 && !lock.holders.length;

    await pool.tryAcquire();
    await assert.rejects(pool.acquire({ timeout: 200 }), { name: "BusyError" });
    const wait = pool.acquire({ signal: controller.signal });
    await until(async () => (await locks.list()).some(isListed));
    controller.abort();
    await assert.rejects(wait, { name: "AbortError" });
    await locks.revoke(`${name}:b`);

    assert.equal((await lossOf(held)).reason, "revoked");
    await until(() => events.length === 5);
    const both = `${name}:a,${name}:b`;
    const failures = ["held", "timeout", "cancelled"].map((cause) => `${cause} ${name}`);
    assert.deepEqual(events, [`granted ${both}`, ...failures, `lost ${both}`]);
  });
}
