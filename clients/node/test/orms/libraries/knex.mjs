import createKnex from "knex";

async function withdraw(trx) {
  const { balance } = await trx("account").where({ id: 7 }).first();
  await trx("account")
    .where({ id: 7 })
    .update({ balance: balance - 10 });
}

export function open(url, database) {
  const knex = createKnex({ client: database === "postgres" ? "pg" : "mysql2", connection: url });

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      knex.transaction(async (trx) => {
        await lock.fence(database, (sql) => trx.raw(sql));
        await withdraw(trx);
      }),
    );
  }

  return {
    example,
    transaction: (work) => knex.transaction(work),
    savepoint: (trx, work) => trx.transaction(work),
    fence: (lock, trx) => lock.fence(database, (sql) => trx.raw(sql)),
    withdraw,
    outside: knex,
  };
}
