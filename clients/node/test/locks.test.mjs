// Every kind of lock, and bad input, on a real Redis server.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import fs from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as yieldTurn, setTimeout as sleep } from "node:timers/promises";
import { BusyError, connect, InvalidRequestError, LostError } from "leasehold-lock";
import {
  connected,
  fakeAgent,
  lossOf,
  newFolder,
  queued,
  runAlone,
  startRedis,
  until,
} from "./support.mjs";

const { url } = await startRedis();
const locks = connect(url, { label: "ours" });
const rival = await connected(connect(url, { label: "rival" }));

async function isFree(lock) {
  const held = await lock.tryAcquire();
  await held?.release();
  return held !== null;
}

test("using holds the lock for the callback, and returns its result", async () => {
  let kept;
  const result = await locks.using("using", async (lock) => {
    kept = lock;
    lock.check();
    assert.equal(await rival.tryAcquire("using"), null);
    return 7;
  });

  assert.equal(result, 7);
  assert.equal(kept.left, 0);
  assert.equal(kept.signal.aborted, false);
  assert.throws(() => kept.check(), { name: "LostError", reason: "released" });
  assert((await rival.using("using", (lock) => lock.token)) > kept.token);
  assert.equal(typeof kept.token, "bigint");
});

test("whatever the callback throws comes out, and the lock is released", async () => {
  for (const thrown of [new RangeError(), "text", undefined]) {
    const fail = () => {
      throw thrown;
    };
    for (const work of [fail, async () => fail()]) {
      await assert.rejects(locks.using("throws", work), (error) => error === thrown);
      assert(await isFree(rival.lock("throws")));
    }
  }
});

test("a hold and a wait keep their answers while thousands of other locks come and go", async () => {
  const held = await locks.acquire("long");
  const next = locks.acquire("long");
  const cycle = (_, n) => locks.using(`short-${n}`, () => {});
  for (let round = 0; round < 30; round++) await Promise.all(Array.from({ length: 100 }, cycle));

  await rival.revoke("long");

  assert.equal((await lossOf(held)).reason, "revoked");
  await assert.rejects(held.release(), LostError);
  await (await next).release();
});

test("a busy lock gives BusyError after the timeout, or null from tryAcquire", async () => {
  const held = await rival.acquire("busy");

  await assert.rejects(locks.acquire("busy", { timeout: 0 }), BusyError);
  await assert.rejects(locks.using("busy", { timeout: 3000.5 }, assert.fail), { lock: "busy" });
  assert.equal(await locks.lock("busy", { timeout: Infinity }).tryAcquire(), null);
  const patient = locks.tryAcquire("busy", { timeout: 60_000 });
  await queued(rival, "busy");
  await held[Symbol.asyncDispose]();
  await (await patient).release();
});

test("one signal cancels many waits with its reason, through one listener", async () => {
  const held = await rival.acquire("abort");
  const controller = new AbortController();
  const { signal } = controller;
  const waits = Array.from({ length: 50 }, () => locks.using("abort", { signal }, assert.fail));
  await queued(rival, "abort");
  assert.equal(getEventListeners(signal, "abort").length, 1);

  controller.abort("enough");

  for (const { reason } of await Promise.allSettled(waits)) assert.equal(reason, "enough");
  await assert.rejects(locks.acquire("free", { signal }), (reason) => reason === "enough");
  await held.release();
  await rival.using("abort", { timeout: 20_000 }, () => {});
});

test("aborting the signal after the grant leaves the lock held", async () => {
  const controller = new AbortController();
  await locks.using("late", { signal: controller.signal }, async (lock) => {
    controller.abort();
    await lock.refresh();
    assert.equal(await rival.tryAcquire("late"), null);
  });
});

test("a loss aborts the signal, and using rejects even if the callback ignores it", async () => {
  const ignores = locks.using("revoked", async (lock) => {
    assert.equal(await rival.revoke("revoked"), 1);
    assert((await lossOf(lock)) instanceof LostError);
  });
  await assert.rejects(ignores, { name: "LostError", reason: "revoked", lock: "revoked" });

  const sleeps = (lock) => sleep(600_000, null, { signal: lock.signal });
  await assert.rejects(locks.using("max", { maxHold: 1000 }, sleeps), LostError);
});

test("a callback that was written for redlock sees the loss in aborted and error", async () => {
  const ported = locks.using(["ported"], async (signal) => {
    assert.deepEqual([signal.aborted, signal.error], [false, undefined]);
    await Promise.all([rival.revoke("ported"), lossOf(signal)]);
    if (signal.aborted) throw signal.error;
    assert.fail("the loss went unnoticed");
  });

  await assert.rejects(ported, { name: "LostError", reason: "revoked" });
});

