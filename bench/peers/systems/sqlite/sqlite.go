// Package sqlite adapts SQLite in pure Go: one table whose rowid is the partition and the offset.
package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"sync"

	_ "modernc.org/sqlite" // the driver

	"github.com/runnelmq/runnel/bench/store"
)

type table struct {
	*sql.DB
	insert, scan, get *sql.Stmt
	borrow            bool
	writing           sync.Mutex // SQLite has one writer, and its busy handler would sleep
}

// OpenDB opens a database in WAL mode and applies the schema.
func OpenDB(c store.Config, schema string) (*sql.DB, error) {
	level := "off"
	if c.Synced {
		level = "full"
	}
	db, err := sql.Open("sqlite", filepath.Join(c.Dir, "db")+"?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)"+
		"&_pragma=mmap_size(1073741824)&_pragma=fullfsync(on)&_pragma=synchronous("+level+")")
	if err != nil {
		return nil, err
	}
	if _, err := db.Exec(schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	db, err := OpenDB(c, "create table if not exists log (id integer primary key, data blob not null)")
	if err != nil {
		return nil, err
	}
	t := &table{DB: db, borrow: c.Borrow}
	for stmt, query := range map[**sql.Stmt]string{
		&t.insert: "insert into log values (?, ?)",
		&t.scan:   "select id, data from log where id >= ? and id < ? order by id",
		&t.get:    "select data from log where id = ?",
	} {
		if *stmt, err = db.Prepare(query); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	return store.NewLog(t, c)
}

func firstID(partition int) int64 { return int64(partition) << 40 }

func insert(stmt *sql.Stmt, entries []store.Entry) error {
	for _, e := range entries {
		if _, err := stmt.Exec(firstID(e.Partition)+e.Offset, e.Data); err != nil {
			return err
		}
	}
	return nil
}

func (t *table) Write(entries []store.Entry) error {
	t.writing.Lock()
	defer t.writing.Unlock()
	if len(entries) == 1 {
		return insert(t.insert, entries)
	}
	tx, err := t.Begin()
	if err != nil {
		return err
	}
	if err := insert(tx.Stmt(t.insert), entries); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func (t *table) Read(partition int, from int64, visit store.Visit) error {
	rows, err := t.scan.Query(firstID(partition)+from, firstID(partition+1))
	if err != nil {
		return err
	}
	defer rows.Close()
	var id int64
	var data sql.RawBytes
	copier := store.Copier{Borrow: t.borrow}
	for rows.Next() {
		if err := rows.Scan(&id, &data); err != nil {
			return err
		}
		if err := visit.Joined(copier.Copy(data), id-firstID(partition)); err != nil {
			return err
		}
	}
	return rows.Err()
}

func (t *table) End(partition int) (end int64, err error) {
	err = t.QueryRow("select coalesce(max(id) + 1 - ?1, 0) from log where id >= ?1 and id < ?2",
		firstID(partition), firstID(partition+1)).Scan(&end)
	return end, err
}

func (t *table) Getter() (store.Get, error) {
	return func(offset int64, visit store.Visit) error {
		var data []byte
		if err := t.get.QueryRow(offset).Scan(&data); err != nil {
			return err
		}
		return visit.Joined(data, offset)
	}, nil
}
