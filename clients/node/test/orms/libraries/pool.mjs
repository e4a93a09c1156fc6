// The pool of pg for the libraries that do not listen to the errors of its clients.

import pg from "pg";

export function postgresPool(url) {
  const pool = new pg.Pool({ connectionString: url });

  pool.on("connect", (client) => client.on("error", console.error));
  pool.on("error", console.error);
  return pool;
}
