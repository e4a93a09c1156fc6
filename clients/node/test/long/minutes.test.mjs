// What takes a minute or more at the default settings. The tests mostly wait, so they run together.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "leasehold-lock";
import { isRunning, queued, runAlone, startRedis, trackedAgents, until } from "../support.mjs";

const { url } = await startRedis();

describe("minutes", { concurrency: true }, () => {
  test("a loop that only computes and checks keeps its lock for 90 s, after a wait", async (t) => {
    const rival = connect(url);
    const first = await rival.acquire("loop");
    const loop = runAlone(async ({ connect }, url) => {
      await connect(url).using("loop", (lock) => {
        let checks = 0;
        for (const end = Date.now() + 90_000; Date.now() < end; checks++) lock.check();
        console.log(checks, Date.now());
      });
    }, url);
    await queued(rival, "loop");
    await first.release();

    const [output, passedOn] = await Promise.all([loop, rival.using("loop", Date.now)]);

    const [checks, finished] = output.split(" ").map(Number);
    assert(passedOn >= finished);
    t.diagnostic(`${checks} checks`);
  });

  test("check keeps a lock after another task has blocked for longer than the TTL", () =>
    runAlone(async ({ connect }, url) => {
      const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 35_000);

      await connect(url).using("neighbour", async (lock) => {
        await new Promise((wake) => setTimeout(() => wake(block())));
        lock.check();
      });
    }, url));

  test("a loop stops before its lease expires on a frozen Redis", async (t) => {
    const store = await startRedis();

    const output = await runAlone(
      async ({ connect }, { url, port, pid }) => {
        const { execFileSync } = await import("node:child_process");
        const lock = await connect(url).acquire("a");
        const expiry = execFileSync("redis-cli", ["-p", port, "pexpiretime", "leasehold:a"]);
        process.kill(pid, "SIGSTOP");
        let passed;
        const loop = () => {
          for (let began; (began = Date.now()); passed = began) lock.check();
        };
        assert.throws(loop, { reason: "expired" });
        console.log(Number(expiry) - passed);
      },
      { url: store.url, port: store.port, pid: store.server.pid },
    );

    assert(Number(output) > 0, `a check passed ${-output} ms after the lease had expired`);
    t.diagnostic(`the last check passed ${output} ms before the lease expired`);
  });

  test("an idle agent is closed after a minute, and the next request starts another", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const began = performance.now();
    await locks.using("idle", () => {});
    const [first] = pids();

    await sleep(55_000);
    await until(() => !isRunning(first));

    assert(performance.now() - began > 60_000);
    await locks.using("idle", { timeout: 0 }, () => {});
    assert.equal(pids().length, 2);
  });

  for (const [what, store, begin] of [
    ["a hold", url, (locks) => locks.acquire("held")],
    ["a watch", url, (locks) => locks.election("watched").watch().next()],
    ["a wait", url, waitBehindRival],
    ["memory:", "memory:", (locks) => locks.list()],
  ]) {
    test(`an agent with ${what} stays`, async () => {
      const { program, pids } = trackedAgents();
      const locks = connect(store, { program });
      await begin(locks);

      await sleep(70_000);

      assert.deepEqual(pids().map(isRunning), [true]);
      await locks.close();
    });
  }
});

async function waitBehindRival(locks) {
  await connect(url).acquire("awaited");
  locks.acquire("awaited").catch(() => {}); // `close` cancels it
}
