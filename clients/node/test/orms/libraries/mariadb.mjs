import mariadb from "mariadb";
import { driverLayer } from "../sql.mjs";

export async function open(url) {
  const pool = mariadb.createPool(url.replace("mysql:", "mariadb:"));
  const connection = await pool.getConnection();

  return driverLayer({
    query: (sql) => connection.query(sql),
    fence: (lock, handle) => lock.fence(handle),
    connection,
    outside: connection,
  });
}
