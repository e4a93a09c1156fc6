// What takes too long for every change: `npm run test:long`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as yieldTurn, setTimeout as sleep } from "node:timers/promises";
import { connect, LostError, NoAgentError } from "leasehold-lock";
import {
  installPacked,
  PROGRAM,
  run,
  runConformance,
  runModule,
  startRedis,
  trackedAgents,
} from "../support.mjs";

test("the client passes every variant of the conformance suite", async () => {
  assert.match(await runConformance(["--full"]), /^\d{3,} passed, 0 failed/);
});

test("the real binary runs from its installed package", async () => {
  const cwd = await installPacked(PROGRAM);
  const source = `import { connect } from "leasehold-lock";
    console.log(await connect("memory:").using("a", (lock) => typeof lock.token));`;

  assert.equal(await runModule(source, { cwd, env: { PATH: cwd } }), "bigint");
});

test("the benchmark's worker reports the holds of each caller", async () => {
  const { url } = await startRedis();

  for (const contender of ["leasehold", "redlock"]) {
    const script = `echo ${contender} ${url} 3000 a b | "$0" bench/worker.mjs`;
    const output = await run("sh", ["-c", script, process.execPath]);

    const fieldCounts = JSON.parse(output.split("\n")[1]).map((holds) => holds[0].length);
    assert.deepEqual(fieldCounts, [3, 3]);
  }
});

test("holders never overlap while waits are cancelled and agents are killed", async () => {
  const { url } = await startRedis();
  const agents = Array.from({ length: 3 }, trackedAgents);
  const end = performance.now() + 30_000;
  const turns = agents.map(() => 0);
  let last = { left: 0, token: 0n };

  async function task(n) {
    const lock = connect(url, { program: agents[n % 3].program }).lock("soak", { ttl: 2000 });
    while (performance.now() < end) {
      const signal = n % 2 ? AbortSignal.timeout(n) : undefined;
      const turn = lock.using({ signal }, async (held) => {
        assert.equal(last.left, 0);
        assert(held.token > last.token);
        last = held;
        turns[n % 3]++;
        await yieldTurn();
      });
      await turn.catch((error) => {
        const isExpected = error instanceof LostError || error instanceof NoAgentError;
        if (!isExpected && error !== signal?.reason) throw error;
      });
    }
  }

  async function kill() {
    const killed = new Set([undefined]);
    for (let n = 0; performance.now() < end - 5000; n++) {
      await sleep(3000);
      const pid = agents[n % 3].pids().at(-1);
      if (!killed.has(pid)) process.kill(pid, "SIGKILL");
      killed.add(pid);
    }
  }

  await Promise.all([kill(), ...Array.from({ length: 24 }, (_, n) => task(n))]);

  assert(
    turns.every((count) => count > 0),
    `turns: ${turns}`,
  );
});
