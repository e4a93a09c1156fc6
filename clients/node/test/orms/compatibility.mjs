// A compatibility test for fenced transactions. It takes the URLs of PostgreSQL and MariaDB.
// A change that breaks it breaks users' programs.

import assert from "node:assert/strict";
import { connect, FENCE_TABLE } from "leasehold-lock";
import mysql from "mysql2";
import pg from "pg";

const [postgresUrl, mysqlUrl] = process.argv.slice(2);
const locks = connect("memory:");
const pool = new pg.Pool({ connectionString: postgresUrl });

for (const [connection, table] of [
  [await pool.connect(), FENCE_TABLE.postgres],
  [mysql.createConnection(mysqlUrl), FENCE_TABLE.mysql],
  [mysql.createConnection(mysqlUrl).promise(), FENCE_TABLE.mysql],
]) {
  const database = connection.promise?.() ?? connection;
  await database.query(table);
  const older = await locks.using("b", (lock) => lock);
  const newer = await locks.using(["b", "a"], (lock) => lock);

  await database.query("BEGIN");
  await older.fence(connection);
  await newer.fence(connection);
  await newer.fence(connection);
  await database.query("COMMIT");

  await database.query("BEGIN");
  await assert.rejects(older.fence(connection), { name: "LostError", reason: "stale", lock: "b" });
  await database.query("ROLLBACK");

  const dialect = table === FENCE_TABLE.postgres ? "postgres" : "mysql";
  const execute = (sql) => database.query(sql);
  await database.query("BEGIN");
  await newer.fence(dialect, execute);
  await assert.rejects(older.fence(dialect, execute), { name: "LostError", reason: "stale" });
  await database.query("ROLLBACK");

  await assert.rejects(newer.fence(connection), { name: "InvalidRequestError" });
  await assert.rejects(newer.fence(pool), { name: "InvalidRequestError" });
}

process.exit();
