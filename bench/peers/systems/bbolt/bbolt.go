// Package bbolt adapts bbolt: a bucket for each partition, keyed by offset.
package bbolt

import (
	"bytes"
	"context"
	"encoding/binary"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/runnelmq/runnel/bench/store"
)

type table struct {
	*bolt.DB
	borrow bool
}

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	db, err := openDB(c)
	if err != nil {
		return nil, err
	}
	return store.NewLog(table{db, c.Borrow}, c)
}

func openDB(c store.Config) (*bolt.DB, error) {
	db, err := bolt.Open(filepath.Join(c.Dir, "db"), 0o600, &bolt.Options{
		NoSync: !c.Synced, NoGrowSync: !c.Synced, FreelistType: bolt.FreelistMapType, InitialMmapSize: 1 << 30,
	})
	if err == nil {
		// By default Batch would wait 10 ms for callers that do not exist.
		db.MaxBatchSize, db.MaxBatchDelay = c.Callers, time.Millisecond
	}
	return db, err
}

func number[T int | int64 | uint64](n T) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(n))
}

func put(tx *bolt.Tx, entries ...store.Entry) (err error) {
	var b *bolt.Bucket
	for i, e := range entries {
		if i == 0 || e.Partition != entries[i-1].Partition {
			if b, err = tx.CreateBucketIfNotExists(number(e.Partition)); err != nil {
				return err
			}
			b.FillPercent = 1 // keys only grow
		}
		if err := b.Put(number(e.Offset), e.Data); err != nil {
			return err
		}
	}
	return nil
}

func (t table) Write(entries []store.Entry) error {
	return t.Update(func(tx *bolt.Tx) error { return put(tx, entries...) })
}

func (t table) WriteShared(e store.Entry) error {
	return t.Batch(func(tx *bolt.Tx) error { return put(tx, e) })
}

// view calls read with the bucket of a partition, if it has one.
func (t table) view(partition int, read func(*bolt.Bucket) error) error {
	return t.View(func(tx *bolt.Tx) error {
		if b := tx.Bucket(number(partition)); b != nil {
			return read(b)
		}
		return nil
	})
}

func (t table) Read(partition int, from int64, visit store.Visit) error {
	return t.view(partition, func(b *bolt.Bucket) error {
		c, copier := b.Cursor(), store.Copier{Borrow: t.borrow}
		for k, v := c.Seek(number(from)); k != nil; k, v = c.Next() {
			if err := visit.Joined(copier.Copy(v), int64(binary.BigEndian.Uint64(k))); err != nil {
				return err
			}
		}
		return nil
	})
}

func (t table) End(partition int) (end int64, err error) {
	err = t.view(partition, func(b *bolt.Bucket) error {
		k, _ := b.Cursor().Last()
		end = int64(binary.BigEndian.Uint64(k)) + 1
		return nil
	})
	return end, err
}

func (t table) Getter() (store.Get, error) {
	return func(offset int64, visit store.Visit) error {
		return t.view(0, func(b *bolt.Bucket) error { return visit.Joined(bytes.Clone(b.Get(number(offset))), offset) })
	}, nil
}
