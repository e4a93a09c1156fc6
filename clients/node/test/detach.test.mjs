// Handing a lock to another process, and releasing one whose agent has exited.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, InvalidRequestError, LostError, UnsupportedError } from "leasehold-lock";
import { connected, isRunning, lossOf, runAlone, startRedis, trackedAgents } from "./support.mjs";

const { url } = await startRedis();
const locks = await connected(connect(url));
const rival = await connected(connect(url, { label: "rival" }));

test("a lock outlives the process that detached it, and another one releases it", async () => {
  const output = await runAlone(async ({ connect }, url) => {
    await connect(url).using("job", async (lock) => {
      console.log(await lock.detach(600_000), String(lock.token));
      assert.deepEqual([lock.left, lock.signal.aborted], [0, false]);
      await assert.rejects(lock.detach(600_000), { reason: "released" });
    });
  }, url);
  const [ticket, token] = output.split(" ");
  assert.equal(await rival.tryAcquire("job"), null);

  const resumed = await locks.resume(` "${ticket}"\r\n`, ({ name, token }) => ({ name, token }));

  assert.equal(resumed.name, "job");
  assert.ok(resumed.token > BigInt(token));
  await rival.using("job", { timeout: 0 }, async (later) => {
    await assert.rejects(locks.resume(ticket), { name: "LostError", reason: "store" });
    await later.refresh();
  });
});

test("a set of locks is resumed with its names and larger tokens", async () => {
  const first = await locks.acquire(["s1", "s2"]);

  const second = await rival.resume(await first.detach(60_000));

  assert.equal(second.name, first.name);
  for (const name of ["s1", "s2"]) assert.ok(second.tokens[name] > first.tokens[name]);
  await first.release();
  assert.equal(await locks.tryAcquire("s2"), null);
  await second.release();
  await locks.using(["s1", "s2"], { timeout: 0 }, () => {});
});

test("bad input is refused with its cause, and the lock stays held", async () => {
  const held = await locks.acquire("kept");
  const cases = [
    [() => held.detach(), /ttl.*got undefined/],
    [() => held.detach(30), /400 to 86,400,000/],
    [() => held.detach(86_400_001), /400 to 86,400,000/],
    [() => locks.resume(null), /ticket must be a string/],
    [() => locks.resume("nonsense"), /ticket/],
    [() => locks.resume("x".repeat(2 ** 21)), /1 MiB/],
    [() => locks.resume("x", { ttl: 1000 }), /no option 'ttl'/],
    [() => locks.resume("x", assert.fail, {}), /last argument/],
  ];

  for (const [attempt, message] of cases) {
    await assert.rejects(attempt, { name: InvalidRequestError.name, message });
  }

  await held.refresh();
  await held.release();
});

test("a lost lock cannot be detached", async () => {
  const held = await locks.acquire("revoked");
  await Promise.all([rival.revoke("revoked"), lossOf(held)]);

  await assert.rejects(held.detach(60_000), { name: "LostError", reason: "revoked" });
});

test("a cancelled resume runs no callback, and keeps the ticket valid", async () => {
  for (const blockFor of [0, 200]) {
    const ticket = await (await locks.acquire("cancelled")).detach(60_000);
    const controller = new AbortController();
    const resuming = locks.resume(ticket, { signal: controller.signal }, assert.fail);
    await Promise.resolve(); // sends the request, which the agent grants while this thread blocks
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, blockFor);

    controller.abort();

    await assert.rejects(resuming, { name: "AbortError" });
    await locks.resume(ticket, (lock) => lock.refresh());
  }
});

test("with a fallback, detaching is unsupported and the lock stays held", async () => {
  const client = connect(url, { fallback: "local-unsafe" });
  const ticket = await (await locks.acquire("without a fallback")).detach(60_000);
  await assert.rejects(client.resume(ticket), UnsupportedError);
  const held = await client.acquire("with a fallback");

  await assert.rejects(held.detach(60_000), UnsupportedError);

  held.check();
});

test("a release frees the locks of a killed agent, even if the event loop has not seen it die", async () => {
  const { program, pids } = trackedAgents();
  const client = connect(url, { program });
  const cooling = await client.acquire("cooling", { ttl: 600_000, minHold: 300_000 });

  const using = client.using(["o1", "o2"], { ttl: 600_000 }, () => {
    const [pid] = pids();
    process.kill(pid, "SIGKILL");
    do Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
    while (isRunning(pid));
  });

  await assert.rejects(using, { name: "LostError", reason: "agent" });
  await rival.using(["o1", "o2"], { timeout: 60_000 }, () => {});
  assert.notEqual((await rival.inspect("cooling")).holders[0].state, "cooldown");
  await assert.rejects(cooling.release(), LostError);
  assert.equal((await rival.inspect("cooling")).holders[0].state, "cooldown");
});

test("keepOnFailure needs a callback, since `await using` cannot see an error", async () => {
  const ticket = await locks.using("kept", (lock) => lock.detach(600_000));

  await assert.rejects(locks.resume(ticket, { keepOnFailure: true }), /needs a callback/);

  await (await locks.resume(ticket, { keepOnFailure: false, timeout: Infinity })).release();
});
