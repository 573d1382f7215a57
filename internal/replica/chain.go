package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// chain is the state of a copy after an increment.
type chain struct {
	head     header // zero if the store is empty
	digest   string // of the head
	manifest *manifest

	// What decides when the next base is due.
	weight, baseWeight int64
	base               basePointer // the last one, without the store's time
	steppedBack        bool        // the writer's clock has gone back since, so that a search by time needs a new start
	resets             int         // of the metadata stream
}

// A reader pays for each request and each extent as for so many bytes.
const (
	incrementWeight = 64 << 10
	extentWeight    = 1 << 10
)

// clockTolerance is how far clocks may differ, or go back, before that counts as a step.
const clockTolerance = 10 * time.Second

// isStepBack compares two readings of a clock, in ms.
func isStepBack(first, second int64) bool { return second < first-clockTolerance.Milliseconds() }

// extend makes a loaded increment the head. After an error the chain must not be used.
func (c *chain) extend(inc *increment) error {
	switch {
	case inc.manifest != nil:
		c.manifest = inc.manifest
		c.weight = 0
		c.baseWeight = lengthOf(c.manifest.Metadata) + extentWeight*int64(len(c.manifest.extents()))
		c.base = basePointer{number: inc.Number, asOf: inc.AsOf}
		c.steppedBack = false
	case inc.Number == 1:
		c.manifest = newManifest()
		c.manifest.Purged = inc.Written
		c.base = basePointer{number: inc.Number, asOf: inc.AsOf}
	default:
		c.weight += incrementWeight + int64(inc.size)
		c.steppedBack = c.steppedBack || isStepBack(c.head.AsOf, inc.AsOf)
	}

	if changes := inc.changes; changes != nil {
		if err := c.manifest.apply(changes); err != nil {
			return damaged(incrementName(inc.Number), err.Error())
		}
		c.weigh(changes)
	}
	if inc.isClaim() {
		c.manifest.Claims = append(c.manifest.Claims, inc.Number)
	}
	c.head = inc.header
	c.digest = inc.digest
	return nil
}

// weigh counts the extents of changes, and their bytes in temporary objects.
func (c *chain) weigh(changes *changes) {
	extents := changes.extents()
	if changes.ResetMetadata {
		c.resets++
		c.baseWeight = max(c.baseWeight, lengthOf(changes.Metadata)) // a base would only send it again
		extents = extents[len(changes.Metadata):]
	}
	for _, e := range extents {
		c.weight += extentWeight
		if e.Term != 0 && e.Of == 0 {
			c.weight += e.Length
		}
	}
}

// follower reads a chain from the store. It is not safe for concurrent use.
type follower struct {
	reader
	chain
	start int64 // the base at which it has begun
	// until is the last header.AsOf that it accepts; 0: any. stopped says that it has met a later one.
	until   int64
	stopped bool
	// extended is called with each increment after the first, before the manifest changes. It may be nil.
	extended func(*increment) error
	// before has, for objects that were first named after the last base, the time of the state that does without them.
	before map[objectID]int64
}

// open reads the chain from a base on: the newest, or the newest that until allows. The head of an empty store is zero.
func (f *follower) open(ctx context.Context) error {
	f.chain = chain{}
	f.before = map[objectID]int64{}
	f.forget()
	bases, err := f.bases(ctx, briefly, 0)
	if err != nil {
		return err
	}
	if len(bases) == 0 { // the first writer may not have got to its pointer
		f.start = 1
		return f.readListed(ctx)
	}

	f.start = 0
	for _, base := range bases {
		if f.until == 0 || base.asOf <= f.until {
			f.start = base.number
		}
	}
	if f.start == 0 {
		return errBeforeHistory(f.until, bases[0].asOf)
	}
	if err := f.startAt(ctx, f.start); err != nil {
		return err
	}
	return f.readListed(ctx)
}

func errBeforeHistory(wanted, first int64) error {
	return fmt.Errorf("%w: the remote copy has nothing of %s; its history begins at %s",
		kafka.ErrInvalidConfig, formatTime(wanted), formatTime(first))
}

