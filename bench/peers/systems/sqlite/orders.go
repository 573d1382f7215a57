package sqlite

import (
	"context"
	"database/sql"

	"github.com/runnelmq/runnel/bench/store"
)

// OpenOrders opens an application's database, with one connection and a table of orders.
func OpenOrders(c store.Config) (*sql.DB, error) {
	db, err := OpenDB(c, "create table if not exists orders (id integer primary key, item text not null)")
	if err == nil {
		db.SetMaxOpenConns(1)
	}
	return db, err
}

// Order commits a row of the application together with what enqueue writes.
func Order(ctx context.Context, db *sql.DB, enqueue func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "insert into orders (item) values ('lamp')"); err != nil {
		return err
	}
	if err := enqueue(tx); err != nil {
		return err
	}
	return tx.Commit()
}