test("a deadline that passes names maxHold only if that was its cause", async () => {
  const grant = { version: 2, token: "1", for_ms: 990 };
  const agent = await fakeAgent((request) => (request.do === "check" ? { for_ms: 0 } : grant));

  await runAlone(async ({ connect }, agent) => {
    let time = performance.now();
    performance.now = () => time;
    Date.now = () => time;
    const locks = connect("memory:", { agent });
    const short = await locks.acquire("a", { maxHold: 1000 });
    const long = await locks.acquire("b", { maxHold: 5000 });

    time += 1000;

    assert.throws(() => short.check(), { reason: "max_hold" });
    assert.throws(() => long.check(), { reason: "expired" });
  }, agent);
});

test("disposing reports a loss, unless check has thrown it", async () => {
  const [unchecked, checked] = [await locks.acquire("d1"), await locks.acquire("d2")];
  await Promise.all([rival.revoke("d1"), rival.revoke("d2"), lossOf(unchecked), lossOf(checked)]);

  await assert.rejects(unchecked[Symbol.asyncDispose](), LostError);
  await unchecked.release();
  assert.throws(() => checked.check(), LostError);
  await checked[Symbol.asyncDispose]();
});

test("check throws if less than the required time remains, and keeps the lock", async () => {
  await locks.using("min-left", async (lock) => {
    assert.throws(() => lock.check(31_000), { reason: "min_left" });
    await assert.rejects(lock.refresh(31_000), { reason: "min_left" });
    lock.check(1);
  });
});

test("minHold keeps others out after the release, until it is replaced", async () => {
  await locks.using("cooldown", { minHold: 25_000 }, () => {});
  await locks.using("no-cooldown", { minHold: 25_000 }, (lock) => lock.setMinHold(0));

  assert.equal((await rival.inspect("cooldown")).holders[0].state, "cooldown");
  assert(await isFree(rival.lock("no-cooldown")));
});

test("a semaphore shares its permits, and can be resized", async () => {
  const two = await locks.semaphore("pool", 3, { permits: 2 }).acquire();
  const one = await rival.semaphore("pool", 3).acquire();
  assert(!(await isFree(rival.semaphore("pool", 3))));

  assert.equal(await locks.resize("pool", 4), 3);

  const warned = once(process, "warning");
  assert(await isFree(rival.semaphore("pool", 3)));
  assert.match((await warned)[0].message, /"pool" is in use with 4 permits, not 3/);
  await Promise.all([two.release(), one.release()]);
  assert.equal(await locks.resize("unused", 4), null);
});

test("readers share a lock, and a writer can downgrade to a reader", async () => {
  await locks.writeLock("rw").using(async (lock) => {
    assert(!(await isFree(rival.readLock("rw"))));
    await lock.downgrade();
    assert(await isFree(rival.readLock("rw")));
    assert(!(await isFree(rival.writeLock("rw"))));
  });
});

test("several locks are taken together, in any order, with a token each", async () => {
  const names = ["b", "__proto__", "a"];
  await locks.using([...names, "b"], async (lock) => {
    assert.deepEqual(Object.keys(lock.tokens).sort(), names.toSorted());
    assert.equal(lock.tokens.b, lock.token);
    assert.equal(await rival.tryAcquire(["c", "a"]), null);
  });
  await locks.lockAll(new Set(["r1", "r2"]), { shared: true }).using(async () => {
    assert(await isFree(rival.readLock("r2")));
    assert(!(await isFree(rival.writeLock("r2"))));
  });

  const crossing = (client, order) => client.using(order, yieldTurn);
  for (let round = 0; round < 10; round++) {
    await Promise.all([crossing(locks, ["x", "y"]), crossing(rival, ["y", "x"])]);
  }
});

