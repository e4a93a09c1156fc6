// `check()` and `left` while the event loop is blocked. The tests mostly wait, so they run together.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connect } from "leasehold-lock";
import { fakeAgent, runModule, startRedis, trackedAgents, until } from "./support.mjs";

const { url } = await startRedis();
const rival = connect(url);

/** Runs `main(leasehold, ...args)` in a new process, where it can also use `assert` and the functions below. */
const runOn = (platform, main, ...args) =>
  runModule(
    `import assert from "node:assert/strict"; import * as leasehold from "leasehold-lock";
    Object.defineProperty(process, "platform", { value: "${platform}" });
    ${block} ${skip}
    await (${main})(leasehold, ...${JSON.stringify(args)});`,
    { timeout: 120_000 },
  );

function block(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** Advances the clock and stops it. The client's waits get longer, to suit any machine. */
function skip(ms) {
  const time = performance.now() + ms;
  performance.now = () => time;
  const { wait } = Atomics;
  Atomics.wait = (array, index, value) => wait(array, index, value, 20);
}

/** Returns an agent that grants leases of ten minutes, and answers `check` with `renewal`. */
async function agentThatRenews(renewal) {
  const seen = { checks: 0 };
  const agent = await fakeAgent((request) => {
    if (request.do !== "check") return { version: 2, token: "1", for_ms: 600_000 };
    seen.checks++;
    return renewal;
  });
  return { agent, seen };
}

describe("a blocked event loop", { concurrency: true }, () => {
  // The client reads a socket itself on Linux and macOS, and through a thread on Windows.
  for (const platform of ["linux", "darwin", "win32"]) {
    test(`${platform}: check and left learn of renewals, in a loop and after a long pause`, () =>
      runOn(
        platform,
        async ({ connect }, url) => {
          const locks = connect(url);
          const other = await locks.acquire(`other-${process.platform}`, { ttl: 600_000 });

          await locks.using(`loop-${process.platform}`, { ttl: 600_000 }, (lock) => {
            for (let step = 0; step < 3; step++) {
              skip(250_000);
              lock.check();
              assert(lock.left > 450_000);
            }
            assert(other.left > 450_000);
          });
        },
        url,
      ));
  }

  for (const platform of ["linux", "win32"]) {
    test(`${platform}: a loop notices a revocation long before the next refresh`, () =>
      runOn(
        platform,
        async ({ connect }, url) => {
          const locks = connect(url);
          const name = `revoked-${process.platform}`;
          const lock = await locks.acquire(name, { ttl: 30_000 });
          const { signal } = lock;

          void locks.revoke(name);
          while (!lock.aborted) block(5);

          assert.equal(lock.error.reason, "revoked");
          assert.equal(signal.reason, lock.error);
        },
        url,
      ));

    test(`${platform}: a silent agent blocks once, and its locks end at their deadline`, async () => {
      const { agent } = await agentThatRenews(null);

      await runOn(
        platform,
        async ({ connect }, agent) => {
          const locks = connect("memory:", { agent });
          const all = await Promise.all(Array.from({ length: 200 }, () => locks.acquire("a")));
          const awake = performance.now.bind(performance);
          const granted = awake();

          performance.now = () => awake() + 300_000;
          for (const lock of all) lock.check();
          assert(awake() - granted < 20_000, "200 ms for each lock would be 40 s");
          performance.now = () => awake() + 600_000;

          for (const lock of all) assert.throws(() => lock.check(), { reason: "expired" });
        },
        agent,
      );
    });
  }

  test("a million checks send no request", async () => {
    const { agent, seen } = await agentThatRenews({ for_ms: 600_000 });

    await runOn(
      "linux",
      async ({ connect }, agent) => {
        const lock = await connect("memory:", { agent }).acquire("a");
        for (let n = 0; n < 1e6; n++) lock.check();
      },
      agent,
    );

    assert.equal(seen.checks, 0);
  });

  test("check asks for the current deadline before it says that too little is left", async () => {
    const { agent } = await agentThatRenews({ for_ms: 900_000 });

    await runOn(
      "linux",
      async ({ connect }, agent) => {
        const lock = await connect("memory:", { agent }).acquire("a");
        skip(0);

        lock.check(800_000);
      },
      agent,
    );
  });

  test("check gets through behind more requests than a socket holds", () =>
    runOn("linux", async ({ connect }) => {
      const locks = connect("memory:");
      const lock = await locks.acquire("a", { ttl: 600_000 });
      const others = Array.from({ length: 1000 }, () => locks.inspect("x".repeat(500)));

      void locks.revoke("a");
      while (lock.left > 0) block(5);

      assert.equal(lock.error.reason, "revoked");
      await Promise.all(others);
    }));

  test("a loop stops when the agent is killed", async () => {
    const { program, pids } = trackedAgents();
    const loop = runOn(
      "linux",
      async ({ connect }, url, program) => {
        const lock = await connect(url, { program }).acquire("killed", { ttl: 600_000 });
        while (lock.left > 0) block(5);
        console.log(lock.error.reason);
      },
      url,
      program,
    );
    await until(async () => (await rival.inspect("killed")).holders[0]?.pid);

    process.kill(pids()[0], "SIGKILL");

    assert.equal(await loop, "agent");
  });
});
