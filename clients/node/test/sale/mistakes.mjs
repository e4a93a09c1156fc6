// Checks how `fence` rejects connections that it cannot protect. It runs on the sale's databases.

import assert from "node:assert/strict";
import { connect, FENCE_TABLE } from "leasehold-lock";
import mysql from "mysql2";
import pg from "pg";

const lock = await connect("memory:").acquire("a");
const rejects = (connection, message) =>
  assert.rejects(lock.fence(connection), { name: "InvalidRequestError", message });

const pool = new pg.Pool({ connectionString: process.env.POSTGRES_URL });
const mysqlPool = mysql.createPool(process.env.MARIADB_URL);
for (const wrong of [pool, mysqlPool, mysqlPool.promise(), undefined]) await rejects(wrong, /pool/);

const withCallbacks = mysql.createConnection(process.env.MARIADB_URL);
for (const [connection, table] of [
  [await pool.connect(), FENCE_TABLE.postgres],
  [await mysqlPool.promise().getConnection(), FENCE_TABLE.mysql],
  [withCallbacks, FENCE_TABLE.mysql],
]) {
  const database = connection.promise?.() ?? connection;
  await database.query("DROP TABLE leasehold_fence");
  await database.query("BEGIN");
  await rejects(connection, /FENCE_TABLE/);
  await database.query("ROLLBACK");

  await database.query(table);
  await rejects(connection, /begin one first/);

  await database.query("BEGIN");
  await lock.fence(connection);
  await database.query("COMMIT");
}

// A statement that is still running decides whether the fence is in a transaction.
const client = await pool.connect();
await Promise.all([client.query("BEGIN"), lock.fence(client)]);
await Promise.all([client.query("COMMIT"), rejects(client, /begin one first/)]);

// A statement that is queued right behind the fence runs after it.
for (const connection of [client, withCallbacks.promise()]) {
  await connection.query("DELETE FROM leasehold_fence");
  await connection.query("BEGIN");

  const [, read] = await Promise.all([
    lock.fence(connection),
    connection.query("SELECT resource FROM leasehold_fence"),
  ]);

  assert.equal((read.rows ?? read[0]).length, 1);
  await connection.query("ROLLBACK");
}

process.exit();
