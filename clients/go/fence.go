package leasehold

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// These statements create the table leasehold_fence. Run one once, or put it into a migration.
const (
	PostgresFenceTable = `CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource text PRIMARY KEY,
  token bigint NOT NULL,
  claim text NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
)`

	MySQLFenceTable = `CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varbinary(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim char(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
) ENGINE=InnoDB`
)

// All languages share these statements, and test them with suites/conformance/fences.txt.
const (
	// A holder may write if its token is larger than the stored one, or if the row has its own token
	// and claim. For any other holder, this statement stores the token 0, which violates the table's
	// CHECK constraint, so it fails.
	postgresWrite = `INSERT INTO leasehold_fence AS newest (resource, token, claim) VALUES ($1, $2, $3)
ON CONFLICT (resource) DO UPDATE SET claim = excluded.claim, token = CASE
  WHEN newest.token < excluded.token OR (newest.token = excluded.token AND newest.claim = excluded.claim) THEN excluded.token
  ELSE 0 END`

	// MySQL may ignore the constraint. So for a stale holder, the product overflows, and the error
	// quotes the constraint's name, which the statement spells in hex.
	mysqlWrite = `INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), VALUES(token),
    LENGTH(CONCAT(_ascii X'615f6e657765725f686f6c6465725f6861735f7772697474656e', token))
      * 9223372036854775807),
  claim = VALUES(claim)`
)

// A Tx is a transaction of [database/sql], or of a library that wraps it.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	// Commit is never called. It keeps a pool from being passed by mistake.
	Commit() error
}

// A PgxTx is a transaction of pgx.
type PgxTx[Result any] interface {
	Exec(ctx context.Context, query string, args ...any) (Result, error)
	// Commit is never called. It keeps a pool from being passed by mistake.
	Commit(ctx context.Context) error
}

// FencePostgres makes a PostgreSQL transaction safe from stale holders. Call it before the
// transaction's first read. It checks that the transaction is open, and runs one statement for each
// lock of the hold, or four if its name is not ASCII.
//
// If a newer holder has written, the error matches [ErrStale], and you must roll back. Otherwise
// newer holders wait until the transaction ends. A call outside a transaction, a reader, and a holder
// of only some permits get [ErrInvalid].
//
// Begin the transaction with [context.WithoutCancel], or a loss of the lock can cancel its commit.
// For a pgx.Tx, use [FencePgx].
func (h *Hold) FencePostgres(ctx context.Context, tx Tx) error {
	return h.fence(Postgres, withContext(ctx, tx.ExecContext), nil)
}

// FenceMySQL is [Hold.FencePostgres] for MySQL and MariaDB. It also returns [ErrInvalid] if the
// transaction has read before the previous holder's commit: retry in a new transaction then.
//
// It rolls back to a savepoint of its own, so no other goroutine may use the transaction meanwhile.
func (h *Hold) FenceMySQL(ctx context.Context, tx Tx) error {
	return h.fence(MySQL, withContext(ctx, tx.ExecContext), func(statement string) (int64, error) {
		result, err := tx.ExecContext(ctx, statement)
		if err != nil || result == nil { // a test double may have no result
			return 0, err
		}
		return result.RowsAffected()
	})
}

// FencePgx is [Hold.FencePostgres] for a pgx.Tx.
func FencePgx[Result any](ctx context.Context, hold *Hold, tx PgxTx[Result]) error {
	return hold.fence(Postgres, withContext(ctx, tx.Exec), nil)
}

func withContext[Result any](ctx context.Context, exec func(context.Context, string, ...any) (Result, error)) ExecFunc {
	return func(statement string) error {
		_, err := exec(ctx, statement)
		return err
	}
}

// Fence is [Hold.FencePostgres] for any library, through a function that executes SQL in your
// transaction. With GORM:
//
//	err := hold.Fence(leasehold.Postgres, func(sql string) error { return tx.Exec(sql).Error })
//
// At its first use, a function also gets one statement that must fail. If it reports no error, it
// executes nothing or hides errors, and the result is [ErrInvalid].
//
// The function should not roll back after an error. If it does, Fence fails, or logs a warning if it
// could fence a new transaction instead.
func (h *Hold) Fence(database Database, exec ExecFunc) error {
	hasReportedError := false
	err := h.fence(database, func(statement string) error {
		err := exec(statement)
		hasReportedError = hasReportedError || err != nil
		return err
	}, nil)

	// An error during the check for a transaction has already shown that the function reports errors.
	if err != nil || hasReportedError {
		return err
	}
	return h.requireErrorReports(database, exec)
}

