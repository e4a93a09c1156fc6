// A compatibility test for fenced transactions. Its arguments are the URLs of PostgreSQL and MariaDB.
// A change that breaks it breaks users' programs.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"

	leasehold "github.com/OWNER/leasehold/clients/go"
	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib"
)

var (
	ctx    = context.Background()
	client = must(leasehold.Connect("memory:"))
)

func main() {
	server := must(url.Parse(os.Args[2]))
	mariadb := must(sql.Open("mysql", fmt.Sprintf("%s@tcp(%s)%s", server.User, server.Host, server.Path)))
	postgres := must(sql.Open("pgx", os.Args[1]))
	conn := must(pgx.Connect(ctx, os.Args[1]))

	check(mariadb, leasehold.MySQLFenceTable, inTransaction(mariadb, (*leasehold.Hold).FenceMySQL))
	check(postgres, leasehold.PostgresFenceTable, inTransaction(postgres, (*leasehold.Hold).FencePostgres))

	must(postgres.Exec("DROP TABLE leasehold_fence"))
	check(postgres, leasehold.PostgresFenceTable, func(hold *leasehold.Hold) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			var _ leasehold.PgxTx[pgconn.CommandTag] = tx
			return leasehold.FencePgx(ctx, hold, tx)
		})
	})

	must(mariadb.Exec("DROP TABLE leasehold_fence"))
	must(postgres.Exec("DROP TABLE leasehold_fence"))
	check(mariadb, leasehold.MySQLFenceTable, inTransaction(mariadb, throughFunction(leasehold.MySQL)))
	check(postgres, leasehold.PostgresFenceTable, inTransaction(postgres, throughFunction(leasehold.Postgres)))

	want(inTransaction(postgres, withColumnPrivileges)(released(client.Lock(ctx, "b"))), nil)
}

// withColumnPrivileges fences as a role that has no privilege on the whole table.
func withColumnPrivileges(hold *leasehold.Hold, ctx context.Context, tx leasehold.Tx) error {
	must(tx.ExecContext(ctx, "CREATE ROLE go_clerk"))
	must(tx.ExecContext(ctx, "GRANT ALL (resource, token, claim) ON leasehold_fence TO go_clerk"))
	must(tx.ExecContext(ctx, "SET LOCAL ROLE go_clerk"))

	return hold.FencePostgres(ctx, tx)
}

func throughFunction(database leasehold.Database) func(*leasehold.Hold, context.Context, leasehold.Tx) error {
	return func(hold *leasehold.Hold, ctx context.Context, tx leasehold.Tx) error {
		var exec leasehold.ExecFunc = func(statement string) error {
			_, err := tx.ExecContext(ctx, statement)
			return err
		}
		return hold.Fence(database, exec)
	}
}

func inTransaction(db *sql.DB, fence func(*leasehold.Hold, context.Context, leasehold.Tx) error) func(*leasehold.Hold) error {
	return func(hold *leasehold.Hold) error {
		tx := must(db.Begin())
		defer tx.Rollback()

		if err := fence(hold, ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	}
}

func check(db *sql.DB, table string, fence func(*leasehold.Hold) error) {
	older := released(client.Lock(ctx, "b"))
	newer := released(client.LockAll(ctx, []string{"b", "a"}))
	reader := released(client.ReadLock(ctx, "c"))

	want(fence(older), leasehold.ErrInvalid)
	must(db.Exec(table))

	want(fence(older), nil)
	want(fence(newer), nil)
	want(fence(newer), nil)
	want(fence(older), leasehold.ErrStale)
	want(fence(reader), leasehold.ErrInvalid)
}

func released(hold *leasehold.Hold, err error) *leasehold.Hold {
	want(must(hold, err).Release(), nil)
	return hold
}

func want(got, expected error) {
	if !errors.Is(got, expected) {
		log.Panicf("got %v, want %v", got, expected)
	}
}

func must[T any](value T, err error) T {
	want(err, nil)
	return value
}
