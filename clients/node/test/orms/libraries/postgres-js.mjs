import postgres from "postgres";
import { withdrawWith } from "../sql.mjs";

const withdraw = (tx) => withdrawWith((statement) => tx.unsafe(statement));

export function open(url, database) {
  const sql = postgres(url);

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      sql.begin(async (tx) => {
        await lock.fence(database, (statement) => tx.unsafe(statement));
        await withdraw(tx);
      }),
    );
  }

  return {
    example,
    transaction: (work) => sql.begin(work),
    savepoint: (tx, work) => tx.savepoint(work),
    fence: (lock, tx) => lock.fence(database, (statement) => tx.unsafe(statement)),
    withdraw,
    outside: sql,
  };
}
