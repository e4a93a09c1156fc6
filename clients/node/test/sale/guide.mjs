// The code of the fencing guide.

const withdraw = (client) => client.query("UPDATE account SET balance = balance - 10");

export async function guideForSql(locks, pool) {
  await locks.using("account:7", async (lock) => {
    const client = await pool.connect();
    try {
      await client.query("BEGIN");
      await lock.fence(client);
      await withdraw(client);
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    } finally {
      client.release();
    }
  });
}

export async function guideForRedis(locks, redis) {
  await locks.using("account:7", async (lock) => {
    const balance = lock.fenceValue(redis, "balance:7");
    const cents = Number(await balance.get());
    await balance.set(cents - 10);
  });
}
