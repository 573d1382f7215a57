// Package raftwal adapts hashicorp/raft-wal. It has one partition and always syncs. Its indexes start at 1.
package raftwal

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/runnelmq/runnel/bench/peers/store"
)

type table struct {
	*wal.WAL
	meta  *metadb.BoltMetaDB
	batch []*raft.Log
	read  raft.Log
}

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	meta := new(metadb.BoltMetaDB)
	w, err := wal.Open(c.Dir, wal.WithMetaStore(meta))
	if err != nil {
		return nil, err
	}
	return store.NewLog(&table{WAL: w, meta: meta}, c)
}

// Close also closes the metadata, which the WAL would leave locked.
func (t *table) Close() error { return errors.Join(t.WAL.Close(), t.meta.Close()) }

func (t *table) Write(entries []store.Entry) error {
	for i, e := range entries {
		if i == len(t.batch) {
			t.batch = append(t.batch, new(raft.Log))
		}
		t.batch[i].Index, t.batch[i].Data = uint64(e.Offset+1), e.Data
	}
	return t.StoreLogs(t.batch[:len(entries)])
}

func (t *table) get(offset int64, visit store.Visit) error {
	if err := t.GetLog(uint64(offset+1), &t.read); err != nil {
		return err
	}
	return visit.Joined(t.read.Data, int64(t.read.Index)-1)
}

func (t *table) Read(_ int, from int64, visit store.Visit) error {
	end, err := t.End(0)
	for ; from < end && err == nil; from++ {
		err = t.get(from, visit)
	}
	return err
}

func (t *table) End(int) (int64, error) {
	last, err := t.LastIndex()
	return int64(last), err
}

func (t *table) Getter() (store.Get, error) { return t.get, nil }
