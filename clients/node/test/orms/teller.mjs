// The Node.js teller. suites/languages/orms/tellers.py describes its commands.
//
// Each data layer is a module whose `open(url, database)` returns:
// - `example(locks)`, the code of the manual;
// - `transaction(work)` and `savepoint(handle, work)`, which pass a handle to `work`;
// - `fence(lock, handle)` and `withdraw(handle)`;
// - `outside`, a handle that is in no transaction;
// - `build(sql)`, if the library has queries that an `await` does not execute.

import { createInterface } from "node:readline";
import { connect, InvalidRequestError } from "leasehold-lock";

// Some libraries log their errors to the standard output, which is for the reports.
console.log = console.error;

const [file, url] = process.argv.slice(2);
const { open } = await import(`./${file}.mjs`);
const database = url.startsWith("postgres") ? "postgres" : "mysql";
const layer = await open(url, database);

let warnings = "";
process.on("warning", (warning) => (warnings += `${warning.message}\n`));

const client = connect();
const commands = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

for await (const line of commands) {
  try {
    await play(JSON.parse(line));
    report("done");
  } catch (error) {
    report(outcomeOf(error), String(error));
  }
}

function report(outcome, detail = "") {
  process.stdout.write(`${JSON.stringify({ outcome, detail, warnings })}\n`);
}

function outcomeOf(error) {
  if (error instanceof InvalidRequestError) return "invalid";
  if (error.name === "LostError") return error.reason === "stale" ? "stale" : "lost";
  return "failed";
}

async function play({ scenario, names, ttl, order }) {
  // The manual's code always asks for the same lock, and gets that of the scenario.
  const name = names.length === 1 ? names[0] : names;
  const underLock = (work) => client.using(name, { ttl: ttl * 1000 }, work);
  const locks = { using: (_name, work) => underLock(work) };
  const playWrapped = (wrap) =>
    layer.example({ using: (_name, work) => underLock((held) => work(wrapping(held, wrap))) });
  const playAroundFence = (wrap) => underLock((lock) => withdrawAroundFence(lock, wrap));

  switch (scenario) {
    case "example":
      return await layer.example(locks);
    case "pay":
      return await layer.pay(locks, order);
    case "idle":
      return await layer.example({
        using: (_name, work) => underLock((held) => work(idling(held))),
      });
    case "outside":
      return await underLock((lock) => layer.fence(lock, layer.outside));
    case "savepoints":
      return await underLock(withdrawInSavepoints);
    case "silent":
      return await playWrapped((execute) => async (sql) => {
        await execute(sql);
      });
    case "lazy":
      return await playWrapped((execute) => async (sql) => ({ execute: () => execute(sql) }));
    case "building":
      return await playWrapped(() => async (sql) => layer.build(sql));
    case "catching":
      return await playWrapped((execute) => (sql) => execute(sql).then(null, () => {}));
    case "nesting":
      return await playWrapped(nesting);
    case "rolling back":
      return await playAroundFence(rollingBack);
    case "without savepoints":
      return await playAroundFence(withoutSavepoints);
    case "rolling back without savepoints":
      return await playAroundFence((execute) => withoutSavepoints(rollingBack(execute)));
    case "nesting and restarting":
      return await playAroundFence((execute) =>
        rollingBack(nesting(execute), () => execute("ROLLBACK AND CHAIN")),
      );
    case "reading":
      return await underLock(fenceAfterRead);
    case "withdrawing":
      return await underLock((held) => fenceAfterWithdrawal(idling(held)));
    case "writing":
      return await underLock((held) => fenceAfterInsert((connection) => held.fence(connection)));
    case "writing with a function":
      return await underLock((held) =>
        fenceAfterInsert((connection) => held.fence(database, (sql) => connection.query(sql))),
      );
    case "interleaved":
      return await underLock(withdrawDuringFence);
    case "one at a time":
      return await playWrapped(oneAtATime);
    case "without variables":
      return await playAroundFence(withoutVariables);
    case "unawaited":
      return await underLock(withdrawWithoutAwait);
    case "concurrent":
      return await underLock(fenceConcurrently);
  }
  throw new Error(`unknown scenario ${scenario}`);
}