func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z") }

func (f *follower) startAt(ctx context.Context, base int64) error {
	inc, err := f.loadBase(ctx, base)
	if err != nil {
		return err
	}
	return f.extend(inc)
}

// readListed reads all increments that a listing shows after the head. A gap among them is damage.
func (f *follower) readListed(ctx context.Context) error {
	numbers, err := f.incrementsAfter(ctx, briefly, f.head.Number)
	if err != nil {
		return err
	}
	for i := range numbers {
		numbers[i] = f.head.Number + 1 + int64(i) // a listing may skip what is created while it runs
	}
	err = inOrder(ctx, numbers, parallelIncrements, f.getIncrement, func(_ int64, inc *increment) error {
		return f.accept(ctx, inc)
	})
	if errors.Is(err, errLater) {
		return nil
	}
	return f.explain(err)
}

// sequentialReads is how many increments poll asks for one by one, before it takes itself to be far behind.
const sequentialReads = 16

// poll reads the increments that follow the head without a gap.
func (f *follower) poll(ctx context.Context) error {
	for range sequentialReads {
		number := f.head.Number + 1
		object, err := f.get(ctx, briefly, incrementName(number))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		var inc *increment
		if err == nil {
			inc, err = decodeIncrement(number, object)
		}
		if err == nil {
			err = f.accept(ctx, inc)
		}
		if err != nil {
			return f.explain(err)
		}
	}
	return f.readListed(ctx)
}

// errLater ends reading at an increment that until does not allow.
var errLater = errors.New("the increment is too late")

// accept makes the next increment the head.
func (f *follower) accept(ctx context.Context, inc *increment) error {
	if f.until != 0 && inc.AsOf > f.until {
		if f.head.Number == 0 {
			return errBeforeHistory(f.until, inc.AsOf)
		}
		f.stopped = true
		return errLater
	}
	hasNewTerm := inc.Term != f.head.Term
	if inc.Previous != f.digest || hasNewTerm != inc.isClaim() || f.head.Number > 0 && inc.Engine != f.head.Engine {
		return damaged(incrementName(inc.Number), "it does not follow the increment before it")
	}
	if err := f.load(ctx, inc); err != nil {
		return err
	}
	if f.extended != nil {
		if err := f.extended(inc); err != nil {
			return err
		}
	}

	if inc.manifest != nil {
		clear(f.before)
	}
	if inc.changes != nil {
		f.remember(objectID{Number: inc.Number}, inc.body)
		for _, e := range inc.changes.extents() {
			f.before[e.objectID] = f.head.AsOf
		}
	}
	return f.extend(inc)
}

// explain adds to damage that was met after the head the last time that can be restored.
func (f *follower) explain(err error) error {
	if !errors.Is(err, kafka.ErrCorrupt) || f.head.Number == 0 {
		return err
	}
	return withLastGoodTime(err, f.head.AsOf)
}

// explainContents is explain for damage in the extents of the manifest.
func (f *follower) explainContents(err error) error {
	failed, ok := errors.AsType[objectError](err)
	if !ok || !errors.Is(err, kafka.ErrCorrupt) {
		return err
	}
	if asOf, known := f.before[failed.id]; known {
		return withLastGoodTime(err, asOf)
	}
	return fmt.Errorf("%w; 'runnel remote verify' tells the last good time", err)
}

func withLastGoodTime(err error, asOf int64) error {
	return fmt.Errorf("%w; the last good time is %s", err, formatTime(asOf))
}

// isOvertaken reports whether err may only mean that the objects which the follower needs have been collected. There is a
// newer base to start from then.
func (f *follower) isOvertaken(ctx context.Context, err error) bool {
	if !errors.Is(err, kafka.ErrCorrupt) || f.until != 0 {
		return false
	}
	newer, _ := f.bases(ctx, patiently, f.start+1) // after an error, the damage is reported
	return len(newer) > 0
}
