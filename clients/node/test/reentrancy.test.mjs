// Re-entrant locks. A call that wrongly waits for its caller fails at the timeout.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { connect } from "leasehold-lock";
import { lossOf } from "./support.mjs";

const locks = connect("memory:", { defaults: { reentrant: true, timeout: 30_000 } });
const rival = connect("memory:");
const token = (held) => held.token;

async function isFree(name) {
  const held = await rival.tryAcquire(name);
  await held?.release();
  return held !== null;
}

test("inner calls share the hold, also in parallel", async () => {
  await locks.using("shared", async (outer) => {
    const bothEntered = [Promise.withResolvers(), Promise.withResolvers()];
    const calls = bothEntered.map(({ resolve }) =>
      locks.using("shared", async () => {
        resolve();
        await Promise.all(bothEntered.map(({ promise }) => promise));
        return await locks.using("shared", token);
      }),
    );

    assert.deepEqual(await Promise.all(calls), [outer.token, outer.token]);
    assert(!(await isFree("shared")));
  });

  assert(await isFree("shared"));
});

test("calls outside each other's blocks exclude each other", async () => {
  let inside = 0;
  const work = async (held) => {
    assert.equal(++inside, 1);
    await locks.inspect("separate");
    inside--;
    return held.token;
  };

  const tokens = await Promise.all([1, 2, 3].map(() => locks.using("separate", work)));

  assert.equal(new Set(tokens).size, 3);
});

test("a function from a shared queue stays outside only if it is bound", async () => {
  const enters = async () => {
    await using held = await locks.tryAcquire("queued");
    return held !== null;
  };
  const queue = [enters, AsyncLocalStorage.bind(enters)];

  const entered = await locks.using("queued", () => Promise.all(queue.map((job) => job())));

  assert.deepEqual(entered, [true, false]);
});

test("both calls need the option and the same client", async () => {
  await locks.using("option", async () => {
    assert.equal(await locks.tryAcquire("option", { reentrant: false }), null);
    assert.equal(await rival.tryAcquire("option", { reentrant: true }), null);
  });
  await locks.using("option", { reentrant: false }, async () => {
    assert.equal(await locks.tryAcquire("option"), null);
  });
});

test("a hold from acquire is not shared", async () => {
  await using held = await locks.acquire("handle");

  assert.equal(await locks.tryAcquire(held.name), null);
});

test("an inner call keeps the lock after its block, but a later call waits", async () => {
  const [blockEnded, mayEnd] = [Promise.withResolvers(), Promise.withResolvers()];
  let inner, later;

  const outer = await locks.using("outlived", (held) => {
    inner = locks.using("outlived", () =>
      mayEnd.promise.then(() => locks.using("outlived", token)),
    );
    later = blockEnded.promise.then(() => locks.tryAcquire("outlived"));
    return held.token;
  });
  blockEnded.resolve();

  assert.equal(await later, null);
  assert(!(await isFree("outlived")));
  mayEnd.resolve();
  assert.equal(await inner, outer);
  assert(await isFree("outlived"));
});

test("an inner error or release ends only its own entry", async () => {
  await locks.using("inner", async (outer) => {
    await assert.rejects(
      locks.using("inner", () => assert.fail("own")),
      /own/,
    );
    await locks.using("inner", (inner) => inner.release());
    const handle = await locks.acquire("inner");
    await handle.release();
    await handle[Symbol.asyncDispose]();

    outer.check();
    assert(!(await isFree("inner")));
  });

  assert(await isFree("inner"));
});

test("the outermost handle frees the lock, and the next call takes a new hold", async () => {
  await locks.using("outermost", (outer) =>
    locks.using("outermost", async (inner) => {
      await outer.release();

      assert.throws(() => inner.check(), { reason: "released" });
      assert((await locks.using("outermost", token)) > outer.token);
    }),
  );
});

test("a lock is detached only by its outermost handle, without an open entry", async () => {
  const ticket = await locks.using("detached", async (outer) => {
    await locks.using("detached", async (inner) => {
      await assert.rejects(inner.detach(60_000), { name: "InvalidRequestError" });
      await assert.rejects(outer.detach(60_000), { name: "InvalidRequestError" });
      inner.check();
    });
    return await outer.detach(60_000);
  });

  assert.equal(await locks.resume(ticket, (held) => held.name), "detached");
});

test("a loss fails every entry, and no further call enters", async () => {
  const lost = { name: "LostError", reason: "revoked" };
  let hasChecked = false;

  const outer = locks.using("lost", { ttl: 4000 }, async () => {
    const inner = locks.using("lost", async (held) => {
      await rival.revoke("lost");
      await lossOf(held);
    });

    await assert.rejects(inner, lost);
    await assert.rejects(locks.using("lost", assert.fail), lost);
    hasChecked = true;
  });

  await assert.rejects(outer, lost);
  assert(hasChecked);
});

test("a held name is not entered as another kind of lock", async () => {
  const permits = (count) => locks.semaphore("kind", 3, { permits: count });

  for (const [outer, inner] of [
    [permits(1), permits(2)],
    [locks.readLock("kind"), locks.writeLock("kind")],
    [locks.lock("kind"), locks.lockAll(["kind", "too"])],
    [locks.lockAll(["kind", "too"]), locks.lock("kind")],
  ]) {
    await outer.using(async (held) => {
      await assert.rejects(inner.acquire(), { name: "InvalidRequestError", message: /"kind"/ });
      assert.equal(await outer.using(token), held.token);
    });
  }
});

test("a set is entered in any order, and a downgraded writer as a reader", async () => {
  await locks.using(["a", "b"], async (outer) => {
    assert.deepEqual(await locks.using(["b", "a"], (inner) => inner.tokens), outer.tokens);
  });

  await locks.writeLock("rw").using(async (outer) => {
    await outer.downgrade();

    assert.equal(await locks.readLock("rw").using(token), outer.token);
    await assert.rejects(locks.writeLock("rw").acquire(), { name: "InvalidRequestError" });
  });
});

test("a pool ignores the default, and rejects the option", async () => {
  const pool = locks.pool("pool", [1, 2]);

  await pool.using((first) => pool.using((second) => assert(first.member !== second.member)));

  await assert.rejects(pool.acquire({ reentrant: true }), { name: "InvalidRequestError" });
});

test("an inner call checks its options and its signal", async () => {
  await locks.using("checked", async () => {
    await assert.rejects(locks.acquire("checked", { tll: 1 }), { name: "InvalidRequestError" });
    await assert.rejects(locks.acquire("checked", { signal: AbortSignal.abort() }), {
      name: "AbortError",
    });
  });

  assert(await isFree("checked"));
});
