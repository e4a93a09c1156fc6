package leasehold

// This file fails a MySQL fence if its transaction would miss an earlier holder's commit.
//
// That check reads, and so takes a snapshot if there is none, which would hide later commits from the
// caller. A rollback to a savepoint drops it, unless the transaction had used InnoDB before. It should not
// undo the insert of a row: MariaDB would release that row's lock, and MySQL would keep a gap lock. A Tx
// shows which rows are new, and these need no check. An ExecFunc does not, so its new rows are locked and
// checked after the rollback. Where that would leave a gap lock, all of its rows are.
//
// No plain read may precede the locks. A transaction that has written would keep that snapshot, and no
// check notices a further commit of the holder whose token it shows.

import (
	"fmt"
	"slices"
	"strings"
)

// A test compares these statements with those of the Rust library.
const (
	// This locks a row without changing it. A new row gets the token before the writer's.
	mysqlLockRow = `INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE token = token`

	// This overflows if the transaction's snapshot, which the inner query reads, lacks the commit of an
	// earlier holder. The error then quotes "leasehold_old_snapshot". A stale holder passes.
	mysqlSnapshotCheck = `SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c645f6f6c645f736e617073686f74', newest.token))
  * (COALESCE((SELECT seen.token FROM leasehold_fence AS seen WHERE seen.resource = ?), 0) <> newest.token AND newest.token <= ?)
  * 9223372036854775807
FROM leasehold_fence AS newest WHERE newest.resource = ? FOR UPDATE`
)

// A savepoint raises this count only if the transaction has used InnoDB. Reading it needs no privilege.
// MariaDB, which keeps no gap lock, skips the comment.
const mysqlSavepointCount = `/*!80000 (SELECT variable_value FROM performance_schema.session_status
WHERE variable_name = 'Handler_savepoint') + */ 0`

var (
	savepoint = []string{"SAVEPOINT leasehold_snapshot"}
	rollback  = []string{"ROLLBACK TO SAVEPOINT leasehold_snapshot"}
)

var errOldSnapshot = errorf(ErrInvalid,
	"this transaction read data before the previous holder of the lock had committed, and would keep seeing "+
		"that old data: roll back, and retry in a new transaction that fences before its first read")

// A countFunc executes a statement, and returns the number of rows that it has changed.
type countFunc func(statement string) (int64, error)

func (h *Hold) checkSnapshot(names []string, tokens map[string]uint64, hasSavepoints bool, exec ExecFunc, count countFunc) error {
	var steps snapshotSteps
	for _, name := range names {
		steps.add(name, tokens[name], h.claimOf(name))
	}

	if hasSavepoints && count != nil {
		if isDone, err := steps.withCounts(exec, count); isDone || err != nil {
			return err
		}
	}
	if hasSavepoints {
		// TiDB and Vitess have no SELECT ... INTO a variable.
		err := execAll(exec, steps.withVariables())
		if !mentions(err, "Error 1064", "Error 1142", "Error 1235", "SQL syntax") {
			return err
		}

		// The function may have rolled back after that error.
		if _, err := h.requireMySQLTransaction(exec); err != nil {
			return err
		}
	}
	return execAll(exec, slices.Concat(steps.lockOrCreate, steps.check))
}

func execAll(exec ExecFunc, statements []string) error {
	for _, statement := range statements {
		if err := exec(statement); err != nil {
			return err
		}
	}
	return nil
}

func explainSnapshotError(err error) error {
	// With innodb_snapshot_isolation, MariaDB rejects the check itself, with error 1020.
	if mentions(err, "leasehold_old_snapshot", "Error 1020") {
		return errOldSnapshot
	}
	return explainMissingTable(err)
}

// snapshotSteps has one statement of each step for each lock. An ExecFunc returns no rows, so a variable
// says whether a row was found.
type snapshotSteps struct {
	lockIfUnused, findExisting, checkFound []string
	lockOrCreate, findCreated, checkOthers []string
	claimCreated, check                    []string
}

func (s *snapshotSteps) add(name string, token uint64, claim string) {
	resource := fmt.Sprintf("X'%x'", name)
	found := fmt.Sprintf("@leasehold_row_%d", len(s.check))
	row := "FROM leasehold_fence WHERE resource = " + resource
	const isUnused = "@leasehold_used IS NOT TRUE"

	// An empty claim marks a new row. No token is below the first, so that one needs its own claim.
	newClaim := "''"
	if token == 1 {
		newClaim = fmt.Sprintf("_ascii X'%x'", claim)
	}
	newRow := fmt.Sprintf("%s, %d, %s", resource, max(token, 2)-1, newClaim)
	check := strings.Replace(mysqlSnapshotCheck, "<= ?", fmt.Sprintf("<= %d", token), 1)

	s.lockIfUnused = append(s.lockIfUnused,
		strings.Replace(mysqlLockRow, "VALUES (?, ?, ?)", "SELECT "+newRow+" FROM DUAL WHERE "+isUnused, 1))
	s.findExisting = append(s.findExisting,
		fmt.Sprintf("SELECT MAX(token) INTO %s %s AND claim <> %s AND %s FOR UPDATE", found, row, newClaim, isUnused))
	s.checkFound = append(s.checkFound, strings.ReplaceAll(check, "?", resource+" AND "+found+" IS NOT NULL"))

	s.lockOrCreate = append(s.lockOrCreate, strings.Replace(mysqlLockRow, "?, ?, ?", newRow, 1))
	s.findCreated = append(s.findCreated,
		fmt.Sprintf("SELECT IF(claim = %s, token, %s) INTO %s %s FOR UPDATE", newClaim, found, found, row))
	s.checkOthers = append(s.checkOthers, strings.ReplaceAll(check, "?", resource+" AND "+found+" IS NULL"))

	s.claimCreated = append(s.claimCreated,
		fmt.Sprintf("UPDATE leasehold_fence SET claim = _ascii X'%x' WHERE resource = %s AND claim = ''", claim, resource))
	s.check = append(s.check, strings.ReplaceAll(check, "?", resource))
}

// withCounts skips the rollback if all rows are new. It leaves a set of both new and existing rows to
// withVariables.
func (s *snapshotSteps) withCounts(exec ExecFunc, count countFunc) (isDone bool, err error) {
	if err := execAll(exec, slices.Concat(savepoint, s.lockOrCreate)); err != nil {
		return false, err
	}

	var created int64
	for _, statement := range s.claimCreated {
		changed, err := count(statement)
		if err != nil {
			return false, err
		}
		created += changed
	}

	switch int(created) {
	case len(s.claimCreated):
		return true, nil
	case 0:
		return true, execAll(exec, slices.Concat(s.check, rollback))
	}
	return false, execAll(exec, rollback)
}

func (s *snapshotSteps) withVariables() []string {
	return slices.Concat(
		[]string{"SET @leasehold_used = " + mysqlSavepointCount},
		savepoint,
		[]string{"SET @leasehold_used = " + mysqlSavepointCount + " > @leasehold_used"},
		s.lockIfUnused, s.findExisting, s.checkFound, rollback,
		s.lockOrCreate, s.findCreated, s.checkOthers,
	)
}
