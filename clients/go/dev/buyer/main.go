// The Go buyer of the sale, a test in which processes in several languages buy from one stock under
// a lock. suites/languages/sale/buyers.py describes its commands.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
)

var (
	// Purchases use ctx instead of the hold's context, so that only the fence can stop a stale
	// buyer.
	ctx      = context.Background()
	commands = bufio.NewScanner(os.Stdin)

	locks    = must(leasehold.Connect(os.Getenv("LEASEHOLD_URL")))
	postgres = must(pgx.Connect(ctx, os.Getenv("POSTGRES_URL")))
	mariadb  = openMariaDB(must(url.Parse(os.Getenv("MARIADB_URL"))))
	rdb      = redis.NewClient(must(redis.ParseURL(os.Getenv("REDIS_URL"))))
)

func main() {
	for commands.Scan() {
		outcome, err := execute(strings.Split(commands.Text(), " "))
		if errors.Is(err, leasehold.ErrStale) {
			fmt.Println("stale")
		} else {
			fmt.Println(must(outcome, err))
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func openMariaDB(server *url.URL) *sql.DB {
	return must(sql.Open("mysql", fmt.Sprintf("%s@tcp(%s)%s", server.User, server.Host, server.Path)))
}

// pause prints a report, and waits for the next line from the test.
func pause(report ...any) {
	fmt.Println(report...)
	commands.Scan()
}

func execute(command []string) (string, error) {
	verb, store := command[0], command[1]
	if verb == "guide" {
		return "done", guideForRedis(ctx, locks, rdb)
	}

	hold := must(locks.LockAll(ctx, command[3:], leasehold.WithTTL(4*time.Second)))
	defer hold.Release() // whatever it finds, the outcome stands
	pause("locked", hold.Token())

	p := purchase{id: command[2], hold: hold, isFenced: verb == "fenced"}
	switch store {
	case "postgres":
		return p.inPostgres()
	case "mariadb":
		return p.inMariaDB()
	}
	return p.inRedis()
}

type purchase struct {
	id       string
	hold     *leasehold.Hold
	isFenced bool
}

func (p purchase) inPostgres() (string, error) {
	tx := must(postgres.Begin(ctx))
	defer tx.Rollback(ctx)
	if p.isFenced {
		if err := leasehold.FencePgx(ctx, p.hold, tx); err != nil {
			return "", err
		}
	}

	var pieces int
	err := tx.QueryRow(ctx, "SELECT pieces FROM stock").Scan(&pieces)
	pause("read")
	if pieces == 0 {
		return "sold-out", err
	}

	must(tx.Exec(ctx, "UPDATE stock SET pieces = $1", pieces-1))
	must(tx.Exec(ctx, "INSERT INTO ledger VALUES ($1)", p.id))
	return "sold", tx.Commit(ctx)
}

func (p purchase) inMariaDB() (string, error) {
	tx := must(mariadb.Begin())
	defer tx.Rollback()
	if p.isFenced {
		if err := p.hold.FenceMySQL(ctx, tx); err != nil {
			return "", err
		}
	}

	var pieces int
	err := tx.QueryRow("SELECT pieces FROM stock").Scan(&pieces)
	pause("read")
	if pieces == 0 {
		return "sold-out", err
	}

	must(tx.Exec("UPDATE stock SET pieces = ?", pieces-1))
	must(tx.Exec("INSERT INTO ledger VALUES (?)", p.id))
	return "sold", tx.Commit()
}

func (p purchase) inRedis() (string, error) {
	stock := p.hold.FenceValue(eval, "stock").ForLock(p.hold.Name())
	get, set := stock.Get, stock.Set
	if !p.isFenced {
		get = func(ctx context.Context) (string, error) { return rdb.Get(ctx, "stock").Result() }
		set = func(ctx context.Context, value any) error { return rdb.Set(ctx, "stock", value, 0).Err() }
	}

	text, err := get(ctx)
	if err != nil {
		return "", err
	}
	pause("read")
	if text == "0" {
		return "sold-out", nil
	}

	if err := set(ctx, must(strconv.Atoi(text))-1); err != nil {
		return "", err
	}
	return "sold", rdb.RPush(ctx, "ledger", p.id).Err()
}

func eval(ctx context.Context, script string, keys []string, args ...any) (string, error) {
	return rdb.Eval(ctx, script, keys, args...).Text()
}
