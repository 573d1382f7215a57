package replica

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream/remote"
)

// Verified says how much Verify has read.
type Verified struct {
	Objects int
	Bytes   int64
}

// Verify reads every object that a restore to any time in the copy's past could need, and calls report with each damage, which
// matches kafka.ErrCorrupt. An error means that the check is incomplete; see List.
func Verify(ctx context.Context, store remote.Store, report func(damage error)) (Verified, error) {
	v := &verifier{client: &client{objects: store}, report: report, checked: map[extent]bool{}, failed: map[objectID]bool{}}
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
	bases, err := v.pointersToBases(ctx)
	if err != nil {
		return err
	}
	if len(bases) == 0 {
		return errEmptyStore
	}

	var broken int64 // the increment that could not be read; the first base after it is a new start
	for _, base := range bases {
		if base.number <= broken {
			continue
		}
		f := &follower{client: v.client, pointers: bases}
		f.extended = func(inc *increment) error { return v.check(ctx, f, inc) }
		err := f.readFrom(ctx, base.number)
		if err == nil && f.head.Incomplete {
			v.report(errIncomplete)
		}
		if !errors.Is(err, kafka.ErrCorrupt) {
			return err
		}
		broken = max(f.head.Number+1, base.number)
		v.failed[objectID{Number: broken}] = true
		if v.isCollected(ctx, broken) {
			return v.run(ctx)
		}
		v.report(err)
	}
	return nil
}

// isCollected reports whether an increment has left the copy's past meanwhile.
func (v *verifier) isCollected(ctx context.Context, number int64) bool {
	bases, _ := v.pointersToBases(ctx) // after an error, the damage is reported
	return len(bases) > 0 && bases[0].number > number
}

// check reads the extents that an increment names for the first time.
func (v *verifier) check(ctx context.Context, f *follower, inc *increment) error {
	var metadata []extent
	known := v.checked
	switch {
	case inc.manifest != nil:
		metadata = inc.manifest.Metadata
		v.checked = map[extent]bool{}
	case inc.changes != nil:
		metadata = inc.changes.Metadata
	}
	byObject := map[objectID][]extent{}
	for _, e := range inc.extents() {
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
	objects := slices.SortedFunc(maps.Keys(byObject), objectID.compare)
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
	return v.note(ctx, f, inc, f.readMetadata(ctx, metadata, meta.CheckChanges))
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
	if !v.isCollected(ctx, inc.Number) {
		v.report(f.explain(err, inc))
	}
	return nil
}
