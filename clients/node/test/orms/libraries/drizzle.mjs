import { sql } from "drizzle-orm";
import { drizzle as forMysql } from "drizzle-orm/mysql2";
import { drizzle as forPostgres } from "drizzle-orm/node-postgres";
import { withdrawWith } from "../sql.mjs";
import { postgresPool } from "./pool.mjs";

const withdraw = (tx) =>
  withdrawWith(async (statement) => {
    const result = await tx.execute(sql.raw(statement));
    return result.rows ?? result[0];
  });

export function open(url, database) {
  const db = database === "postgres" ? forPostgres(postgresPool(url)) : forMysql(url);

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      db.transaction(async (tx) => {
        await lock.fence(database, (statement) => tx.execute(sql.raw(statement)));
        await withdraw(tx);
      }),
    );
  }

  return {
    example,
    transaction: (work) => db.transaction(work),
    savepoint: (tx, work) => tx.transaction(work),
    fence: (lock, tx) => lock.fence(database, (statement) => tx.execute(sql.raw(statement))),
    withdraw,
    outside: db,
    build: (statement) => sql.raw(statement),
  };
}
