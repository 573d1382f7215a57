package replica

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

// follower reads a chain from the object store. It is not safe for concurrent use.
type follower struct {
	reader
	chain
	pointers []basePointer // the bases when it began
	start    int64         // the base at which it has begun
	// until is the latest header.AsOf that the follower accepts; 0: any. stopped says that it has met a later one.
	until       int64
	stopped     bool
	stopsAtStep bool // an increment also counts as later if the writer's clock has gone back
	// extended is called with each increment, before the manifest changes. It may be nil.
	extended func(*increment) error
}

// open reads the chain from a base on: the newest, or the one for until. The head of an empty object store is zero.
func (f *follower) open(ctx context.Context) error {
	for {
		if err := f.tryOpen(ctx); !f.isOvertaken(ctx, err) {
			return err
		}
	}
}

func (f *follower) tryOpen(ctx context.Context) (err error) {
	*f = follower{client: f.client, until: f.until}
	if f.pointers, err = f.pointersToBases(ctx); err != nil {
		return err
	}
	if len(f.pointers) == 0 {
		f.start = 1
		return nil
	}
	index := len(f.pointers) - 1
	if f.until != 0 {
		index, f.stopsAtStep = baseFor(f.pointers, f.until)
	}
	if index < 0 {
		return errBeforePast(f.until, f.pointers[0].asOf)
	}

	err = f.readFrom(ctx, f.pointers[index].number)
	if err != nil && f.head.Number == 0 {
		return f.explainObject(ctx, objectError{err, objectID{Number: f.start}})
	}
	return err
}

// readFrom reads a base, and all increments after it.
func (f *follower) readFrom(ctx context.Context, base int64) error {
	f.start = base
	inc, err := f.loadBase(ctx, base)
	if err != nil {
		return err
	}
	if err := f.advance(inc); err != nil {
		return err
	}
	return f.readListed(ctx)
}

// listedIncrements is how many increments are listed at a time. A day can have a million, of which a restore needs few.
const listedIncrements = 2000

// readListed reads all increments that listings show after the head. A gap among them is damage.
func (f *follower) readListed(ctx context.Context) error {
	for {
		next, hasMore, err := f.listNext(ctx)
		if err != nil {
			return err
		}
		err = inOrder(ctx, next, parallelIncrements, f.getListed, func(_ listedIncrement, inc *increment) error {
			return f.accept(ctx, inc)
		})
		// A restore to the last good time does without the increment after it.
		hasArrived := f.until != 0 && f.head.AsOf == f.until && f.manifest != nil
		if errors.Is(err, errLater) || (hasArrived && errors.Is(err, kafka.ErrCorrupt)) {
			f.stopped = true
			return nil
		}
		if err != nil || !hasMore {
			return f.explain(err, nil)
		}
	}
}

// listNext returns the next increments that must exist.
func (f *follower) listNext(ctx context.Context) (next []listedIncrement, hasMore bool, err error) {
	head := f.head.Number
	last := head + listedIncrements
	listed, err := f.list(ctx, shortRetries, prefixIncrements, incrementName(head), incrementName(last+1))
	if err == nil && len(listed) < listedIncrements {
		var afterGap []remote.Object
		afterGap, err = f.list(ctx, shortRetries, prefixIncrements, incrementName(last), "")
		listed = append(listed, afterGap...)
	}
	for _, o := range listed {
		if _, ok := parseObjectName(o.Name); ok { // a listing may skip what is created while it runs, so the name does not count
			next = append(next, listedIncrement{head + 1 + int64(len(next)), o.Size})
		}
	}
	return next, len(next) >= listedIncrements, err
}

// sequentialReads is how many increments poll requests one by one, before it assumes that it is far behind and uses a listing.
const sequentialReads = 16

