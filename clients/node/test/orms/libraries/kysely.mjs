import { Kysely, MysqlDialect, PostgresDialect, sql } from "kysely";
import { createPool } from "mysql2";
import { inSavepoint, withdrawWith } from "../sql.mjs";
import { postgresPool } from "./pool.mjs";

const queryOf = (trx) => async (statement) => (await sql.raw(statement).execute(trx)).rows;
const withdraw = (trx) => withdrawWith(queryOf(trx));

export function open(url, database) {
  const dialect =
    database === "postgres"
      ? new PostgresDialect({ pool: postgresPool(url) })
      : new MysqlDialect({ pool: createPool(url) });
  const db = new Kysely({ dialect });

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      db.transaction().execute(async (trx) => {
        await lock.fence(database, (statement) => sql.raw(statement).execute(trx));
        await withdraw(trx);
      }),
    );
  }

  return {
    example,
    transaction: (work) => db.transaction().execute(work),
    savepoint: (trx, work) => inSavepoint(queryOf(trx), () => work(trx)),
    fence: (lock, trx) => lock.fence(database, (statement) => sql.raw(statement).execute(trx)),
    withdraw,
    outside: db,
    build: (statement) => sql.raw(statement),
  };
}
