package meta

import (
	"context"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// This file keeps pebble's large types out of the fields and the methods of this package's types.
//
// For each package, Go compiles all methods of every generic type that the package can reach, even through unexported fields
// and methods (golang/go#56718). Pebble's database, iterators and batches reach hundreds of those methods, and each package of
// a user that holds an engine would take seconds to compile. Functions and local variables may use any type of pebble.
// TestGenericMethodsInReach in tests/lint counts what is left.

// reader is a database, or a snapshot of one.
type reader interface {
	Get(key []byte) (value []byte, closer io.Closer, err error)
	// Iterate returns an iterator over the keys in [from, to), and keeps both. nil is no bound.
	Iterate(from, to []byte) (iterator, error)
	Close() error
}

// database is a *pebble.DB. The methods without a comment are pebble's.
type database interface {
	reader
	Set(key, value []byte, o *pebble.WriteOptions) error
	LogData(data []byte, o *pebble.WriteOptions) error
	Apply(b writeBatch, o *pebble.WriteOptions) error
	ApplyNoSyncWait(b writeBatch, o *pebble.WriteOptions) error
	Flush() error
	Compact(ctx context.Context, from, to []byte, parallelize bool) error
	EstimateDiskUsage(from, to []byte) (uint64, error)
	TableFormat() sstable.TableFormat
	Ingest(ctx context.Context, tables []string) error
	// IngestAndExcise replaces all keys by those of a table file.
	IngestAndExcise(table string) error
	// NewSnapshot returns a view of the database at this instant. The caller closes it.
	NewSnapshot() reader
	// Tables lists the table files, oldest first.
	Tables() ([]tableInfo, error)
	// Usage returns the part of pebble's metrics that the store acts on.
	Usage() usage
}

// iterator is a *pebble.Iterator.
type iterator interface {
	First() bool
	SeekGE(key []byte) bool
	Next() bool
	Last() bool
	Prev() bool
	Valid() bool
	Key() []byte
	Value() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// asIterator converts the results of pebble's NewIter. It returns a nil interface on an error, and not one that holds a nil pointer.
func asIterator(it *pebble.Iterator, err error) (iterator, error) {
	if err != nil {
		return nil, err
	}
	return it, nil
}

// tableInfo describes one of the database's table files.
type tableInfo struct {
	name string
	keys span
}

// usage says what the database holds, and what it does in the background.
type usage struct {
	tableBytes     int64
	logBytes       int64 // of the changes that are in no table yet
	memTables      int64
	compactions    int64 // in progress
	obsoleteTables int64 // not deleted yet
}

// pebbleDatabase implements database.
type pebbleDatabase struct{ *pebble.DB }

func (d pebbleDatabase) Iterate(from, to []byte) (iterator, error) {
	return asIterator(d.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to}))
}

func (d pebbleDatabase) Apply(b writeBatch, o *pebble.WriteOptions) error {
	return d.DB.Apply(pebbleBatchOf(b), o)
}

func (d pebbleDatabase) ApplyNoSyncWait(b writeBatch, o *pebble.WriteOptions) error {
	return d.DB.ApplyNoSyncWait(pebbleBatchOf(b), o)
}

func (d pebbleDatabase) IngestAndExcise(table string) error {
	everything := pebble.KeyRange{Start: allKeys.From, End: allKeys.To}
	_, err := d.DB.IngestAndExcise(context.Background(), []string{table}, nil, nil, everything)
	return err
}

func (d pebbleDatabase) NewSnapshot() reader { return pebbleSnapshot{d.DB.NewSnapshot()} }

func (d pebbleDatabase) Tables() (tables []tableInfo, _ error) {
	levels, err := d.SSTables()
	if err != nil {
		return nil, err
	}
	for _, level := range slices.Backward(levels) {
		for _, t := range level { // level 0 is sorted by age; tables of other levels do not overlap
			// No table is virtual: the only excision covers all keys, and deletion hints need table statistics.
			keys := span{t.Smallest.UserKey, keyAfter(t.Largest.UserKey)}
			tables = append(tables, tableInfo{name: t.BackingSSTNum.String() + ".sst", keys: keys})
		}
	}
	return tables, nil
}

func (d pebbleDatabase) Usage() usage {
	m := d.Metrics()
	return usage{
		tableBytes:     m.Total().TablesSize,
		logBytes:       int64(m.WAL.Size),
		memTables:      m.MemTable.Count,
		compactions:    m.Compact.NumInProgress,
		obsoleteTables: m.Table.ObsoleteCount,
	}
}

// pebbleSnapshot implements reader.
type pebbleSnapshot struct{ *pebble.Snapshot }

func (s pebbleSnapshot) Iterate(from, to []byte) (iterator, error) {
	return asIterator(s.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to}))
}

// writeBatch is a *pebble.Batch. It is not an interface, through which every key would escape to the heap. Its methods are not
// inlined, because that would carry pebble's type into the packages that call them.
type writeBatch struct{ batch any }

func pebbleBatchOf(b writeBatch) *pebble.Batch { return b.batch.(*pebble.Batch) }

// newBatch allocates a Batch together with pebble's.
//
//go:noinline
func newBatch(s *Store) *Batch {
	both := new(struct {
		own    Batch
		pebble pebble.Batch
	})
	both.own = Batch{s: s, b: writeBatch{&both.pebble}}
	return &both.own
}

// Adding a key to a batch in memory cannot fail.

//go:noinline
func (b writeBatch) Set(key, value []byte) { _ = pebbleBatchOf(b).Set(key, value, nil) }

//go:noinline
func (b writeBatch) Delete(key []byte) { _ = pebbleBatchOf(b).Delete(key, nil) }

//go:noinline
func (b writeBatch) DeleteRange(from, to []byte) { _ = pebbleBatchOf(b).DeleteRange(from, to, nil) }

//go:noinline
func (b writeBatch) Empty() bool { return pebbleBatchOf(b).Empty() }

//go:noinline
func (b writeBatch) Repr() []byte { return pebbleBatchOf(b).Repr() }

//go:noinline
func (b writeBatch) SyncWait() error { return pebbleBatchOf(b).SyncWait() }
