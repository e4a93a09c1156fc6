// What the data layers have in common. Each passes a function that resolves with the rows.

/** Reads and then writes, so that a fence that comes too late loses an update. */
export async function withdrawWith(query) {
  const [{ balance }] = await query("SELECT balance FROM account WHERE id = 7");
  await query(`UPDATE account SET balance = ${balance - 10} WHERE id = 7`);
}

export async function inSavepoint(query, work) {
  await query("SAVEPOINT own");
  try {
    await work();
  } catch (error) {
    await query("ROLLBACK TO SAVEPOINT own");
    throw error;
  }
  await query("RELEASE SAVEPOINT own");
}

/** Returns the layer of a driver, whose transactions are statements on one connection. */
export function driverLayer({ query, fence, begin = "BEGIN", connection, outside }) {
  const withdraw = () => withdrawWith(query);

  async function transaction(work) {
    if (begin) await query(begin);
    try {
      await work(connection);
      await query("COMMIT");
    } catch (error) {
      await query("ROLLBACK");
      throw error;
    }
  }

  return {
    example: (locks) =>
      locks.using("account:7", (lock) =>
        transaction(async (handle) => {
          await fence(lock, handle);
          await withdraw();
        }),
      ),
    transaction,
    savepoint: (handle, work) => inSavepoint(query, () => work(handle)),
    fence,
    withdraw,
    outside,
  };
}
