// Faults of the agent, the store and the process. The tests mostly wait, so they run together.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { getEventListeners, once } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import { connect as dial, createServer } from "node:net";
import { join } from "node:path";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { connect, NoAgentError } from "leasehold-lock";
import {
  connected,
  fakeAgent,
  freeze,
  isRunning,
  lossOf,
  newFolder,
  PROGRAM,
  queued,
  run,
  runAlone,
  runModule,
  script,
  start,
  startRedis,
  trackedAgents,
  until,
} from "./support.mjs";

const { url, port } = await startRedis();
const rival = await connected(connect(url));

const failing = script("echo 'unknown command' >&2; exit 2");
const babbling = await fakeAgent((_, socket) => void socket.write("Welcome!\n"));

/** Returns a store that drops every connection until `isUp` is set, and then delays each reply. */
async function storeThatIsDown(delay = 0) {
  const store = { isUp: false, attempts: 0 };
  const gate = createServer((client) => {
    store.attempts++;
    if (!store.isUp) return client.destroy();
    const server = dial(port, "127.0.0.1");
    for (const end of [client, server]) end.unref().on("error", () => {});
    client.pipe(server).on("data", (reply) => setTimeout(() => client.write(reply), delay));
  });
  await once(gate.listen(0, "127.0.0.1").unref(), "listening");
  return Object.assign(store, { url: `redis://127.0.0.1:${gate.address().port}` });
}

