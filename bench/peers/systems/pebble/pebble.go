// Package pebble adapts pebble: the key is the partition and the offset.
package pebble

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/bench/store"
)

type table struct {
	*pebble.DB
	options *pebble.WriteOptions
	borrow  bool
}

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	o := &pebble.Options{
		Logger: quiet{pebble.DefaultLogger}, FormatMajorVersion: pebble.FormatNewest,
		MemTableSize: 64 << 20, CacheSize: 256 << 20,
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	db, err := pebble.Open(c.Dir, o)
	if err != nil {
		return nil, err
	}
	return store.NewLog(table{db, &pebble.WriteOptions{Sync: c.Synced}, c.Borrow}, c)
}

func key(partition int, offset int64) []byte {
	k := make([]byte, 12)
	binary.BigEndian.PutUint32(k, uint32(partition))
	binary.BigEndian.PutUint64(k[4:], uint64(offset))
	return k
}

func offsetOf(key []byte) int64 { return int64(binary.BigEndian.Uint64(key[4:])) }

func (t table) Write(entries []store.Entry) error {
	b := t.NewBatch()
	defer b.Close()
	for _, e := range entries {
		if err := b.Set(key(e.Partition, e.Offset), e.Data, nil); err != nil {
			return err
		}
	}
	return b.Commit(t.options)
}

func (t table) WriteShared(e store.Entry) error {
	return t.Set(key(e.Partition, e.Offset), e.Data, t.options)
}

// Persist syncs, because pebble has no other way to wait for its log writer.
func (t table) Persist() error { return t.LogData(nil, pebble.Sync) }

func (t table) iter(partition int, from int64) (*pebble.Iterator, error) {
	return t.NewIter(&pebble.IterOptions{LowerBound: key(partition, from), UpperBound: key(partition+1, 0)})
}

func (t table) Read(partition int, from int64, visit store.Visit) error {
	it, err := t.iter(partition, from)
	if err != nil {
		return err
	}
	copier := store.Copier{Borrow: t.borrow}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		err = visit.Joined(copier.Copy(it.Value()), offsetOf(it.Key()))
	}
	return errors.Join(err, it.Close())
}

func (t table) End(partition int) (end int64, err error) {
	it, err := t.iter(partition, 0)
	if err != nil {
		return 0, err
	}
	if it.Last() {
		end = offsetOf(it.Key()) + 1
	}
	return end, it.Close()
}

func (t table) Getter() (store.Get, error) {
	return func(offset int64, visit store.Visit) error {
		data, closer, err := t.Get(key(0, offset))
		if err != nil {
			return err
		}
		defer closer.Close()
		return visit.Joined(bytes.Clone(data), offset)
	}, nil
}
