package replica

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/stream/remote"
)

// Summary describes a copy.
type Summary struct {
	Engine   string
	Service  string    // Settings.Name
	From, To time.Time // any time between them can be restored

	// The newest increment.
	Increment, Term, Rank int64
	Released, Sync        bool
	Lease                 time.Duration
	Written               time.Time

	// What a restore of the newest state writes, without the metadata.
	Partitions, Files int
	Bytes             int64
	// Extents counts the pieces of objects that such a restore reads, with those of the metadata.
	Extents int

	// All that the object store has under its prefix.
	Objects     int
	StoredBytes int64

	Bases []BaseInfo // oldest first
}

// BaseInfo describes a base.
type BaseInfo struct {
	Increment int64
	Time      time.Time
}

// List describes the copy in an object store. Errors: kafka.ErrInvalidConfig for an empty object store; those of RestoreTo.
func List(ctx context.Context, store remote.Store) (Summary, error) {
	f := &follower{client: &client{objects: store}}
	if err := f.open(ctx); err != nil {
		return Summary{}, err
	}
	head := &f.head
	if head.Number == 0 {
		return Summary{}, errEmptyStore
	}
	if head.Incomplete {
		return Summary{}, errIncomplete
	}
	h := Summary{
		Engine: head.Engine, Service: head.Service, From: time.UnixMilli(f.firstTime(ctx)), To: time.UnixMilli(head.AsOf),
		Increment: head.Number, Term: head.Term, Rank: head.Rank, Released: head.Released, Sync: head.Sync,
		Lease: head.takeoverDelay(), Written: time.UnixMilli(head.Written), Partitions: len(f.manifest.Logs),
		Extents: len(f.manifest.Metadata),
	}
	for _, l := range f.manifest.Logs {
		h.Files += len(l.Files)
		for _, file := range l.Files {
			h.Bytes += file.Size
			h.Extents += len(file.Extents)
		}
	}

	for _, base := range f.pointers {
		h.Bases = append(h.Bases, BaseInfo{base.number, time.UnixMilli(base.asOf)})
	}

	objects, err := f.list(ctx, longRetries, "", "", "")
	for _, o := range objects {
		h.Objects++
		h.StoredBytes += o.Size
	}
	return h, err
}

// firstTime returns the start of the copy's past in ms. A copy of existing data has none until its first upload has ended.
func (f *follower) firstTime(ctx context.Context) int64 {
	oldest := f.pointers[0]
	for number := int64(1); oldest.number == 1; number++ {
		inc, err := f.getIncrement(ctx, number)
		if err != nil {
			break // it has just been collected, or Verify reports it
		}
		if !inc.Incomplete {
			return inc.AsOf
		}
	}
	return oldest.asOf
}
