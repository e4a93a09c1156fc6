// Fenced values, and which holds can fence. The sale and `orms` try the SQL databases.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setImmediate as yieldTurn } from "node:timers/promises";
import { createClient } from "@redis/client";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import { connected, startRedis } from "./support.mjs";

const { url } = await startRedis();
const locks = await connected(connect(url));
const clients = { ioredis: new Redis(url), redis: await createClient({ url }).connect() };

// The server may be stopped first.
for (const client of Object.values(clients)) client.on("error", () => {});
after(() => {
  clients.ioredis.disconnect();
  clients.redis.destroy();
});

for (const [name, client] of Object.entries(clients)) {
  test(`with ${name}, a read shuts out older holders`, async () => {
    const older = await locks.using(name, (lock) => lock.fenceValue(client, name));
    const newer = await locks.using(name, (lock) => lock.fenceValue(client, name));
    assert.equal(await older.get(), null);
    await older.set(1);

    assert.equal(await newer.get(), "1");

    await assert.rejects(older.set(0), { name: "LostError", reason: "stale", lock: name });
    await assert.rejects(older.get(), { reason: "stale" });
    await assert.rejects(newer.set(undefined), { name: "InvalidRequestError" });
    assert.equal(await client.get(name), "1");
  });
}

test("only a holder of all permits can fence, also after a resume", async () => {
  const downgraded = await locks.writeLock("downgraded").acquire();
  await downgraded.downgrade();

  for (const [lock, canFence] of [
    [await locks.writeLock("writer").acquire(), true],
    [await locks.semaphore("all", 3, { permits: 3 }).acquire(), true],
    [await locks.semaphore("some", 3, { permits: 2 }).acquire(), false],
    [await locks.readLock("reader").acquire(), false],
    [downgraded, false],
  ]) {
    const resumed = await locks.resume(await lock.detach(600_000));

    for (const each of [lock, resumed]) {
      const read = () => each.fenceValue(clients.ioredis, each.name).get();
      if (canFence) assert.equal(await read(), null);
      else assert.throws(read, /cannot fence/);
    }
    await resumed.release();
  }
});

test("a value uses the token of the lock that is named", async () => {
  await locks.using(["a", "b"], async (lock) => {
    assert.throws(() => lock.fenceValue(clients.ioredis, "value"), /name the lock/);

    await lock.fenceValue(clients.ioredis, "value", "b").set(1);

    const [token] = (await clients.ioredis.get("value:fence")).split(" ");
    assert.equal(BigInt(token), lock.tokens.b);
  });
});

test("the general form rejects what cannot execute its statements", async () => {
  await locks.using("general", async (lock) => {
    const rejects = (fence, message) =>
      assert.rejects(fence, { name: "InvalidRequestError", message });

    await rejects(lock.fence("oracle", Promise.resolve), /"postgres" or "mysql"/);
    await rejects(lock.fence("postgres"), /a function/);

    // With a lazy query builder, such a function would execute nothing.
    const forgetsToReturn = () => {};
    await rejects(lock.fence("postgres", forgetsToReturn), /promise/);
    await rejects(lock.fence("mysql", forgetsToReturn), /promise/);
  });
});

/** The shapes of `sql.raw` in Kysely and Drizzle. `orms` tries the libraries themselves. */
const QUERIES = [{ isRawBuilder: true }, { queryChunks: [] }];

test("the general form rejects a lazy function each time", async () => {
  await locks.using("builder", async (lock) => {
    for (const database of ["postgres", "mysql"]) {
      for (const query of QUERIES) {
        const lazy = async () => query;

        await assert.rejects(lock.fence(database, lazy), /execute each statement/);
        await assert.rejects(lock.fence(database, lazy), { name: "InvalidRequestError" });
      }
    }
  });
});

test("a test double that resolves with a result is accepted", async () => {
  await locks.using("double", async (lock) => {
    for (const result of [[], 1, { rows: [] }, { rowCount: 1 }, { affectedRows: 1 }]) {
      await assert.doesNotReject(lock.fence("postgres", async () => result));
    }
  });
});

/** Returns a function without a result that records its statements, and reports one error. */
function reporting(statements, result) {
  return async (sql) => {
    statements.push(sql);
    await yieldTurn();
    if (sql.includes("expects_this_error")) throw new Error("no such savepoint");
    return result;
  };
}

test("the general form rejects a function that shows neither a write nor an error", async () => {
  await locks.using("lazy", async (lock) => {
    for (const database of ["postgres", "mysql"]) {
      for (const result of [undefined, ...QUERIES]) {
        const fence = lock.fence(database, () => yieldTurn(result));

        await assert.rejects(fence, { name: "InvalidRequestError", message: /resolve with \[\]/ });
      }
    }
    await assert.rejects(
      lock.fence("mysql", () => yieldTurn(0)),
      /shows a write/,
    );
  });
});

test("a function without a result has to report an error only once", async () => {
  const statements = [];

  await locks.using("proven", async (lock) => {
    for (const result of [undefined, ...QUERIES]) {
      await lock.fence("mysql", reporting(statements, result));
    }
  });

  assert.equal(statements.filter((sql) => sql.includes("expects_this_error")).length, 1);
});

test("the general form accepts each way to await it", async () => {
  const execute = async () => [];

  await locks.using("awaited", async (lock) => {
    await lock.fence("postgres", execute);
    await Promise.all([lock.fence("mysql", execute)]);
    await (async () => lock.fence("postgres", execute))();

    const fence = lock.fence("postgres", execute);
    await Promise.resolve();
    await assert.doesNotReject(fence);
  });
});

test("the general form aborts the transaction if it is not awaited", async () => {
  for (const [database, abort] of [
    ["postgres", /was_not_awaited/],
    ["mysql", /^KILL/],
  ]) {
    const statements = [];

    await locks.using("unawaited", async (lock) => {
      const fence = lock.fence(database, reporting(statements, []));
      // This handler keeps the process alive, and does not count as waiting.
      await new Promise((resolve) => Promise.prototype.then.call(fence, resolve, resolve));

      await assert.rejects(fence, { name: "InvalidRequestError", message: /was not awaited/ });
    });

    assert.match(statements.at(-1), abort);
  }
});

test("the general form passes on other errors, even with a cycle of causes", async () => {
  const failure = new Error("the connection is closed");
  failure.cause = failure;

  await locks.using("failing", async (lock) => {
    for (const database of ["postgres", "mysql"]) {
      const fence = lock.fence(database, () => Promise.reject(failure));

      await assert.rejects(fence, (error) => error === failure);
    }
  });
});