/** Returns a lock that fences through a wrapper around the layer's function. */
function wrapping(lock, wrap) {
  return { fence: (database, execute) => lock.fence(database, wrap(execute)) };
}

/** Rejects a call that could overtake another, as it would behind a hook that awaits a query. */
function oneAtATime(execute) {
  let isBusy = false;

  return async (sql) => {
    if (isBusy) throw new Error(`the previous statement has not finished: ${sql}`);

    isBusy = true;
    try {
      return await execute(sql);
    } finally {
      isBusy = false;
    }
  };
}

function nesting(execute) {
  return async (sql) => {
    await execute("SAVEPOINT wrapper");
    try {
      return await execute(sql);
    } catch (error) {
      await execute("ROLLBACK TO SAVEPOINT wrapper");
      throw error;
    } finally {
      await execute("RELEASE SAVEPOINT wrapper");
    }
  };
}

function rollingBack(execute, rollBack = () => execute("ROLLBACK")) {
  return async (sql) => {
    try {
      return await execute(sql);
    } catch (error) {
      await rollBack();
      throw error;
    }
  };
}

/** Acts like prepared statements on Oracle's MySQL. */
function withoutSavepoints(execute) {
  return async (sql) => {
    if (sql.includes("SAVEPOINT")) throw new Error("cannot prepare a savepoint");
    return await execute(sql);
  };
}

/** Acts like TiDB. */
function withoutVariables(execute) {
  return (sql) => execute(sql.replace("INTO @", "INTO INTO @"));
}

/** Withdraws before and after a fence through a driver, so that the balance shows a rollback. */
async function withdrawAroundFence(lock, wrap) {
  await layer.transaction(async (connection) => {
    const execute = wrap((sql) => connection.query(sql));

    await layer.withdraw(connection);
    await lock.fence(database, execute);
    await layer.withdraw(connection);
  });
}

/** Returns a lock that waits for the test after its fence. */
function idling(lock) {
  return {
    async fence(...args) {
      await lock.fence(...args);

      report("idle");
      await commands.next();
    },
  };
}

async function withdrawInSavepoints(lock) {
  const undo = new Error("roll back to the savepoint");

  await layer.transaction(async (transaction) => {
    await layer.savepoint(transaction, async (handle) => {
      await layer.fence(lock, handle);
      await layer.withdraw(handle);
    });

    try {
      await layer.savepoint(transaction, async (handle) => {
        await layer.fence(lock, handle);
        await layer.withdraw(handle);
        throw undo;
      });
    } catch (error) {
      if (error !== undo) throw error;
    }
  });
}

async function fenceConcurrently(lock) {
  await layer.transaction(async (handle) => {
    await Promise.all([layer.fence(lock, handle), layer.fence(lock, handle)]);
    await layer.withdraw(handle);
  });
}

async function fenceAfterWithdrawal(lock) {
  await layer.transaction(async (handle) => {
    await layer.withdraw(handle);
    await layer.fence(lock, handle);
  });
}

async function fenceAfterInsert(fence) {
  await layer.transaction(async (connection) => {
    await connection.query("INSERT INTO payment VALUES (1)");
    await fence(connection);
    await layer.withdraw(connection);
  });
}

/** Withdraws five times, so that some of these statements are sent while the fence runs. */
async function withdrawDuringFence(lock) {
  await layer.transaction(async (handle) => {
    const withdrawAll = async () => {
      for (let count = 0; count < 5; count++) await layer.withdraw(handle);
    };
    await Promise.all([layer.fence(lock, handle), withdrawAll()]);
  });
}

async function withdrawWithoutAwait(lock) {
  let fence;
  const transaction = layer.transaction(async (connection) => {
    // The fence may close the connection.
    connection.on("error", () => {});
    fence = lock.fence(database, (sql) => connection.query(sql));
    // This handler keeps the process alive, and does not count as waiting.
    Promise.prototype.then.call(fence, undefined, () => {});

    await connection.query("UPDATE account SET balance = 90");
  });

  await Promise.allSettled([transaction]);
  await fence;
}

/** Fixes a MySQL transaction's snapshot before its fence. */
async function fenceAfterRead(lock) {
  await layer.transaction(async (connection) => {
    await connection.query("SELECT balance FROM account");
    await layer.fence(lock, connection);
    await layer.withdraw(connection);
  });
}
