package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// MinKeep is the least Options.Keep.
const MinKeep = time.Hour

// pointersToBases returns the bases at which a reader can start, oldest first. An empty object store has none.
func (c *client) pointersToBases(ctx context.Context) ([]basePointer, error) {
	bases, err := c.bases(ctx, shortRetries, 0)
	if err != nil {
		return nil, err
	}
	if len(bases) == 0 {
		return c.searchBase(ctx)
	}
	// A writer that was paused for longer than Keep may have created a pointer to a base that had been collected.
	for len(bases) > 1 && bases[0].created.Sub(bases[1].created) >= MinKeep {
		bases = bases[1:]
	}
	return bases, nil
}

// searchBase finds the newest base in an object store without pointers. Either the first writer has not created its pointer yet,
// or the pointers are lost.
func (c *client) searchBase(ctx context.Context) ([]basePointer, error) {
	data, err := c.listIDs(ctx, prefixData, "", "") // first, since a new writer creates them last
	if err != nil {
		return nil, err
	}
	increments, err := c.listIDs(ctx, prefixIncrements, "", "")
	if err != nil {
		return nil, err
	}
	if len(increments) == 0 && len(data) > 0 {
		return nil, damaged(data[0].name(), "the store has no increment that it could belong to")
	}
	if len(increments) == 0 {
		return nil, nil
	}
	for number := increments[len(increments)-1].Number; ; number-- {
		inc, err := c.getIncrement(ctx, number)
		if err != nil {
			return nil, err
		}
		if number == 1 || inc.Manifest != nil {
			return []basePointer{{number: number, asOf: inc.AsOf}}, nil
		}
	}
}

// baseFor returns the index of the base from which a reader reaches a time, or -1 if the time lies before all.
//
// A writer builds a base when its clock has gone back, so between two bases the times only rise. The object store's clock tells
// how long each such stretch has lasted. If the writer's clock has shown the wanted time twice, the first occurrence counts, and
// isBeforeStep is set.
func baseFor(bases []basePointer, wanted int64) (index int, isBeforeStep bool) {
	index = -1
	for i, base := range bases {
		if base.asOf > wanted {
			continue
		}
		if i+1 < len(bases) {
			next := bases[i+1]
			end := base.asOf + next.created.Sub(base.created).Milliseconds()
			hasStep := isStepBack(end, next.asOf)
			if wanted < end && (hasStep || wanted < next.asOf) {
				return i, hasStep
			}
		}
		if index < 0 || base.asOf >= bases[index].asOf {
			index = i
		}
	}
	return index, false
}

func errBeforePast(wanted, first int64) error {
	return fmt.Errorf("%w: the remote copy has nothing of %s; its history begins at %s",
		kafka.ErrInvalidConfig, formatTime(wanted), formatTime(first))
}

func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z") }

// explain adds the last time that can be restored to damage that was met after the head. next is the increment that names the
// damaged object, or nil if that increment cannot be read itself.
func (f *follower) explain(err error, next *increment) error {
	if !errors.Is(err, kafka.ErrCorrupt) || f.head.Number == 0 || f.head.Incomplete {
		return err
	}
	good := f.head.AsOf
	if next != nil {
		good = min(good, next.AsOf-1)
	}
	for _, base := range f.pointers {
		if base.number > f.head.Number && base.asOf == good {
			good-- // a restore would start from that base
		}
	}
	return fmt.Errorf("%w; the last good time is %s", err, formatTime(good))
}

// explainObject is explain for damage in an object that the first base or the manifest needs. It reads back through the copy's past,
// to the increment that has first named the object.
func (f *follower) explainObject(ctx context.Context, damage error) error {
	failed, ok := errors.AsType[objectError](damage)
	if !ok || !errors.Is(damage, kafka.ErrCorrupt) {
		return damage
	}
	for _, base := range slices.Backward(f.pointers) {
		if base.number > f.start {
			continue
		}
		var first *increment
		search := &follower{client: f.client, pointers: f.pointers}
		search.extended = func(inc *increment) error {
			if !slices.ContainsFunc(inc.extents(), func(e extent) bool { return e.objectID == failed.id }) {
				return nil
			}
			first = inc
			return damage
		}
		if err := search.readFrom(ctx, base.number); !errors.Is(err, kafka.ErrCorrupt) {
			break
		}
		if search.head.Number > 0 {
			return search.explain(damage, first)
		}
	}
	return damage
}

// isOvertaken reports whether err may only mean that the objects which the follower needs have been collected. If so, the
// follower can start again from a newer base.
func (f *follower) isOvertaken(ctx context.Context, err error) bool {
	if !errors.Is(err, kafka.ErrCorrupt) || f.start == 0 {
		return false
	}
	bases, _ := f.bases(ctx, longRetries, f.start) // after an error, the damage is reported
	if len(bases) == 0 {
		return false
	}
	if f.until != 0 {
		return bases[0].number > f.start
	}
	return bases[len(bases)-1].number > f.start
}
