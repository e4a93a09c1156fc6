// The code of the fencing guide for Redis. ../orms has that for SQL.

export async function guideForRedis(locks, redis) {
  await locks.using("account:7", async (lock) => {
    const balance = lock.fenceValue(redis, "balance:7");
    const cents = Number(await balance.get());
    await balance.set(cents - 10);
  });
}
