// A change that breaks this program breaks programs of users. It uses what the package offered at
// commit b395537d beyond `released-3c8d29ff.test.mjs`, and passes with the package and the binary of
// that commit. It never loses an assertion. The file of the same name in `orms` fences transactions.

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

test("a ticket has one worker, and outlasts a failure", async () => {
  const ticket = await locks.using("job", (lock) => lock.detach(3_600_000));

  const failure = locks.resume(ticket, { keepOnFailure: true }, () => locks.resume(ticket));
  await assert.rejects(failure, { name: "BusyError", lock: "" });

  const options = { timeout: 60_000, keepOnFailure: true };
  assert.equal(await locks.resume(ticket, options, (lock) => lock.name), "job");
  await assert.rejects(locks.resume(ticket, { timeout: 60_000 }), { name: "LostError" });
});

test("a provider supplies the credentials", async (t) => {
  const admin = new Redis(url);
  t.after(() => admin.disconnect());
  await admin.acl("SETUSER", "app", "on", ">secret", "~*", "&*", "+@all");

  for (const credentials of [() => "secret", async () => ({ user: "app", password: "secret" })]) {
    const own = connect(url.replace("//", "//app@"), { credentials });

    assert.match(await own.using("login", () => admin.client("LIST")), /user=app/);
  }
});
