// What a long wait tells the agent, and what a busy lock's error says. The conformance suite has
// the cycles.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connect } from "leasehold-lock";
import { fakeAgent } from "./support.mjs";

/** Returns a client whose agent grants all but the lock `busy`, and the first report of a wait. */
async function clientWithReport() {
  const { promise: report, resolve } = Promise.withResolvers();
  let waiter;

  const agent = await fakeAgent((request, socket) => {
    const { name, names } = request;
    if (request.do === "hello") return { version: 2 };
    if (name === "busy") return void (waiter = request.id);
    if (request.do !== "waiting") {
      const tokens =
        names && Object.fromEntries(names.map((each, index) => [each, `${index + 7}`]));
      return { token: "7", tokens, member: request.members?.[0], for_ms: 600_000 };
    }

    resolve(request);
    assert.equal(request.wait, waiter);
    socket.write(`${JSON.stringify({ id: waiter, token: "9", for_ms: 600_000 })}\n`);
    return { error: "config", code: "unknown_op" };
  });
  return { locks: connect("memory:", { agent }), report };
}

describe("a long wait", { concurrency: true }, () => {
  test("reports the holds of its blocks, innermost first, as likely", async () => {
    const { locks, report } = await clientWithReport();
    const reentrant = locks.lock("mutex", { reentrant: true });
    const wait = () => locks.pool("pool", ["red"]).using(() => locks.using("busy", () => {}));

    await locks.using(["a", "b"], () => reentrant.using(() => reentrant.using(wait)));

    const { holds, certain = false, standby } = await report;
    assert.deepEqual([certain, standby], [false, false]);
    assert.deepEqual(
      holds,
      ["pool:red", "mutex", "a"].map((name) => ({ name, token: "7" })),
    );
  });

  test("leaves out a block that has ended", async () => {
    const { locks, report } = await clientWithReport();

    const { wait } = await locks.using("a", () => ({ wait: locks.using("busy", () => {}) }));
    await wait;

    assert.deepEqual((await report).holds, []);
  });

  test("of an election is a standby", async () => {
    const { locks, report } = await clientWithReport();

    await locks.election("busy", { timeout: 600_000 }).lead(() => {});

    assert.equal((await report).standby, true);
  });
});

test("a busy lock's error names the holder, and the lock of a set", async () => {
  const busy = { busy: true, name: "b", why: "held by this process" };
  const agent = await fakeAgent((request) => (request.do === "hello" ? { version: 2 } : busy));
  const locks = connect("memory:", { agent });

  await assert.rejects(locks.acquire("b", { timeout: 0 }), {
    message: 'the lock "b" was busy until the timeout: held by this process',
  });
  await assert.rejects(locks.acquire(["a", "b"], { timeout: 0 }), {
    lock: "a, b",
    message: 'the lock "b" of the set "a, b" was busy until the timeout: held by this process',
  });
});