test("an election names its leader, and a watch follows it until its signal", async () => {
  const controller = new AbortController();
  const leaders = rival.election("vote").watch({ signal: controller.signal });
  const next = async () => (await leaders.next()).value;
  assert.equal(await next(), null);

  await locks.election("vote", { label: "10.0.0.7:8080" }).lead(async (term) => {
    assert.equal((await until(next)).claim, term.claim);
    await until(async () => (await rival.election("vote").leader()).label === "10.0.0.7:8080");
  });

  await until(async () => (await next()) === null);
  const waiting = next();
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("inspect shows the holder's process, label and token", async () => {
  await locks.using("seen", async (lock) => {
    const holder = await until(async () =>
      (await rival.inspect("seen")).holders.find((holder) => holder.pid && holder.token),
    );

    assert.deepEqual([holder.pid, holder.label, holder.token], [process.pid, "ours", lock.token]);
    assert.equal(holder.program, "locks.test.mjs");
    assert(holder.leaseLeft > 0 && holder.leaseLeft <= 30_000);
  });
});

test("tokens above 2^53 are exact", async () => {
  const token = 2n ** 63n - 25n;
  const name = '"token":123';
  const agent = await fakeAgent((request, socket) => {
    if (request.do !== "inspect") return { version: 2, token: String(token), for_ms: 600_000 };
    const lock = `{"name":${JSON.stringify(name)},"holders":[{"token":${token}}],"waiters":[]}`;
    socket.write(`{"id":${request.id},"lock":${lock}}\n`);
  });
  const client = connect("memory:", { agent });

  assert.equal(await client.using(name, (lock) => lock.token), token);
  const info = await client.inspect(name);
  assert.deepEqual([info.name, info.holders[0].token], [name, token]);
});

test("an answer of more than 64 KB keeps its multi-byte characters", async () => {
  const client = connect("memory:", { label: "long answer" });
  const names = Array.from({ length: 600 }, (_, n) => `${1000 + n}${"锁".repeat(160)}`);

  await client.using(names, async (lock) => {
    assert.deepEqual(Object.keys(lock.tokens).sort(), names);
    assert.deepEqual(
      (await client.list()).map((info) => info.name),
      names,
    );
  });
});

test("10,000 tasks wait for their turn, and none overlap", async () => {
  const client = connect("memory:", { label: "crowd" });
  const counters = Array(10).fill(0);
  const add = async (n) => {
    const before = counters[n];
    await yieldTurn();
    counters[n] = before + 1;
  };

  await Promise.all(
    Array.from({ length: 10_000 }, (_, n) => client.using(`${n % 10}`, () => add(n % 10))),
  );

  assert.deepEqual(counters, Array(10).fill(1000));
});

test("names with quotes, backslashes, Chinese characters and emoji are kept as they are", async () => {
  for (const name of ['a"b', "a'b", "a\\nb", '","do":"list', "订单:七", "🔒", "\\ud800"]) {
    await locks.using(name, async () => {
      assert.equal(await rival.tryAcquire(name), null);
      assert.equal((await rival.inspect(name)).name, name);
    });
  }
});

test("bad input is refused with its cause, and harms no other lock", async () => {
  const held = await locks.acquire("bystander");
  const secret = new (class Redis {
    password = "secret";
  })();
  const cases = [
    [() => locks.acquire("a\nb"), /control/],
    [() => locks.inspect("a\r\nb"), /control/],
    [() => locks.acquire(""), /empty|1 to 512/],
    [() => locks.acquire("x".repeat(513)), /512/],
    [() => locks.acquire("锁".repeat(400_000)), /1 MiB/],
    [() => locks.acquire("a\ud800"), /surrogate/],
    [() => locks.acquire("a", { label: "\udc00" }), /label.*surrogate/],
    [() => locks.acquire(7), /name.*string, got 7/],
    [() => locks.acquire([]), /at least one/],
    [() => locks.acquire(["a", undefined]), /name.*string, got undefined/],
    [() => locks.lockAll("ab"), /array/],
    [() => locks.acquire("a", { ttl: 30 }), /400/],
    [() => locks.acquire("a", { ttl: "30s" }), /ttl.*milliseconds, got '30s'/],
    [() => locks.acquire("a", { timeout: NaN }), /timeout.*NaN/],
    [() => locks.acquire("a", { timeout: -1 }), /timeout.*-1/],
    [() => locks.acquire("a", { retryCount: 3 }), /no option 'retryCount'/],
    [() => locks.acquire("a", { signal: new AbortController() }), /AbortSignal/],
    [() => locks.acquire("a", AbortSignal.abort()), /options must be an object/],
    [() => locks.using(["a"], 5000, assert.fail), /options must be an object.*5000/],
    [() => locks.using("a", assert.fail, { timeout: 1 }), /last argument/],
    [() => locks.using("a"), /callback, got undefined/],
    [() => locks.semaphore("a", 2.5), /capacity.*whole number/],
    [() => locks.semaphore("a", 0).acquire(), /permit/],
    [() => locks.semaphore("a", 2, { permits: 3 }).acquire(), /permit/],
    [() => connect(secret), /URL must be a string, got \[Redis\]$/],
    [() => connect(url, { ttl: 1 }), /no option 'ttl'/],
    [() => connect("rediz://127.0.0.1").acquire("a"), /rediz/],
  ];

  for (const [attempt, message] of cases) {
    await assert.rejects(
      async () => attempt(),
      (error) => {
        assert(error instanceof InvalidRequestError, `${attempt}: ${error}`);
        assert.match(error.message, message);
        return true;
      },
    );
  }
  await held.release();
});

test("a relative SQLite path is resolved when connect is called", async () => {
  const folder = join(newFolder(), "a b?#%");
  fs.mkdirSync(folder);

  await runAlone(async ({ connect }, folder) => {
    process.chdir(folder);
    const client = connect("sqlite:locks.db");
    process.chdir("..");
    await client.using("a", () => {});
  }, folder);

  assert(fs.existsSync(join(folder, "locks.db")));
});

test("a cooldown that was not stored causes a warning", async () => {
  const { url, server } = await startRedis();
  const warning = await runAlone(
    async ({ connect }, url, pid) => {
      process.on("warning", ({ message }) => console.log(message));
      const options = { ttl: 4000, minHold: 60_000 };
      await connect(url).using("job", options, () => process.kill(pid, "SIGSTOP"));
    },
    url,
    server.pid,
  );

  assert.match(warning, /the cooldown of job may not have been stored/);
});

test("without a URL, a lock fails", async () => {
  await assert.rejects(
    connect().using("a", () => assert.fail("it has run")),
    /LEASEHOLD_URL.*sqlite:.*memory:/,
  );
});
