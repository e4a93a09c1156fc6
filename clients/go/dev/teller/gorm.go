//go:build long

package main

import (
	"context"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

func init() {
	layers["gorm"] = func(s server) layer { return openGORM(s, &gorm.Config{}) }
	layers["gorm-translated"] = func(s server) layer { return openGORM(s, &gorm.Config{TranslateError: true}) }
}

type gormLayer struct {
	db       *gorm.DB
	database leasehold.Database
}

func openGORM(s server, config *gorm.Config) layer {
	config.Logger = logger.Discard // the default writes to the teller's output

	dialector := postgres.Open(s.source)
	if s.database == leasehold.MySQL {
		dialector = mysql.Open(s.source)
	}
	return gormLayer{must(gorm.Open(dialector, config)), s.database}
}

func (l gormLayer) example(ctx context.Context, client locker) error {
	db := l.db
	database := l.database
	withdraw := withdrawWithGORM

	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		return db.WithContext(context.WithoutCancel(ctx)).Transaction(func(tx *gorm.DB) error {
			if err := hold.Fence(database, func(sql string) error { return tx.Exec(sql).Error }); err != nil {
				return err
			}
			return withdraw(tx)
		})
	})
	return err
}

func (l gormLayer) transaction(_ context.Context, work func(handle) error) error {
	return l.db.Transaction(func(tx *gorm.DB) error { return work(l.handleOf(tx)) })
}

func (l gormLayer) outside(_ context.Context, work func(handle) error) error {
	return work(l.handleOf(l.db))
}

func (l gormLayer) handleOf(tx *gorm.DB) handle {
	exec := func(sql string) error { return tx.Exec(sql).Error }

	return handle{
		fence:    func(hold *leasehold.Hold) error { return hold.Fence(l.database, exec) },
		withdraw: func() error { return withdrawWithGORM(tx) },
		exec:     exec,
	}
}

func withdrawWithGORM(tx *gorm.DB) error {
	var account struct{ ID, Balance int }
	if err := tx.Table("account").Take(&account, 7).Error; err != nil {
		return err
	}
	return tx.Table("account").Where("id = ?", 7).Update("balance", account.Balance-10).Error
}