describe("faults", { concurrency: true }, () => {
  test("an agent that is missing or does not start gives an error with the cause", async () => {
    const nowhere = join(newFolder(), "nowhere");
    const cases = [
      [{ program: nowhere }, /nowhere ENOENT; install the binary there/],
      [{ program: newFolder() }, /EACCES; .*chmod \+x/],
      [{ program: failing }, /exited with code 2: unknown command/],
      [{ agent: babbling }, /"Welcome!", which is not a message/],
      [{ agent: nowhere }, /no agent at .*nowhere/],
    ];

    for (const [options, message] of cases) {
      const locks = connect(url, options);
      await assert.rejects(locks.acquire("a"), { name: "NoAgentError", message });
      await assert.rejects(locks.tryAcquire("a"), NoAgentError);
      await assert.rejects(locks.list(), NoAgentError);
      await assert.rejects(locks.election("a").watch().next(), NoAgentError);
    }
  });

  test("a socket without permission gives an error with the remedy", async (t) => {
    // In a user namespace without a mapping, even root is subject to a file's mode.
    const unshare = (...command) => promisify(execFile)("unshare", ["--user", ...command]);
    if (!(await unshare("true").catch(() => false))) return t.skip("needs user namespaces");
    const agent = join(newFolder(), "socket");
    const server = createServer().listen(agent);
    t.after(() => server.close());
    await once(server, "listening");
    fs.chmodSync(agent, 0);
    const client = JSON.stringify(createRequire(import.meta.url).resolve("leasehold-lock"));
    const code = `require(${client}).connect("memory:", { agent: process.argv[1] }).list()`;

    const ended = unshare(process.execPath, "-e", code, agent);

    await assert.rejects(ended, { stderr: /NoAgentError: this user may not use .*--mode 660/ });
  });

  test("a killed agent loses its locks, while waits and watches move to a new one", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const [held, blocker] = [await locks.acquire("killed"), await rival.acquire("killed-wait")];
    const leaders = locks.election("killed-vote").watch();
    await leaders.next();
    const waiting = locks.using("killed-wait", { timeout: 300_000 }, () => "granted");
    await queued(rival, "killed-wait");

    process.kill(pids()[0], "SIGKILL");

    assert.equal((await lossOf(held)).reason, "agent");
    await assert.rejects(held.release(), { reason: "agent" });
    await rival.election("killed-vote").lead(async ({ claim }) => {
      for await (const leader of leaders) if (leader?.claim === claim) break;
    });
    await blocker.release();
    assert.equal(await waiting, "granted");
    assert.equal(pids().length, 2);
  });

  test("a frozen agent's holder is notified before another client gets the lock", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const held = await locks.acquire("frozen", { ttl: 5000 });

    await freeze(pids()[0]);

    await rival.using("frozen", () => assert.equal(held.left, 0));
    assert.equal((await lossOf(held)).reason, "expired");
    await assert.rejects(held.release(), { reason: "expired" });
    await until(() => !isRunning(pids()[0]));
  });

  test("a frozen agent is replaced, and keeps its locks until their deadline", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const held = await locks.acquire("kept", { ttl: 600_000 });

    await freeze(pids()[0]);

    const patient = locks.using("after-frozen", () => "granted");
    await assert.rejects(locks.tryAcquire("a"), { name: "NoAgentError", message: /not answered/ });
    assert.equal(await patient, "granted");
    held.check();
    await held.release();
    await until(() => !isRunning(pids()[0]));
  });

  test("a detach that times out releases its lock, and a resume keeps its ticket", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const ticket = await (await rival.acquire("unresumed")).detach(600_000);
    const held = await locks.acquire("undetached", { ttl: 600_000 });
    const other = await locks.acquire("keeps the agent", { ttl: 600_000 });
    await freeze(pids()[0]);

    const calls = [held.detach(600_000), locks.resume(ticket)];
    await Promise.all(calls.map((call) => assert.rejects(call, NoAgentError)));
    process.kill(pids()[0], "SIGCONT");

    await rival.using("undetached", { timeout: 60_000 }, () => {});
    await other.release();
    await rival.resume(ticket, (lock) => lock.refresh());
  });

  test("a wait outlasts the restart of a shared agent", async () => {
    const agent = join(newFolder(), "agent");
    const serve = () => start(PROGRAM, ["agent", "--socket", agent], { stdio: "ignore" });
    const locks = connect(url, { agent });
    const first = serve();
    await until(() => locks.list().catch(() => false));
    first.kill("SIGKILL");
    await once(first, "exit");

    const waiting = locks.using("shared", () => "granted");
    await assert.rejects(locks.tryAcquire("shared", { timeout: 300 }), NoAgentError);
    serve().unref();

    assert.equal(await waiting, "granted");
  });

  test("the first lock waits for a store that is down", async () => {
    const store = await storeThatIsDown();
    const locks = connect(store.url);

    const waiting = locks.using("down", { timeout: 300_000 }, () => "granted");
    await assert.rejects(locks.tryAcquire("down"), { name: "UnavailableError" });
    await until(() => store.attempts > 0);
    store.isUp = true;

    assert.equal(await waiting, "granted");
  });

  test("without a timeout, a store that never answers gives an error", async () => {
    const locks = connect((await storeThatIsDown()).url);

    await assert.rejects(locks.acquire("never"), { name: "UnavailableError" });
  });

  test("a candidate keeps waiting for a store that never answers, with a warning", async () => {
    const store = await storeThatIsDown();
    const warnings = [];
    process.on("warning", ({ message }) => warnings.push(message));

    const term = connect(store.url)
      .election("late")
      .lead(() => "led");
    await until(() => warnings.some((text) => text.includes('election "late" keeps waiting')));
    store.isUp = true;

    assert.equal(await term, "led");
  });

  test("a cancelled wait does not count as an answer of the store", async () => {
    const locks = connect((await storeThatIsDown()).url);
    const cancelled = locks.acquire("never", { signal: AbortSignal.timeout(1) });
    await assert.rejects(cancelled, { name: "TimeoutError" });
    await assert.rejects(locks.list(), { name: "UnavailableError" });

    const next = locks.acquire("never", { signal: AbortSignal.timeout(120_000) });

    await assert.rejects(next, { name: "UnavailableError" });
  });

  test("a timeout shorter than a round trip is no outage", async () => {
    const store = await storeThatIsDown(30);
    const locks = connect(store.url);
    await assert.rejects(locks.acquire("short", { timeout: 5 }), { name: "UnavailableError" });
    store.isUp = true;
    await locks.acquire("short", { timeout: 300_000 });

    await assert.rejects(locks.acquire("short", { timeout: 5 }), { name: "BusyError" });
    assert.equal(await locks.using("short-free", { timeout: 5 }, () => "granted"), "granted");
  });

  test("a short timeout also holds in an overloaded client", async () => {
    const overloaded = { error: "unavailable", message: "overloaded", overloaded: true };
    const agent = await fakeAgent((request) => {
      if (request.do === "hello") return { version: 2 };
      return request.wait_ms > 0 ? overloaded : { token: "1", for_ms: 600_000 };
    });

    const acquiring = connect(url, { agent }).acquire("a", { timeout: 500 });

    await assert.rejects(acquiring, { name: "UnavailableError", message: /overloaded/ });
  });

  test("a grant that is cancelled before it is read starts no cooldown", () =>
    runAlone(async ({ connect }, url) => {
      const { execFileSync } = await import("node:child_process");
      const locks = connect(url);
      const controller = new AbortController();
      const waiting = locks.acquire("unread", { minHold: 3_600_000, signal: controller.signal });
      await new Promise((wake) => process.nextTick(wake));
      const inspect = ["inspect", "--url", url, "--json", "unread"];
      while (!/"live"/.test(execFileSync(process.env.LEASEHOLD_PROGRAM, inspect)));

      controller.abort();

      await assert.rejects(waiting, { name: "AbortError" });
      await locks.using("unread", { timeout: 60_000 }, () => {});
    }, url));

  test("a finished wait leaves no listener on its signal", async () => {
    const signal = AbortSignal.any([new AbortController().signal]);

    await Promise.all([1, 2].map(() => rival.using("listener", { signal }, () => {})));

    assert.deepEqual(getEventListeners(signal, "abort"), []);
  });

  test("a delayed check never shortens a deadline", async () => {
    const answers = { hello: { version: 2 }, acquire: { token: "1", for_ms: 600_000 } };
    const agent = await fakeAgent((request) => answers[request.do] ?? { for_ms: 1 });
    const held = await connect(url, { agent }).acquire("a");

    await held.refresh(300_000);
  });

  test("a lock that was reported as lost is freed without a release", () =>
    runAlone(async ({ connect }, url) => {
      const locks = connect(url);
      const held = await locks.acquire("given-up", { ttl: 5000 });

      // Each answer of the agent is out of date when it is read.
      const awake = performance.now.bind(performance);
      let jumps = 0;
      performance.now = () => awake() + 10_000 * ++jumps;
      assert.throws(() => held.check(), { reason: "expired" });
      performance.now = () => awake() + 10_000 * jumps;

      await locks.using("given-up", { timeout: 60_000 }, () => {});
    }, url));

  test("a release returns while the store is frozen", async () => {
    const store = await startRedis();

    const result = await connect(store.url).using("a", { ttl: 600_000 }, async () => {
      await freeze(store.server.pid);
      return "done";
    });

    assert.equal(result, "done");
  });

  test("an agent of protocol 1 is rejected, and one of protocol 2 is accepted", async () => {
    const acquireFrom = async (version) => {
      const agent = await fakeAgent(() => ({ version, token: "1", for_ms: 600_000 }));
      return await connect(url, { agent }).acquire("a");
    };

    const rejection = { name: "UnsupportedError", message: /upgrade the agent/ };
    await assert.rejects(acquireFrom(1), rejection);
    assert.equal((await acquireFrom(2)).token, 1n);
  });

  test("after a pause past the deadline, the agent's confirmation restores the lock", () =>
    runAlone(async ({ connect }, url) => {
      const held = await connect(url).acquire("paused", { ttl: 600_000 });

      // The clock jumps and then stands still, so the agent has time to answer on any machine.
      const [awake, wall] = [performance.now() + 700_000, Date.now() + 700_000];
      performance.now = () => awake;
      Date.now = () => wall;

      await new Promise((wake) => setTimeout(wake, 1500));

      assert.equal(held.signal.aborted, false);
      held.check();
    }, url));

  test("a suspend counts against the deadline, and a jump of the wall clock does not", async () => {
    const grant = { version: 2, token: "1", for_ms: 600_000 };
    const agent = await fakeAgent((request) => (request.do === "check" ? null : grant));

    await runAlone(async ({ connect }, agent) => {
      const { default: os } = await import("node:os");
      const held = await connect("memory:", { agent }).acquire("suspend");
      const [{ now }, { uptime }] = [Date, os];

      Date.now = () => now() + 3_600_000;
      held.check();
      Date.now = () => now() + 7_200_000;
      os.uptime = () => uptime() + 3600;

      assert.throws(() => held.check(), { reason: "expired" });
    }, agent);
  });

  test("a task does not start with a grant that expired while another task blocked", () =>
    runAlone(async ({ connect }, url) => {
      const locks = connect(url);
      let hasBlocked = false;
      const work = (held) => {
        held.check();
        if (!hasBlocked) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5500);
        hasBlocked = true;
      };
      const stale = ["s1", "s2"].map((name) => locks.using(name, { ttl: 5000 }, work));

      await Promise.all(stale);
    }, url));

  for (const kind of ["threads", "cluster"]) {
    test(`workers (${kind}) exclude each other, and a terminated one frees its lock`, async () => {
      const args = ["test/fixtures/workers.mjs", kind, url, join(newFolder(), "counter")];

      assert.equal(await run(process.execPath, args, { timeout: 120_000 }), "60");
    });
  }

  test("a process exits by itself with an idle client, also with a lock that it forgot", async () => {
    const { program, pids } = trackedAgents();

    await runAlone(
      async ({ connect }, url, program) => {
        const locks = connect(url, { program });
        await locks.using("idle", () => {});
        await locks.acquire("idle", { ttl: 3_600_000 });
        await locks.acquire("idle", { signal: AbortSignal.timeout(50) }).catch(() => {});
        for await (const leader of locks.election("idle").watch()) if (leader) break;
      },
      url,
      program,
    );

    await rival.using("idle", { timeout: 60_000 }, () => {});
    await until(() => !isRunning(pids()[0]));
  });

  test("a process stays alive while it waits for a lock, or for the loss of one", async () => {
    const blocker = await rival.acquire("alive");
    const marker = join(newFolder(), "working");
    const child = runAlone(
      async ({ connect }, url, marker) => {
        const { writeFileSync } = await import("node:fs");
        const work = ({ signal }) => {
          writeFileSync(marker, "");
          return new Promise((wake) => signal.addEventListener("abort", wake));
        };
        await connect(url)
          .using("alive", work)
          .catch((error) => console.log(error.reason));
      },
      url,
      marker,
    );
    await queued(rival, "alive");
    await blocker.release();
    await until(() => fs.existsSync(marker));

    await rival.revoke("alive");

    assert.equal(await child, "revoked");
  });

  test("Ctrl-C does not reach the agent, so a handler can finish its work", async () => {
    const source = `
      import { once } from "node:events";
      import { connect } from "leasehold-lock";
      await connect("${url}").using("interrupted", async (lock) => {
        process.nextTick(() => process.kill(0, "SIGINT"));
        await once(process, "SIGINT");
        await lock.refresh();
      });`;

    await runModule(source, { detached: true }); // in a process group of its own
  });

  test("close cancels waits, and the agent exits after the last release", async () => {
    const { program, pids } = trackedAgents();
    const locks = connect(url, { program });
    const held = await locks.acquire("closing");
    const waits = [locks.acquire("closing"), locks.election("closing").watch().next()];
    const outcomes = Promise.allSettled(waits);

    await locks.close();

    for (const { reason } of await outcomes) assert.match(reason.message, /was closed/);
    await assert.rejects(locks.list(), /was closed/);
    assert.equal(await rival.tryAcquire("closing"), null);
    await held.release();
    await until(() => !isRunning(pids()[0]));
  });

  test("clients with equal settings share one agent", async () => {
    const { program, pids } = trackedAgents();
    const clients = Array.from({ length: 20 }, () => connect(url, { program }));
    assert.equal(fs.statSync(`${program}.pids`).size, 0);

    for (const locks of clients) {
      await locks.using("equal", () => {});
      await locks.close();
    }

    assert.equal(pids().length, 1);
  });
});
