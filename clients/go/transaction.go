package leasehold

// This file has the checks that go with a SQL fence: that a transaction is open, and that the
// caller's ExecFunc reports errors. Outside a transaction, or with hidden errors, a fence would
// succeed and protect nothing.
//
// Some of their statements are meant to fail, and an ExecFunc may react to that with a rollback. So
// the checks also find out whether the transaction outlasts an error.

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// A Database is a kind of SQL server, for [Hold.Fence].
type Database string

// The databases that can be fenced.
const (
	Postgres Database = "postgres"
	MySQL    Database = "mysql" // also MariaDB
)

// An ExecFunc executes a statement without parameters in your transaction, and returns its error.
type ExecFunc func(sql string) error

var errNoTransaction = errorf(ErrInvalid,
	"a fence protects only its own transaction: begin one first, and do not let an ExecFunc roll back after an error")

// requireTransaction asks the server, since a statement such as MySQL's CREATE TABLE ends even a sql.Tx
// unnoticed. Its statements change no row and take no snapshot. It also reports whether exec can set a
// savepoint and keep it.
func (h *Hold) requireTransaction(database Database, exec ExecFunc) (hasSavepoints bool, err error) {
	switch database {
	case Postgres:
		return true, requirePostgresTransaction(exec)
	case MySQL:
		return h.requireMySQLTransaction(exec)
	}
	return false, errorf(ErrInvalid, "invalid database %q: expected %q or %q", database, Postgres, MySQL)
}

func requirePostgresTransaction(exec ExecFunc) error {
	// Unlike LOCK TABLE, a savepoint needs no privilege. Its release is a statement of its own, since a
	// driver that prepares statements accepts only one at a time.
	err := exec("SAVEPOINT leasehold_probe")
	// 25P01 is PostgreSQL's code for a statement that is allowed only in a transaction.
	if mentions(err, "25P01") {
		return errNoTransaction
	}
	if err != nil {
		return err
	}
	return exec("RELEASE SAVEPOINT leasehold_probe")
}

func (h *Hold) requireMySQLTransaction(exec ExecFunc) (hasSavepoints bool, err error) {
	// A savepoint outlasts its statement only in a transaction.
	if exec("SAVEPOINT leasehold_probe") == nil && exec("RELEASE SAVEPOINT leasehold_probe") == nil {
		return true, nil
	}

	// A failure does not prove that no transaction is open. The driver may prepare its statements,
	// which MySQL cannot do for these two, or a concurrent fence in this transaction may have
	// released the savepoint.
	return false, h.confirmMySQLTransaction(exec)
}

func (h *Hold) confirmMySQLTransaction(exec ExecFunc) error {
	if err := joinMySQLTransaction(exec); err != nil {
		return err
	}

	// joinMySQLTransaction provokes an error, after which exec may have rolled back. A new transaction
	// then begins only if autocommit is off.
	if err := requireOpenMySQLTransaction(exec); !errors.Is(err, errNoTransaction) {
		return err
	}
	if err := joinMySQLTransaction(exec); err != nil {
		return err
	}

	h.client.warnOfRollback()
	return nil
}

// joinMySQLTransaction fails unless a statement on the fence's table runs in a transaction.
func joinMySQLTransaction(exec ExecFunc) error {
	// With autocommit off, this begins the transaction.
	if err := exec("DO (SELECT 1 FROM leasehold_fence WHERE FALSE)"); err != nil {
		return err
	}
	return requireOpenMySQLTransaction(exec)
}

func requireOpenMySQLTransaction(exec ExecFunc) error {
	// MySQL rejects this inside a transaction, so success means that none is open.
	err := exec("SET TRANSACTION READ WRITE")
	switch {
	case err == nil:
		return errNoTransaction
	case mentions(err, "Error 1568"): // a transaction is in progress
		return nil
	}
	return err
}

var errNoErrorReports = errorf(ErrInvalid,
	"the function that was passed to Fence reported no error for a statement that fails: "+
		"execute each statement, as with GORM's Exec and not Raw, and return its error")

// reportingFuncs has the code address of each function that has reported an error. The server logs
// that error, so each function is checked only once.
var reportingFuncs sync.Map

// requireErrorReports rejects a function with which a stale holder would pass unnoticed.
func (h *Hold) requireErrorReports(database Database, exec ExecFunc) error {
	code := reflect.ValueOf(exec).Pointer()
	if _, ok := reportingFuncs.Load(code); ok {
		return nil
	}

	if err := exec("SAVEPOINT leasehold_probe"); err != nil {
		return err
	}
	// No savepoint has this name, so the statement must fail.
	failure := exec("RELEASE SAVEPOINT leasehold_expects_this_error")
	if failure != nil {
		reportingFuncs.Store(code, struct{}{})
	}

	if err := h.resumeAfterError(database, exec); err != nil {
		return err
	}
	if failure == nil {
		return errNoErrorReports
	}
	return nil
}

// resumeAfterError releases the savepoint from before a failed statement. It succeeds only if a fenced
// transaction is open afterwards.
func (h *Hold) resumeAfterError(database Database, exec ExecFunc) error {
	// On PostgreSQL, an error aborts everything since the last savepoint.
	if database == Postgres {
		return errors.Join(exec("ROLLBACK TO SAVEPOINT leasehold_probe"), exec("RELEASE SAVEPOINT leasehold_probe"))
	}
	if exec("RELEASE SAVEPOINT leasehold_probe") == nil {
		return nil
	}

	// The function has rolled back, which also undid the fence.
	if err := h.fence(database, exec, nil); err != nil {
		return err
	}
	h.client.warnOfRollback()
	return nil
}

func (c *Client) warnOfRollback() {
	c.rollbackOnce.Do(func() {
		c.log().Warn("leasehold: the function that was passed to Fence rolled back after an error that its checks expect, " +
			"which undid any earlier writes and fences of that transaction; return errors without rolling back")
	})
}

// mentions searches the messages and the SQLSTATE of an error and of those that it wraps, since the drivers
// have no error type in common.
func mentions(err error, texts ...string) bool {
	var description strings.Builder
	for each := err; each != nil; each = errors.Unwrap(each) {
		description.WriteString(each.Error() + "\n")
	}

	if coded, ok := errors.AsType[sqlStateError](err); ok {
		description.WriteString(coded.SQLState())
	}

	return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(description.String(), text) })
}

// The errors of pgx and lib/pq have this method.
type sqlStateError interface {
	error
	SQLState() string
}
