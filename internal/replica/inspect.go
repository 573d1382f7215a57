package replica

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/stream/remote"
)

// History describes a copy.
type History struct {
	Engine   string
	From, To time.Time // any time between them can be restored

	// The newest increment.
	Increment, Term, Rank int64
	Released, Sync        bool
	Lease                 time.Duration
	Written               time.Time

	// What a restore of the newest state writes, without the metadata.
	Partitions, Files int
	Bytes             int64

	// All that the store has under its prefix.
	Objects     int
	StoredBytes int64

	Bases []BaseInfo // oldest first
}

// BaseInfo describes a base.
type BaseInfo struct {
	Increment int64
	Time      time.Time
}

// List describes the copy in a store. Errors: kafka.ErrInvalidConfig for an empty store; those of RestoreTo.
func List(ctx context.Context, store remote.Store) (History, error) {
	f := &follower{reader: reader{client: &client{store: store}}}
	if err := f.open(ctx); err != nil {
		return History{}, err
	}
	head := &f.head
	if head.Number == 0 {
		return History{}, errEmptyStore
	}
	h := History{
		Engine: head.Engine, From: time.UnixMilli(f.base.asOf), To: time.UnixMilli(head.AsOf),
		Increment: head.Number, Term: head.Term, Rank: head.Rank, Released: head.Released, Sync: head.Sync,
		Lease: head.lease(), Written: time.UnixMilli(head.Written), Partitions: len(f.manifest.Logs),
	}
	for _, l := range f.manifest.Logs {
		h.Files += len(l.Files)
		for _, file := range l.Files {
			h.Bytes += file.Size
		}
	}

	objects, err := f.list(ctx, patiently, "", "", "")
	for _, o := range objects {
		h.Objects++
		h.StoredBytes += o.Size
		if base, ok := parseBasePointer(o); ok {
			h.Bases = append(h.Bases, BaseInfo{base.number, time.UnixMilli(base.asOf)})
		}
	}
	if len(h.Bases) > 0 {
		h.From = h.Bases[0].Time
	}
	return h, err
}

// Verified says how much Verify has read.
type Verified struct {
	Objects int
	Bytes   int64
}

// Verify reads every object that a restore to any time in the history could need, and calls report with each damage, which
// matches kafka.ErrCorrupt. An error means that the check is incomplete; see List.
func Verify(ctx context.Context, store remote.Store, report func(damage error)) (Verified, error) {
	v := &verifier{client: &client{store: store}, report: report, checked: map[extent]bool{}, failed: map[objectID]bool{}}
	err := v.run(ctx)
	return Verified{Objects: int(v.gets.Load()), Bytes: v.received.Load()}, err
}

// verifier is one call of Verify.
type verifier struct {
	*client
	report  func(damage error)
	checked map[extent]bool   // those that the last base or an increment after it names
	failed  map[objectID]bool // reported already
}

func (v *verifier) run(ctx context.Context) error {
	bases, err := v.bases(ctx, patiently, 0)
	if err != nil {
		return err
	}
	starts := []int64{0} // without a pointer, the chain is read from its first increment
	if len(bases) > 0 {
		starts = nil
	}
	for _, base := range bases {
		starts = append(starts, base.number)
	}

	for len(starts) > 0 {
		head, err := v.readFrom(ctx, starts[0])
		switch {
		case err == nil && head == 0:
			return errEmptyStore
		case !errors.Is(err, kafka.ErrCorrupt):
			return err
		}
		v.reportUnlessCollected(ctx, max(head, starts[0]), err)
		// The chain can be read again from the first base after the break.
		reached := max(head+1, starts[0])
		starts = slices.DeleteFunc(starts, func(start int64) bool { return start <= reached })
	}
	return nil
}

// reportUnlessCollected reports damage that was met at an increment, unless the history has moved past that meanwhile.
func (v *verifier) reportUnlessCollected(ctx context.Context, number int64, damage error) {
	bases, _ := v.bases(ctx, patiently, 0) // after an error, the damage is reported
	if len(bases) == 0 || bases[0].number <= max(number, 1) {
		v.report(damage)
	}
}

// readFrom checks the chain from a base on, or from nothing for 0. It returns the number of the last increment that it could
// follow.
func (v *verifier) readFrom(ctx context.Context, start int64) (head int64, err error) {
	f := &follower{reader: reader{client: v.client}, before: map[objectID]int64{}}
	if start > 0 {
		base, err := f.loadBase(ctx, start)
		if err == nil {
			err = v.check(ctx, f, base)
		}
		if err == nil {
			err = f.extend(base)
		}
		if err != nil {
			return 0, err
		}
	}
	f.extended = func(inc *increment) error { return v.check(ctx, f, inc) }
	err = f.readListed(ctx)
	return f.head.Number, err
}

// check reads the extents that an increment names for the first time.
func (v *verifier) check(ctx context.Context, f *follower, inc *increment) error {
	var named, metadata []extent
	known := v.checked
	switch {
	case inc.manifest != nil:
		named = inc.manifest.extents()
		metadata = inc.manifest.Metadata
		v.checked = map[extent]bool{}
	case inc.changes != nil:
		named = inc.changes.extents()
		metadata = inc.changes.Metadata
	}
	byObject := map[objectID][]extent{}
	for _, e := range named {
		if !known[e] {
			byObject[e.objectID] = append(byObject[e.objectID], e)
		}
		v.checked[e] = true
	}

	f.forget()
	f.remember(objectID{Number: inc.Number}, inc.body)
	type result struct {
		body []byte
		err  error
	}
	fetch := func(ctx context.Context, id objectID) (result, error) {
		body, err := f.body(ctx, id)
		return result{body, err}, nil
	}
	objects := slices.SortedFunc(maps.Keys(byObject), func(a, b objectID) int { return strings.Compare(a.name(), b.name()) })
	err := inOrder(ctx, objects, parallelData, fetch, func(id objectID, r result) error {
		for _, e := range byObject[id] {
			if r.err == nil {
				_, r.err = e.in(r.body)
			}
		}
		return v.note(ctx, f, inc, r.err)
	})
	if err != nil {
		return err
	}
	return v.note(ctx, f, inc, f.decompress(ctx, metadata, inc, meta.CheckChanges))
}

// note reports damage in what an increment names, once for each object. It returns any other error.
func (v *verifier) note(ctx context.Context, f *follower, inc *increment, err error) error {
	if !errors.Is(err, kafka.ErrCorrupt) {
		return err
	}
	if failed, ok := errors.AsType[objectError](err); ok {
		if v.failed[failed.id] {
			return nil
		}
		v.failed[failed.id] = true
	}
	v.reportUnlessCollected(ctx, inc.Number, f.explain(err))
	return nil
}
