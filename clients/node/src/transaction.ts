// Reaches the caller's SQL transaction through any library, and checks that there is one.

import { InvalidRequestError } from "./errors.js";
import { invalid } from "./options.js";

/** MariaDB counts as `mysql`. */
export type Database = "postgres" | "mysql";

/** Executes a statement without parameters in your transaction, and rejects if it fails. */
export type ExecuteSql = (sql: string) => PromiseLike<unknown>;

/** A client of `pg`, or a connection of `mysql2` or `mariadb`. */
export interface SqlConnection {
  query(sql: string, values: string[]): unknown;
}

/** @internal */
export interface Transaction {
  database: Database;
  execute(sql: string): Promise<unknown>;
  /** Resolves with true if the driver says that the next statement runs in a transaction. */
  isCertain?(): Promise<boolean>;
}

interface PostgresClient {
  query(sql: string): unknown;
  /** Older versions of `pg` lack it. */
  getTransactionStatus?(): string | null;
  /** False while a statement is running, which may yet change the status. */
  readyForQuery?: boolean;
}

interface MysqlConnection {
  query(sql: string): unknown;
  /** Only the callback API of `mysql2` has it. */
  promise?(): MysqlConnection;
  /** Only `mariadb` has it. */
  info?: { status?: number } | null;
}

// The flags in the status of a MySQL response.
const MYSQL_IN_TRANSACTION = 1;
const MYSQL_AUTOCOMMIT = 2;

const NO_TRANSACTION = "a fence protects only its own transaction: begin one first";

/** @internal Takes the arguments of `fence`. */
export function transactionOf(target: unknown, execute: unknown): Transaction {
  if (typeof target === "string") {
    if (target !== "postgres" && target !== "mysql") {
      throw invalid("the database", '"postgres" or "mysql"', target);
    }
    if (typeof execute !== "function") throw invalid("the last argument", "a function", execute);

    return { database: target, execute: requiringPromise(execute as ExecuteSql) };
  }

  const has = (member: string): boolean => member in Object(target);
  if (has("escapeIdentifier")) return postgresTransaction(target as PostgresClient);
  if (has("beginTransaction") && has("execute")) return mysqlTransaction(target as MysqlConnection);

  throw new InvalidRequestError(
    "fence() needs the connection of your transaction, from pg, mysql2 or mariadb, and not a pool. " +
      'With another library, pass a function that executes SQL: fence("postgres", (sql) => trx.raw(sql))',
  );
}

function postgresTransaction(client: PostgresClient): Transaction {
  return {
    database: "postgres",
    execute: requiringPromise((sql) => client.query(sql)),
    isCertain: () =>
      Promise.resolve(client.readyForQuery === true && client.getTransactionStatus?.() === "T"),
  };
}

function mysqlTransaction(connection: MysqlConnection): Transaction {
  const client = connection.promise?.() ?? connection;
  const execute = requiringPromise((sql) => client.query(sql));

  return {
    database: "mysql",
    execute,
    async isCertain() {
      const response = (await execute("DO 0")) as { serverStatus?: number }[];
      const status = response[0]?.serverStatus ?? client.info?.status ?? MYSQL_AUTOCOMMIT;

      return (status & MYSQL_IN_TRANSACTION) !== 0 || (status & MYSQL_AUTOCOMMIT) === 0;
    },
  };
}

/** Without a promise, a statement might never run, and its failure would go unnoticed. */
function requiringPromise(execute: (sql: string) => unknown): Transaction["execute"] {
  return async (sql) => {
    const result = execute(sql);

    if (typeof (Object(result) as Partial<PromiseLike<unknown>>).then !== "function") {
      throw new InvalidRequestError("fence() needs a promise for each statement, but got none");
    }
    return await result;
  };
}

/** @internal Rejects outside a transaction. Its statements change no row and take no snapshot. */
export async function requireTransaction(transaction: Transaction): Promise<void> {
  if (await transaction.isCertain?.()) return;

  const probe = transaction.database === "mysql" ? isInMysqlTransaction : isInPostgresTransaction;
  if (!(await probe(transaction))) throw new InvalidRequestError(NO_TRANSACTION);
}

async function isInPostgresTransaction(transaction: Transaction): Promise<boolean> {
  try {
    // The write takes this lock anyway.
    await transaction.execute("LOCK TABLE leasehold_fence IN ROW EXCLUSIVE MODE");
    return true;
  } catch (error) {
    if (mentions(error, /25P01/)) return false;
    throw error;
  }
}

async function isInMysqlTransaction(transaction: Transaction): Promise<boolean> {
  try {
    // A savepoint outlasts its statement only in a transaction.
    await transaction.execute("SAVEPOINT leasehold_probe");
    await transaction.execute("RELEASE SAVEPOINT leasehold_probe");
    return true;
  } catch (error) {
    if (error instanceof InvalidRequestError) throw error;

    // That proves nothing yet. MySQL cannot prepare these two statements, and a concurrent fence in
    // this transaction may have released the savepoint.
    return await confirmMysqlTransaction(transaction);
  }
}

async function confirmMysqlTransaction(transaction: Transaction): Promise<boolean> {
  // With autocommit off, this begins the transaction.
  await transaction.execute("DO (SELECT 1 FROM leasehold_fence WHERE FALSE)");

  try {
    await transaction.execute("SET TRANSACTION READ WRITE");
    return false;
  } catch (error) {
    if (mentions(error, /^25001$|Code: `1568`/)) return true; // a transaction is in progress
    throw error;
  }
}

/** The properties in which libraries keep the error that they have wrapped. */
const CAUSES = ["cause", "original", "driverError"];

/** @internal Searches the messages and codes of an error and of those that it wraps. */
export function mentions(error: unknown, pattern: RegExp): boolean {
  // A set also visits what is added during the loop, and ends a cycle.
  const chain = new Set([error]);

  for (const each of chain) {
    const fields = Object(each) as Record<string, unknown>;
    const texts = [fields.message, fields.code, fields.sqlState];
    if (texts.some((text) => typeof text === "string" && pattern.test(text))) return true;

    for (const key of CAUSES) chain.add(fields[key]);
  }
  return false;
}
