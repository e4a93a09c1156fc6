// The general form with autocommit off, and prepared statements. MySQL cannot prepare a savepoint.

import { open as openImplicit } from "./mysql2-implicit.mjs";

export const open = (url, database) =>
  openImplicit(url, database, (lock, handle) => lock.fence(database, (sql) => handle.execute(sql)));
