// Makes a database or a Redis value reject stale holders. All languages share the statements.

import { InvalidRequestError, LockError, LostError } from "./errors.js";
import { invalid, text } from "./options.js";
import { mentions, type Database, type SnapshotChecks, type Transaction } from "./transaction.js";

/** The statements that create the table `leasehold_fence`. Run one once, or put it in a migration. */
export const FENCE_TABLE: Readonly<{ postgres: string; mysql: string }> = {
  postgres: `CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource text PRIMARY KEY,
  token bigint NOT NULL,
  claim text NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
)`,
  mysql: `CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varbinary(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim char(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
) ENGINE=InnoDB`,
};

// A holder may write if its token is larger than the stored one, or if the row has its own token
// and claim. For any other holder, this statement stores the token 0, which violates the table's
// CHECK constraint, so it fails.
const POSTGRES_WRITE = `INSERT INTO leasehold_fence AS newest (resource, token, claim) VALUES ($1, $2, $3)
ON CONFLICT (resource) DO UPDATE SET claim = excluded.claim, token = CASE
  WHEN newest.token < excluded.token OR (newest.token = excluded.token AND newest.claim = excluded.claim) THEN excluded.token
  ELSE 0 END`;

// MySQL may ignore the constraint. So for a stale holder, the product overflows, and the error
// quotes the constraint's name, which the statement spells in hex.
const MYSQL_WRITE = `INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), VALUES(token),
    LENGTH(CONCAT(_ascii X'615f6e657765725f686f6c6465725f6861735f7772697474656e', token))
      * 9223372036854775807),
  claim = VALUES(claim)`;

// This locks a row without changing it. A new row gets the token before the writer's.
const MYSQL_LOCK_ROW = `INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE token = token`;

// This overflows if the transaction's snapshot, which the inner query reads, lacks the commit of an
// earlier holder. The error then quotes "leasehold_old_snapshot". A stale holder passes.
const MYSQL_SNAPSHOT_CHECK = `SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c645f6f6c645f736e617073686f74', newest.token))
  * (COALESCE((SELECT seen.token FROM leasehold_fence AS seen WHERE seen.resource = ?), 0) <> newest.token AND newest.token <= ?)
  * 9223372036854775807
FROM leasehold_fence AS newest WHERE newest.resource = ? FOR UPDATE`;

// A savepoint raises this count only if the transaction has used InnoDB. Reading it needs no
// privilege. MariaDB skips the comment.
const MYSQL_SAVEPOINT_COUNT = `/*!80000 (SELECT variable_value FROM performance_schema.session_status
WHERE variable_name = 'Handler_savepoint') + */ 0`;

/** With `innodb_snapshot_isolation`, MariaDB rejects the check itself, with error 1020. */
const OLD_SNAPSHOT_ERRORS = /leasehold_old_snapshot|^ER_CHECKREAD$|Code: `1020`/;

const OLD_SNAPSHOT =
  "this transaction read data before the previous holder of the lock had committed, and would " +
  "keep seeing that old data: roll back, and retry in a new transaction that fences before its " +
  "first read";

// KEYS[1] is the value, and KEYS[2] has "TOKEN CLAIM" of its newest holder. ARGV has the caller's
// token, its claim, and for a write the new value.
const REDIS_CHECK = `local token, newest, claim = ARGV[1], string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) (%x+)$')
if newest then
  -- Longer digits are the larger number. Lua's own numbers are not exact above 2^53.
  local is_older = #token < #newest or (#token == #newest and token < newest)
  if is_older or (token == newest and ARGV[2] ~= claim) then
    return redis.error_reply('STALE a newer holder of the lock has written this value')
  end
end
redis.call('SET', KEYS[2], token .. ' ' .. ARGV[2])
`;
const REDIS_READ = REDIS_CHECK + "return redis.call('GET', KEYS[1])";
const REDIS_WRITE = REDIS_CHECK + "return redis.call('SET', KEYS[1], ARGV[3])";

/** A client of `ioredis` or `redis`. */
export interface RedisClient {
  eval: (...args: never) => unknown;
}

