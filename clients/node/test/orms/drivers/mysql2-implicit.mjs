// With autocommit off, the first statement begins the transaction.

import mysql from "mysql2/promise";
import { driverLayer } from "../sql.mjs";

export async function open(url, _database, fence = (lock, handle) => lock.fence(handle)) {
  const connection = await mysql.createConnection(url);
  await connection.query("SET autocommit = 0");

  return driverLayer({
    query: async (sql) => (await connection.query(sql))[0],
    fence,
    begin: null,
    connection,
    outside: await mysql.createConnection(url),
  });
}
