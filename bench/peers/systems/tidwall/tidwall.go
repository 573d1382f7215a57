// Package tidwall adapts tidwall/wal: a log for each partition. Its indexes start at 1.
package tidwall

import (
	"context"
	"errors"
	"path/filepath"
	"strconv"

	"github.com/tidwall/wal"

	"github.com/runnelmq/runnel/bench/store"
)

type partition struct {
	*wal.Log
	batch wal.Batch
	dirty bool
}

type table []*partition

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	var t table
	for p := range c.Partitions {
		l, err := wal.Open(filepath.Join(c.Dir, strconv.Itoa(p)),
			&wal.Options{NoSync: !c.Synced, NoCopy: c.Borrow, SegmentCacheSize: 12})
		if err != nil {
			return nil, errors.Join(err, t.Close())
		}
		t = append(t, &partition{Log: l})
	}
	return store.NewLog(t, c)
}

func (t table) Close() (err error) {
	for _, p := range t {
		err = errors.Join(err, p.Close())
	}
	return err
}

// Divided lets the callers of different partitions sync at once.
func (table) Divided() {}

func (t table) Write(entries []store.Entry) error {
	for _, e := range entries {
		p := t[e.Partition]
		p.batch.Write(uint64(e.Offset+1), e.Data)
		p.dirty = true
	}
	for _, e := range entries {
		if p := t[e.Partition]; p.dirty {
			p.dirty = false
			if err := p.WriteBatch(&p.batch); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *partition) get(offset int64, visit store.Visit) error {
	data, err := p.Read(uint64(offset + 1))
	if err != nil {
		return err
	}
	return visit.Joined(data, offset)
}

func (t table) Read(partition int, from int64, visit store.Visit) error {
	end, err := t.End(partition)
	for ; from < end && err == nil; from++ {
		err = t[partition].get(from, visit)
	}
	return err
}

func (t table) End(partition int) (int64, error) {
	last, err := t[partition].LastIndex()
	return int64(last), err
}

func (t table) Getter() (store.Get, error) { return t[0].get, nil }