/** A string in Redis. Both methods reject with the reason `stale` if a newer holder has used it. */
export interface FencedValue {
  /** Resolves with the value, which no older holder can change from now on. */
  get(): Promise<string | null>;
  set(value: string | number | bigint): Promise<void>;
}

/** @internal One lock of a hold. */
export interface Fence {
  name: string;
  token: bigint;
  claim: string;
}

/** @internal Writes the fence of each lock. All languages use this order, to avoid deadlocks. */
export async function fenceTransaction(transaction: Transaction, fences: Fence[]): Promise<void> {
  const sorted = fences.toSorted((a, b) =>
    Buffer.compare(Buffer.from(a.name), Buffer.from(b.name)),
  );

  const { database } = transaction;
  const checks = database === "mysql" ? snapshotChecks(sorted) : undefined;
  const writes = sorted.map(
    (fence) => () =>
      explainRejection(fence.name, transaction.write(writeStatement(database, fence))),
  );

  try {
    await transaction.run(checks, writes);
  } catch (cause) {
    // Pass our own errors on unsearched, since they quote a lock's name, which may contain any of
    // these codes. The codes are those of PostgreSQL and MySQL for a missing table. The last is
    // MySQL's error number as Prisma words it.
    if (cause instanceof LockError) throw cause;
    if (database === "mysql" && mentions(cause, OLD_SNAPSHOT_ERRORS)) {
      throw new InvalidRequestError(OLD_SNAPSHOT, { cause });
    }
    if (!mentions(cause, /42P01|42S02|Code: `1146`/)) throw cause;

    const why = "the table leasehold_fence is missing: create it with a statement of FENCE_TABLE";
    throw new InvalidRequestError(why, { cause });
  }
}

/** Spells a text in hex, so that nothing in it can pass for a quote or a placeholder. */
function hex(value: string): string {
  return Buffer.from(value).toString("hex");
}

/**
 * Returns the statements that fail if the transaction would miss an earlier holder's commit.
 *
 * A check reads, and so takes a snapshot if there is none, which would hide later commits from the
 * caller. A rollback to a savepoint drops it, unless the transaction had used InnoDB before. It also
 * undoes the insert of a new row, which an earlier holder may then create, so that is checked last.
 *
 * In a transaction that had used InnoDB, Oracle's MySQL would keep a gap lock for that insert, and
 * the first fences of different names would deadlock. So there, all rows are checked last.
 */
function snapshotChecks(fences: Fence[]): SnapshotChecks {
  const rows = fences.map(rowStatements);
  const each = (step: keyof (typeof rows)[number]): string[] => rows.map((row) => row[step]);

  // No plain read may precede the locks. A transaction that has written would keep that snapshot,
  // and no check notices a further commit of the holder whose token it shows.
  const plain = [...each("lockOrCreate"), ...each("check")];
  const withSavepoint = [
    `SET @leasehold_used = ${MYSQL_SAVEPOINT_COUNT}`,
    "SAVEPOINT leasehold_snapshot",
    `SET @leasehold_used = ${MYSQL_SAVEPOINT_COUNT} > @leasehold_used`,
    ...each("lockIfUnused"),
    ...each("findExisting"),
    ...each("checkFound"),
    "ROLLBACK TO SAVEPOINT leasehold_snapshot",
    ...each("lockOrCreate"),
    ...each("findCreated"),
    ...each("checkOthers"),
  ];
  const onMariadb = [
    "SAVEPOINT leasehold_snapshot",
    ...each("lockOrCreate"),
    ...each("findExisting"),
    ...each("checkFound").map(discardResult),
    "ROLLBACK TO SAVEPOINT leasehold_snapshot",
    ...each("lockOrCreate"),
    ...each("findCreated"),
    ...each("checkOthers").map(discardResult),
    "SET @leasehold_compound = TRUE",
  ];

  // Only MariaDB executes these comments. For other servers, the first statement just locks a row.
  const compound = [...each("lockOrCreate"), ...each("checkUnlessCompound")].map((sql, index) =>
    index === 0 ? `/*M! BEGIN NOT ATOMIC ${onMariadb.join("; ")}; */ ${sql} /*M! ; END */` : sql,
  );
  return { plain, withSavepoint, compound };
}

