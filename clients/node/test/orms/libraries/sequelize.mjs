import { DataTypes, Sequelize } from "sequelize";

export function open(url, database) {
  const sequelize = new Sequelize(url, { logging: false });
  const options = { tableName: "account", timestamps: false };
  const Account = sequelize.define("Account", { balance: DataTypes.INTEGER }, options);

  async function withdraw(transaction) {
    const account = await Account.findByPk(7, { transaction });
    await account.update({ balance: account.balance - 10 }, { transaction });
  }

  async function example(locks) {
    await locks.using("account:7", (lock) =>
      sequelize.transaction(async (transaction) => {
        await lock.fence(database, (sql) => sequelize.query(sql, { transaction }));
        await withdraw(transaction);
      }),
    );
  }

  return {
    example,
    transaction: (work) => sequelize.transaction(work),
    savepoint: (transaction, work) => sequelize.transaction({ transaction }, work),
    fence: (lock, transaction) =>
      lock.fence(database, (sql) => sequelize.query(sql, { transaction })),
    withdraw,
    outside: undefined,
  };
}