// fence gets a nil count if only exec is available.
func (h *Hold) fence(database Database, exec ExecFunc, count countFunc) error {
	if err := h.requireExclusive(); err != nil {
		return err
	}
	hasSavepoints, err := h.requireTransaction(database, exec)
	if err != nil {
		return explainMissingTable(err)
	}

	// The clients of all languages fence in the order of the names, so that transactions cannot
	// deadlock.
	tokens := h.Tokens()
	names := slices.Sorted(maps.Keys(tokens))
	if database == MySQL {
		if err := h.checkSnapshot(names, tokens, hasSavepoints, exec, count); err != nil {
			return explainSnapshotError(err)
		}
	}

	for _, name := range names {
		if err := writeFence(database, exec, name, tokens[name], h.claimOf(name)); err != nil {
			return explainFenceError(name, err)
		}
	}
	return nil
}

// writeFence spells the texts in hex, so that nothing in them can pass for a quote or a placeholder.
func writeFence(database Database, exec ExecFunc, name string, token uint64, claim string) error {
	if database == MySQL {
		values := fmt.Sprintf("X'%x', %d, _ascii X'%x'", name, token, claim)
		return exec(strings.Replace(mysqlWrite, "?, ?, ?", values, 1))
	}

	decodedAs := func(encoding string) string {
		const format = "convert_from(decode('%x', 'hex'), %s), %d, convert_from(decode('%x', 'hex'), 'UTF8')"
		return strings.Replace(postgresWrite, "$1, $2, $3", fmt.Sprintf(format, name, encoding, token, claim), 1)
	}
	if isASCII(name) {
		return exec(decodedAs("'UTF8'"))
	}

	// All languages share the row of the true name. But pgx leaves the session's encoding to the
	// database. Unless that is UTF8, a holder that passes the name as a parameter, or that runs
	// release 0.12, writes only a second row.
	if err := execIfEncodable(exec, decodedAs("'UTF8'")); err != nil {
		return err
	}
	return exec(decodedAs("pg_client_encoding()"))
}

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII })
}

// execIfEncodable skips a write if the database's encoding lacks a character of the name. No holder can
// have written that row either.
func execIfEncodable(exec ExecFunc, write string) error {
	if err := exec("SAVEPOINT leasehold_encoding"); err != nil {
		return err
	}

	err := exec(write)
	// 22P05 is PostgreSQL's code for an untranslatable character. A rejection may quote it from the name.
	if mentions(err, "22P05") && !isRejection(err) {
		err = exec("ROLLBACK TO SAVEPOINT leasehold_encoding")
	}
	if err != nil {
		return err
	}
	return exec("RELEASE SAVEPOINT leasehold_encoding")
}

// claimOf returns the claim of a lock. Only the grant of a set has Claims.
func (h *Hold) claimOf(name string) string {
	return cmp.Or(h.grant.Claims[name], h.Claim())
}

func (h *Hold) requireExclusive() error {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.share.permits < h.share.capacity {
		return errorf(ErrInvalid, "a reader of %q, or a holder of only some of its permits, cannot fence", h.name)
	}
	return nil
}

// A share is the part of a lock that a hold has.
type share struct{ permits, capacity int }

// readWriteCapacity is the number of permits of a read-write lock. A writer has them all.
const readWriteCapacity = 1 << 16

func shareOf(permits []int, shared *bool) share {
	switch {
	case len(permits) == 2:
		return share{permits: permits[0], capacity: permits[1]}
	case shared == nil:
		return share{permits: 1, capacity: 1}
	case *shared:
		return share{permits: 1, capacity: readWriteCapacity}
	}
	return share{permits: readWriteCapacity, capacity: readWriteCapacity}
}

// gormCheckViolation is the text of gorm.ErrCheckConstraintViolated, which GORM's TranslateError returns
// instead of the driver's error. The fence's table has only one such constraint.
const gormCheckViolation = "violates check constraint"

func isRejection(err error) bool {
	return mentions(err, "a_newer_holder_has_written", "STALE a newer holder") || err.Error() == gormCheckViolation
}

func explainFenceError(name string, err error) error {
	if isRejection(err) {
		why := `a newer holder has written. If every holder fails like this, see "Resetting fences" in the fencing guide`
		return &LostError{name, ReasonStale, why}
	}
	return explainMissingTable(err)
}

func explainMissingTable(err error) error {
	// These are the SQLSTATE codes of PostgreSQL and MySQL for a missing table.
	if mentions(err, "42P01", "42S02") {
		remedy := errorf(ErrInvalid, "create the table leasehold_fence with PostgresFenceTable or MySQLFenceTable")
		return fmt.Errorf("%w: %w", remedy, err)
	}
	return err
}
