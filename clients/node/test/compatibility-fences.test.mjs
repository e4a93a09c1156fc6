// Compatibility tests for fences. `orms/compatibility.mjs` has those that need a database.
// A change that breaks them breaks users' programs.

import assert from "node:assert/strict";
import { test } from "node:test";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import { connected, startRedis } from "./support.mjs";

const { url } = await startRedis();
const locks = await connected(connect(url));

test("a fenced value rejects an older holder", async (t) => {
  const redis = new Redis(url);
  t.after(() => redis.disconnect());
  const older = await locks.using("a", (lock) => lock.fenceValue(redis, "value"));
  const newer = await locks.using(["b", "a"], (lock) => lock.fenceValue(redis, "value", "a"));

  await older.set(1);

  assert.equal(await newer.get(), "1");
  await assert.rejects(older.set(2), { name: "LostError", reason: "stale", lock: "a" });
});

test("a fence's function may be a test double with a result", async () => {
  await locks.using("double", async (lock) => {
    for (const result of [[], 1, { rows: [] }, { rowCount: 1 }, { affectedRows: 1 }]) {
      await assert.doesNotReject(lock.fence("postgres", async () => result));
      await assert.doesNotReject(lock.fence("mysql", async () => result));
    }
  });
});
