package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream/remote"
)

// Point is a time in a copy's past that someone may want to go back to.
type Point struct {
	// Before is the last time whose state is without the event.
	Before time.Time
	// Event says what has happened next. Names in it are quoted.
	Event string
}

// Points reports the deletions, and the changes of the writer, from a time on. It reads every increment since then, oldest first.
// The zero time means the whole past. Errors: those of List; report's.
func Points(ctx context.Context, store remote.Store, since time.Time, report func(Point) error) error {
	c := &client{objects: store}
	bases, err := c.pointersToBases(ctx)
	if err != nil {
		return err
	}
	if len(bases) == 0 {
		return errEmptyStore
	}
	from := int64(0)
	if !since.IsZero() {
		from = kafka.Millis(since)
	}
	first, _ := baseFor(bases, from)

	var broken int64 // the increment that could not be read; the first base after it is a new start
	for _, base := range bases[max(first, 0):] {
		if base.number <= broken {
			continue
		}
		f := &follower{client: c}
		f.extended = func(inc *increment) error {
			if f.head.Number == 0 || f.head.Incomplete || inc.AsOf < from {
				return nil
			}
			return f.reportPoints(ctx, inc, report)
		}
		damage := f.readFrom(ctx, base.number)
		if !errors.Is(damage, kafka.ErrCorrupt) || (f.head.Number == 0 && base == bases[len(bases)-1]) {
			return damage
		}
		broken = max(f.head.Number+1, base.number)
		if err := report(Point{time.UnixMilli(max(f.head.AsOf, base.asOf)), "a gap in the history begins: " + damage.Error()}); err != nil {
			return err
		}
	}
	return nil
}

// reportPoints reports what the increment after the head does.
func (f *follower) reportPoints(ctx context.Context, inc *increment, report func(Point) error) error {
	before := inc.AsOf
	var events []string
	if inc.isClaim() && inc.Rewind {
		events = append(events, "the copy is rewound")
	} else if inc.isClaim() {
		events = append(events, fmt.Sprintf("a writer of rank %d opens", inc.Rank))
	}
	if inc.changes != nil {
		before--
		deletions, err := f.deletionsBy(ctx, inc)
		if err != nil {
			return err
		}
		events = append(events, deletions...)
	}
	for _, event := range events {
		if err := report(Point{time.UnixMilli(before), event}); err != nil {
			return err
		}
	}
	return nil
}

// deletionsBy describes what an increment with changes removes from the head's state, sorted.
func (f *follower) deletionsBy(ctx context.Context, inc *increment) (events []string, err error) {
	// Changes of the metadata name a deleted topic. Its directories may go an increment later, which is too late to go back to.
	if inc.changes.ResetMetadata {
		for _, dir := range inc.changes.Removed {
			topic := dir[:max(strings.LastIndexByte(dir, '-'), 0)]
			events = append(events, meta.Deletion{Kind: meta.TopicDeleted, Name: topic}.Describe(""))
		}
	}
	for dir, change := range inc.changes.Logs {
		if before := f.manifest.Logs[dir]; before != nil && change.ID == nil {
			events = append(events, describeLoss(dir, before, change)...)
		}
	}

	f.forget()
	f.remember(objectID{Number: inc.Number}, inc.body)
	describe := func(d meta.Deletion) {
		for dir, l := range f.manifest.Logs {
			if l.ID == d.Partition {
				events = append(events, d.Describe(dir))
				return
			}
		}
		if d.Kind != meta.RecordsDeleted { // a partition without files has had none
			events = append(events, d.Describe(""))
		}
	}
	if !inc.changes.ResetMetadata { // a snapshot does not tell what it lacks
		err = f.readMetadata(ctx, inc.changes.Metadata, func(changes io.Reader) error { return meta.FindDeletions(changes, describe) })
	}
	slices.Sort(events)
	return slices.Compact(events), err
}

// describeLoss describes the segments that a log loses, and an end that goes back.
func describeLoss(dir string, before *storedLog, change *logChange) (events []string) {
	var bytes int64
	for _, name := range change.Removed {
		if (log.ImageFile{Name: name}).IsSegment() {
			bytes += before.Files[name].Size - change.Files[name].Size
		}
	}
	switch {
	case change.End < before.End:
		events = append(events, fmt.Sprintf("the end of %q goes back from offset %d to %d", dir, before.End, change.End))
	case bytes > 0:
		events = append(events, fmt.Sprintf("retention, compaction or a deletion removes %d bytes of %q", bytes, dir))
	}
	return events
}
