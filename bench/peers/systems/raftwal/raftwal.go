// Package raftwal adapts hashicorp/raft-wal. All partitions share one log, and an entry's term is its partition.
// It always syncs. Its indexes start at 1.
package raftwal

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/runnelmq/runnel/bench/store"
)

type table struct {
	*wal.WAL
	meta    *metadb.BoltMetaDB
	batch   []*raft.Log
	read    raft.Log
	indexes [][]uint64 // of the records of each partition; nil if there is only one
}

// Open is a store.Open.
func Open(_ context.Context, c store.Config) (store.Log, error) {
	meta := new(metadb.BoltMetaDB)
	w, err := wal.Open(c.Dir, wal.WithMetaStore(meta))
	if err != nil {
		return nil, err
	}
	t := &table{WAL: w, meta: meta}
	if c.Partitions > 1 {
		if err := t.findPartitions(c.Partitions); err != nil {
			return nil, errors.Join(err, t.Close())
		}
	}
	return store.NewLog(t, c)
}

// findPartitions reads the whole log, since nothing else says where a partition's records are.
func (t *table) findPartitions(partitions int) error {
	t.indexes = make([][]uint64, partitions)
	last, err := t.LastIndex()
	if err != nil {
		return err
	}
	for index := uint64(1); index <= last; index++ {
		if err := t.GetLog(index, &t.read); err != nil {
			return err
		}
		t.indexes[t.read.Term] = append(t.indexes[t.read.Term], index)
	}
	return nil
}

// Close also closes the metadata, which the WAL would leave locked.
func (t *table) Close() error { return errors.Join(t.WAL.Close(), t.meta.Close()) }

func (t *table) Write(entries []store.Entry) error {
	last, err := t.LastIndex()
	if err != nil {
		return err
	}
	for i, e := range entries {
		if i == len(t.batch) {
			t.batch = append(t.batch, new(raft.Log))
		}
		last++
		*t.batch[i] = raft.Log{Index: last, Term: uint64(e.Partition), Data: e.Data}
		if t.indexes != nil {
			t.indexes[e.Partition] = append(t.indexes[e.Partition], last)
		}
	}
	return t.StoreLogs(t.batch[:len(entries)])
}

func (t *table) get(partition int, offset int64, visit store.Visit) error {
	index := uint64(offset + 1)
	if t.indexes != nil {
		index = t.indexes[partition][offset]
	}
	if err := t.GetLog(index, &t.read); err != nil {
		return err
	}
	return visit.Joined(t.read.Data, offset)
}

func (t *table) Read(partition int, from int64, visit store.Visit) error {
	end, err := t.End(partition)
	for ; from < end && err == nil; from++ {
		err = t.get(partition, from, visit)
	}
	return err
}

func (t *table) End(partition int) (int64, error) {
	if t.indexes != nil {
		return int64(len(t.indexes[partition])), nil
	}
	last, err := t.LastIndex()
	return int64(last), err
}

func (t *table) Getter() (store.Get, error) {
	return func(offset int64, visit store.Visit) error { return t.get(0, offset, visit) }, nil
}
