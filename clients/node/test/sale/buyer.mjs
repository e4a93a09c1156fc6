// The Node.js buyer of the sale. suites/languages/sale/buyers.py describes its commands.

import { createInterface } from "node:readline";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import mysql from "mysql2/promise";
import pg from "pg";
import { guideForRedis } from "./guide.mjs";

const locks = connect();
const redis = new Redis(process.env.REDIS_URL);
const pool = new pg.Pool({ connectionString: process.env.POSTGRES_URL });
const databases = {
  postgres: await pool.connect(),
  mariadb: await mysql.createConnection(process.env.MARIADB_URL),
};
const commands = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

for await (const line of commands) {
  try {
    console.log(await execute(...line.split(" ")));
  } catch (error) {
    if (error.reason !== "stale") throw error;
    console.log("stale");
  }
}

async function pause(report) {
  console.log(report);
  await commands.next();
}

async function execute(verb, store, purchase, ...names) {
  if (verb === "guide") {
    await guideForRedis(locks, redis);
    return "done";
  }

  const lock = await locks.acquire(names, { ttl: 4000 });
  await pause(`locked ${lock.token}`);

  const fenced = verb === "fenced" ? lock : undefined;
  try {
    return await (store === "redis"
      ? buyInRedis(purchase, fenced)
      : buyInSql(store, purchase, fenced));
  } finally {
    await lock.release().catch(() => {}); // whatever it finds, the outcome stands
  }
}

async function buyInSql(store, purchase, lock) {
  const database = databases[store];
  const parameter = store === "postgres" ? "$1" : "?";

  await database.query("BEGIN");
  try {
    await lock?.fence(database);
    const result = await database.query("SELECT pieces FROM stock");
    const [{ pieces }] = result.rows ?? result[0];
    await pause("read");
    if (pieces === 0) return "sold-out";

    await database.query(`UPDATE stock SET pieces = ${parameter}`, [pieces - 1]);
    await database.query(`INSERT INTO ledger VALUES (${parameter})`, [purchase]);
    await database.query("COMMIT");
    return "sold";
  } finally {
    await database.query("ROLLBACK");
  }
}

async function buyInRedis(purchase, lock) {
  const stock = lock?.fenceValue(redis, "stock") ?? {
    get: () => redis.get("stock"),
    set: (value) => redis.set("stock", value),
  };

  const pieces = Number(await stock.get());
  await pause("read");
  if (pieces === 0) return "sold-out";

  await stock.set(pieces - 1);
  await redis.rpush("ledger", purchase);
  return "sold";
}
