import mysql from "mysql2/promise";
import { driverLayer } from "../sql.mjs";

export async function open(url) {
  const connection = await mysql.createConnection(url);

  return driverLayer({
    query: async (sql) => (await connection.query(sql))[0],
    fence: (lock, handle) => lock.fence(handle),
    connection,
    outside: connection,
  });
}
