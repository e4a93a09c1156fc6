import { PrismaMariaDb } from "@prisma/adapter-mariadb";
import { PrismaPg } from "@prisma/adapter-pg";

async function withdraw(tx) {
  const { balance } = await tx.account.findUniqueOrThrow({ where: { id: 7 } });
  await tx.account.update({ where: { id: 7 }, data: { balance: balance - 10 } });
}

export async function open(url, database) {
  const { PrismaClient } = await import(`./node_modules/.generated/${database}/index.js`);
  const adapter =
    database === "postgres" ? new PrismaPg({ connectionString: url }) : new PrismaMariaDb(url);

  // The default timeouts of a transaction, 2 s and 5 s, would depend on a fast machine.
  const transactionOptions = { maxWait: 60_000, timeout: 60_000 };
  const prisma = new PrismaClient({ adapter, transactionOptions });

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      prisma.$transaction(async (tx) => {
        await lock.fence(database, (sql) => tx.$executeRawUnsafe(sql));
        await withdraw(tx);
      }),
    );
  }

  return {
    example,
    transaction: (work) => prisma.$transaction(work),
    savepoint: (tx, work) => tx.$transaction(work),
    fence: (lock, tx) => lock.fence(database, (sql) => tx.$executeRawUnsafe(sql)),
    withdraw,
    outside: prisma,
  };
}