/** Not every library expects rows from inside a compound statement. */
function discardResult(check: string): string {
  return check.replace("\nFROM", " INTO @leasehold_result\nFROM");
}

/** The statements cannot branch on a result, so a variable says whether the row was found. */
function rowStatements({ name, token, claim }: Fence, index: number) {
  const resource = `X'${hex(name)}'`;
  const found = `@leasehold_row_${index}`;
  const row = `FROM leasehold_fence WHERE resource = ${resource}`;
  const isUnused = "@leasehold_used IS NOT TRUE";

  // An empty claim marks a new row. No token is below the first, so that one needs its own claim.
  const newClaim = token > 1n ? "''" : `_ascii X'${hex(claim)}'`;
  const newRow = `${resource}, ${String(token > 1n ? token - 1n : 1n)}, ${newClaim}`;
  const check = (condition: string): string =>
    MYSQL_SNAPSHOT_CHECK.replace("<= ?", `<= ${String(token)}`).replaceAll(
      "?",
      resource + condition,
    );

  return {
    lockIfUnused: MYSQL_LOCK_ROW.replace(
      "VALUES (?, ?, ?)",
      `SELECT ${newRow} FROM DUAL WHERE ${isUnused}`,
    ),
    findExisting: `SELECT MAX(token) INTO ${found} ${row} AND claim <> ${newClaim} AND ${isUnused} FOR UPDATE`,
    checkFound: check(` AND ${found} IS NOT NULL`),
    lockOrCreate: MYSQL_LOCK_ROW.replace("?, ?, ?", newRow),
    findCreated: `SELECT IF(claim = ${newClaim}, token, ${found}) INTO ${found} ${row} FOR UPDATE`,
    checkOthers: check(` AND ${found} IS NULL`),
    check: check(""),
    // A proxy may have removed the compound statement, as a leading comment.
    checkUnlessCompound: check(" /*M! AND @leasehold_compound IS NULL */"),
  };
}

function writeStatement(database: Database, { name, token, claim }: Fence): string {
  if (database === "mysql") {
    const values = `X'${hex(name)}', ${String(token)}, _ascii X'${hex(claim)}'`;
    return MYSQL_WRITE.replace("?, ?, ?", values);
  }

  const literal = (value: string): string => `convert_from(decode('${hex(value)}', 'hex'), 'UTF8')`;
  const values = `${literal(name)}, ${String(token)}, ${literal(claim)}`;
  return POSTGRES_WRITE.replace("$1, $2, $3", values);
}

/** @internal */
export function fencedValue(client: RedisClient, key: string, fence: Fence): FencedValue {
  if (!("eval" in (Object(client) as object)))
    throw invalid("the client", "one of ioredis or redis", client);

  const keys = [text("the key", key), `${key}:fence`];
  const redis = client as unknown as { eval(...args: unknown[]): Promise<string | null> };
  const isIoredis = "defineCommand" in client;

  const run = (script: string, ...values: string[]): Promise<string | null> => {
    const args = [String(fence.token), fence.claim, ...values];
    const response = isIoredis
      ? redis.eval(script, keys.length, ...keys, ...args)
      : redis.eval(script, { keys, arguments: args });

    return explainRejection(fence.name, response);
  };

  return {
    get: () => run(REDIS_READ),
    async set(value) {
      if (!["string", "number", "bigint"].includes(typeof value)) {
        throw invalid("the value", "a string or a number", value);
      }
      await run(REDIS_WRITE, String(value));
    },
  };
}

/** Replaces the driver's error for a stale holder, and passes on all others. */
async function explainRejection<T>(lock: string, response: Promise<T>): Promise<T> {
  try {
    return await response;
  } catch (cause) {
    if (!mentions(cause, /a_newer_holder_has_written|STALE a newer holder/)) throw cause;

    const why = `a newer holder has written. If every holder fails like this, see "Resetting fences" in the fencing guide`;
    throw Object.assign(new LostError(lock, "stale", why), { cause });
  }
}
