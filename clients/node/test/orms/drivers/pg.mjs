import currentPg from "pg";
import { inSavepoint, withdrawWith } from "../sql.mjs";

async function example(locks, pool, withdraw) {
  await locks.using("account:7", async (lock) => {
    const client = await pool.connect();
    client.on("error", console.error); // without a listener, a broken connection ends the process
    try {
      await client.query("BEGIN");
      await lock.fence(client);
      await withdraw(client);
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK").catch(console.error);
      throw error;
    } finally {
      client.off("error", console.error);
      client.release();
    }
  });
}

const withdraw = (client) => withdrawWith(async (sql) => (await client.query(sql)).rows);

async function pay(client, order) {
  const key = await client.query("INSERT INTO payment VALUES ($1) ON CONFLICT DO NOTHING", [order]);
  if (key.rowCount === 1) await withdraw(client);
}

export async function open(url, _database, pg = currentPg) {
  // With a new connection for each call, every payment sends the same messages.
  const pool = new pg.Pool({ connectionString: url, maxUses: 1 });

  async function withClient(work) {
    const client = await pool.connect();
    try {
      await work(client);
    } finally {
      client.release();
    }
  }

  return {
    example: (locks) => example(locks, pool, withdraw),
    pay: (locks, order) => example(locks, pool, (client) => pay(client, order)),
    transaction: (work) =>
      withClient(async (client) => {
        await client.query("BEGIN");
        await work(client);
        await client.query("COMMIT");
      }),
    savepoint: (client, work) =>
      inSavepoint(
        (sql) => client.query(sql),
        () => work(client),
      ),
    fence: (lock, client) =>
      client ? lock.fence(client) : withClient((pooled) => lock.fence(pooled)),
    withdraw,
    outside: undefined,
  };
}
