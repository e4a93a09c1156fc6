// What process managers, hot reloads and the unit tests of users do to a client.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { describe, test } from "node:test";
import { connect } from "leasehold-lock";
import { PACKAGE, runAlone, runModule, start, startRedis, trackedAgents } from "./support.mjs";

const { url } = await startRedis();

function newCopy() {
  const require = createRequire(import.meta.url);
  for (const file of Object.keys(require.cache)) {
    if (file.startsWith(join(PACKAGE, "dist"))) delete require.cache[file];
  }
  return require("leasehold-lock");
}

describe("hosting", { concurrency: true }, () => {
  test("the lock is free at once after a kill of the holder's process tree", async () => {
    const source = `import { connect } from "leasehold-lock";
      await connect("${url}").acquire("tree", { ttl: 3_600_000 });
      process.stdin.resume();
      console.log("held");`;
    const env = { ...process.env, pm_id: "0" };
    const args = ["--input-type=module", "--eval", source];
    const holder = start(process.execPath, args, { cwd: PACKAGE, env });
    await once(holder.stdout, "data");
    const tasks = fs.readdirSync(`/proc/${holder.pid}/task`);
    const childrenOf = (task) => fs.readFileSync(`/proc/${holder.pid}/task/${task}/children`);
    const children = tasks.map(childrenOf).join(" ").match(/\d+/g) ?? [];

    spawnSync("sh", ["-c", `kill -9 ${children.join(" ")} ${holder.pid}`]);

    await connect(url).using("tree", { timeout: 60_000 }, () => {});
  });

  test("copies of the module share one agent, and each throws its own errors", async () => {
    const { program, pids } = trackedAgents();
    const held = await connect(url, { program }).acquire("copies");

    for (const copy of [newCopy(), newCopy()]) {
      assert.notEqual(copy.connect, connect);
      const locks = copy.connect(url, { program });
      await assert.rejects(locks.acquire("copies", { timeout: 0 }), copy.BusyError);
      await locks.close();
    }

    await held.release();
    assert.equal(pids().length, 1);
  });

  test("only copies of the same version share an agent", async () => {
    const { version } = JSON.parse(fs.readFileSync(join(PACKAGE, "package.json"), "utf8"));
    const { default: childProcess } = await import("node:child_process");

    connect(url);

    assert(Symbol.for(`leasehold-lock@${version}`) in childProcess);
  });

  test("clients of memory: exclude each other, whatever their options, also after close", () =>
    runAlone(async ({ connect }) => {
      const first = connect("memory:", { label: "first" });
      const held = await first.acquire("a");
      await first.close();
      const second = connect(" MEMORY:\n", { label: "second", fallback: "none" });

      assert.equal(await second.tryAcquire("a"), null);
      assert.equal(await connect("memory:").tryAcquire("a"), null);

      assert.equal((await second.inspect("a")).holders[0].label, "first");
      await held.release();
      await second.acquire("a");
      assert.equal((await second.inspect("a")).holders[0].label, "second");
    }));

  for (const when of ["before", "after"]) {
    test(`locks work under fake timers that are installed ${when} the import`, async () => {
      const steps = [
        `mock.timers.enable();
        mock.method(process, "nextTick", () => {});
        mock.method(globalThis, "queueMicrotask", () => {});`,
        `const { connect } = createRequire(process.cwd() + "/")("leasehold-lock");`,
      ];
      const source = `
        import assert from "node:assert/strict"; import { createRequire } from "node:module";
        import { mock } from "node:test";
        ${(when === "before" ? steps : steps.toReversed()).join("\n")}
        await (${useFakeTimers})(connect, mock);
        mock.reset();`;

      await runModule(source, { timeout: 120_000 });
    });
  }
});

async function useFakeTimers(connect, mock) {
  const locks = connect("memory:");
  await locks.using("a", async (lock) => {
    mock.timers.tick(600_000);
    lock.check();
    assert.equal(await locks.tryAcquire("a", { timeout: 50 }), null);
  });
  const untilLost = ({ signal }) => new Promise((wake) => (signal.onabort = wake));
  await assert.rejects(locks.using("b", { maxHold: 1000 }, untilLost), { reason: "max_hold" });
  const nowhere = connect("redis://127.0.0.1:1", { agent: "/no/such/agent" });
  await assert.rejects(nowhere.tryAcquire("a"), { name: "NoAgentError" });
}
