// Compatibility tests for detached locks and their tickets.
// A change that breaks them breaks users' programs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, InvalidRequestError } from "leasehold-lock";
import { connected, startRedis } from "./support.mjs";

const HOUR = 3_600_000;

/** A ticket as a job queue may keep it across upgrades, for a lock that no longer exists. */
const STORED_TICKET =
  "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5" +
  "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081";

const locks = connect("memory:", { label: "ours" });

test("a detached lock is resumed, with and without a callback", async () => {
  const first = await locks.acquire("detached");
  const ticket = await first.detach(HOUR);
  assert.match(ticket, /^lh1\./);
  assert.equal(await locks.tryAcquire("detached"), null);

  const { signal } = new AbortController();
  const second = await locks.resume(ticket, { signal });
  assert.equal(second.name, "detached");
  assert.ok(second.token > first.token);

  const next = await locks.resume(await second.detach(HOUR), (held) => held.detach(HOUR));
  assert.ok((await locks.resume(next, { signal }, (held) => held.token)) > second.token);
  assert.deepEqual((await locks.inspect("detached")).holders, []);
});

test("a stored ticket is understood", async () => {
  await assert.rejects(locks.resume(STORED_TICKET), { name: "LostError", reason: "store" });
  await assert.rejects(locks.resume(STORED_TICKET.slice(0, -1)), InvalidRequestError);
});

test("a ticket has one worker, and outlasts a failure", async () => {
  const { url } = await startRedis();
  const locks = await connected(connect(url));
  const ticket = await locks.using("job", (lock) => lock.detach(3_600_000));

  const failure = locks.resume(ticket, { keepOnFailure: true }, () => locks.resume(ticket));
  await assert.rejects(failure, { name: "BusyError", lock: "" });

  const options = { timeout: 60_000, keepOnFailure: true };
  assert.equal(await locks.resume(ticket, options, (lock) => lock.name), "job");
  await assert.rejects(locks.resume(ticket, { timeout: 60_000 }), { name: "LostError" });
});
