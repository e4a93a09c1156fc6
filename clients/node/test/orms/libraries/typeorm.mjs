import { DataSource } from "typeorm";
import { withdrawWith } from "../sql.mjs";

const withdraw = (manager) => withdrawWith((sql) => manager.query(sql));

export async function open(url, database) {
  const dataSource = await new DataSource({ type: database, url }).initialize();

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      dataSource.transaction(async (manager) => {
        await lock.fence(database, (sql) => manager.query(sql));
        await withdraw(manager);
      }),
    );
  }

  return {
    example,
    transaction: (work) => dataSource.transaction(work),
    savepoint: (manager, work) => manager.transaction(work),
    fence: (lock, manager) => lock.fence(database, (sql) => manager.query(sql)),
    withdraw,
    outside: dataSource.manager,
  };
}