// poll reads any new increments after the head.
func (f *follower) poll(ctx context.Context) error {
	policy := shortRetries
	policy.failed = func(err error) error {
		if _, timedOut := errors.AsType[timeoutError](err); timedOut || isPermanent(err) {
			return err
		}
		return nil
	}
	for range sequentialReads {
		number := f.head.Number + 1
		object, err := f.get(ctx, policy, incrementName(number))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if _, timedOut := errors.AsType[timeoutError](err); timedOut {
			break // the link may be slow, and a listing tells how much time the increment needs
		}
		var inc *increment
		if err == nil {
			inc, err = decodeIncrement(number, object)
		}
		if err == nil {
			err = f.accept(ctx, inc)
		}
		if err != nil {
			return f.explain(err, nil)
		}
	}
	return f.readListed(ctx)
}

// errLater ends reading at an increment that until does not allow.
var errLater = errors.New("the increment is too late")

// accept makes the next increment the head.
func (f *follower) accept(ctx context.Context, inc *increment) error {
	if (f.until != 0 && inc.AsOf > f.until) || (f.stopsAtStep && isStepBack(f.head.AsOf, inc.AsOf)) {
		return errLater
	}
	hasNewTerm := inc.Term != f.head.Term
	if inc.Previous != f.digest || hasNewTerm != inc.isClaim() || (f.head.Number > 0 && inc.Engine != f.head.Engine) {
		return damaged(incrementName(inc.Number), "it does not follow the increment before it")
	}
	if err := f.load(ctx, inc); err != nil {
		return err
	}
	if inc.manifest != nil && !inc.manifest.hasFilesOf(f.manifest) {
		return damaged(incrementName(inc.Number), "its manifest has other files than the increments before it")
	}
	return f.advance(inc)
}

// advance makes a loaded increment the head.
func (f *follower) advance(inc *increment) error {
	f.key.hasCopy.Store(true)
	if f.extended != nil {
		if err := f.extended(inc); err != nil {
			return err
		}
	}
	if inc.changes != nil {
		f.remember(objectID{Number: inc.Number}, inc.body)
	}
	return f.extend(inc)
}

// openForWriting is open for an instance that may become the writer. If the chain has damage, and canReplace accepts its last
// header, the follower gets a broken chain with that head.
func (f *follower) openForWriting(ctx context.Context, canReplace func(*header) bool) error {
	damage := f.open(ctx)
	if !errors.Is(damage, kafka.ErrCorrupt) {
		return damage
	}
	head, err := f.readLastHeader(ctx)
	switch {
	case err != nil && !isUnreadable(err):
		return err
	case head == nil || !canReplace(head):
		return damage
	}

	// Any earlier manifest saves most of the upload.
	m := f.manifest
	if m == nil && len(f.pointers) > 1 {
		earlier := &follower{client: f.client}
		if err := earlier.readFrom(ctx, f.pointers[len(f.pointers)-2].number); err != nil && !isUnreadable(err) {
			return err
		}
		m = earlier.manifest
	}
	if m == nil {
		m = newManifest()
	}
	m.Claims = slices.Compact(append(m.Claims, head.Term))
	f.chain = chain{head: *head, manifest: m, damage: damage}
	f.key.hasCopy.Store(true)
	return nil
}

// readLastHeader returns the header of the last increment, or nil if there is none. If only that increment is unreadable, it may
// be anyone's claim, so the result is the header before it, without its writer.
func (f *follower) readLastHeader(ctx context.Context) (*header, error) {
	last, err := f.lastListed(ctx, max(f.start-1, 0))
	if err != nil || last == 0 {
		return nil, err
	}
	inc, err := f.getIncrement(ctx, last)
	if err == nil {
		return &inc.header, nil
	}
	if !errors.Is(err, kafka.ErrCorrupt) {
		return nil, err
	}
	if inc, err = f.getIncrement(ctx, last-1); err != nil {
		return nil, err
	}
	unknown := inc.header
	unknown.Number = last
	unknown.Run = ""
	unknown.Continues = ""
	unknown.Released = false
	unknown.Successor = nil
	return &unknown, nil
}

// lastListed returns the number of the last increment after a given one, or 0.
func (c *client) lastListed(ctx context.Context, after int64) (int64, error) {
	listed, err := c.listIDs(ctx, prefixIncrements, incrementName(after), "")
	if len(listed) == 0 {
		return 0, err
	}
	return listed[len(listed)-1].Number, nil
}
