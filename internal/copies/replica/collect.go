package replica

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

// maxCollectionPause limits the time between two collections, since the writer's timers may stand still while the machine sleeps.
const maxCollectionPause = 30 * time.Minute

// collect deletes what no restore within Keep needs. It returns the time until it should run again.
//
// All that it deletes is dead for good, so it does no harm if the writer has been fenced meanwhile.
func (w *Writer) collect(ctx context.Context) (pause time.Duration, err error) {
	listed, err := w.client.list(ctx, longRetries, prefixBases, "", "")
	if err != nil {
		return 0, err
	}
	bases := pointersAmong(listed)
	isInterrupted := slices.ContainsFunc(listed, func(o remote.Object) bool { return o.Name == collectingName })
	if err := w.addMissingPointer(ctx, bases); err != nil {
		return 0, err
	}
	if len(bases) == 0 || (len(bases) == 1 && !isInterrupted) {
		return maxCollectionPause, nil
	}

	now, err := w.storeTime(ctx)
	if err != nil {
		return 0, err
	}
	horizon := now.Add(-w.o.Keep)
	oldest := 0
	for i, base := range bases {
		if !base.created.After(horizon) {
			oldest = i
		}
	}
	pause = maxCollectionPause
	if oldest+1 < len(bases) {
		pause = min(pause, bases[oldest+1].created.Sub(horizon)+maxHeadAge)
	}
	if bases[oldest].number == 1 || (oldest == 0 && !isInterrupted) {
		return pause, nil
	}
	older := slices.DeleteFunc(listed, func(o remote.Object) bool {
		_, isPointer := parseBasePointer(o)
		_, _, isNote := parseNoteName(o.Name)
		return (!isPointer && !isNote) || o.Name >= beforeBase(bases[oldest].number)
	})
	err = w.collectBefore(ctx, bases[oldest], older, horizon)
	if errors.Is(err, kafka.ErrCorrupt) && oldest+1 < len(bases) { // the base that has repaired the damage will be the oldest next
		err = nil
	}
	return pause, err
}

// addMissingPointer creates the pointer to the last base, if the base's writer has not got that far.
func (w *Writer) addMissingPointer(ctx context.Context, bases []basePointer) error {
	w.state.Lock()
	last := w.state.base
	w.state.Unlock()
	if len(bases) > 0 && bases[len(bases)-1].number >= last.number {
		return nil
	}
	return w.createPointer(ctx, last)
}

// maxHeadAge is how far storeTime may be behind, however long the takeover delay is.
const maxHeadAge = time.Minute

// storeTime returns when the object store has got the head, by its own clock. The writer's may be wrong. The time is zero if a
// successor has collected the head.
func (w *Writer) storeTime(ctx context.Context) (time.Time, error) {
	if w.health.get(captureFault) == nil { // otherwise a standby may be meant to take over
		if err := w.heartbeat(maxHeadAge); err != nil {
			return time.Time{}, err
		}
	}
	head, _ := w.current()
	found, err := w.client.list(ctx, longRetries, prefixIncrements, incrementName(head.Number-1), incrementName(head.Number+1))
	if len(found) == 0 {
		return time.Time{}, err
	}
	return found[0].Time, err
}

// collectBefore makes a base the oldest, by deleting all that only earlier times need. older has the pointers and the notes
// before the base.
func (w *Writer) collectBefore(ctx context.Context, oldest basePointer, older []remote.Object, horizon time.Time) error {
	r := reader{client: w.client}
	base, err := r.loadBase(ctx, oldest.number)
	if err != nil {
		return err
	}
	if err := w.client.create(ctx, longRetries, collectingName, newObject(kindCollecting, nil)); err != nil {
		return err
	}
	w.maintenance.audit.setSeenPointer(0)
	// The pointers go first, so that no reader starts from a base whose objects are going.
	for _, o := range older {
		if err := w.client.delete(ctx, longRetries, o.Name); err != nil {
			return err
		}
	}
	dead, err := w.findDead(ctx, base, horizon)
	if err != nil {
		return err
	}
	err = forEachParallel(dead, parallelIncrements, func(name string) error { return w.client.delete(ctx, longRetries, name) })
	if err != nil {
		return err
	}
	w.maintenance.collectedUpTo = firstIncrementOf(base) - 1
	return w.client.delete(ctx, longRetries, collectingName)
}

// firstIncrementOf returns the lowest number that a base has or names, apart from claims.
func firstIncrementOf(base *increment) int64 {
	first := base.Number
	for _, e := range base.extents() {
		if e.Term == 0 {
			first = min(first, e.Number)
		}
	}
	return first
}

// findDead returns the objects that neither a base nor any increment after it needs.
func (w *Writer) findDead(ctx context.Context, base *increment, horizon time.Time) (dead []string, err error) {
	needed := map[objectID]bool{}
	for _, e := range slices.Concat(base.manifest.extents(), base.Manifest) {
		needed[e.objectID] = true
	}
	if sabotage.On(sabotage.RemoteCollectLive) {
		clear(needed)
	}
	for _, claim := range base.manifest.Claims {
		needed[objectID{Number: claim}] = true
		if sabotage.On(sabotage.RemoteCollectClaims) {
			delete(needed, objectID{Number: claim})
		}
	}

	ranges := []struct{ prefix, after, before string }{
		{prefixIncrements, incrementName(w.maintenance.collectedUpTo), incrementName(base.Number)},
		{prefixData, "", base.manifest.Floor.name()},
		{prefixHandovers, "", handoverName(base.Term)},
		{prefixProbes, "", ""},
	}
	for _, r := range ranges {
		objects, err := w.client.list(ctx, longRetries, r.prefix, r.after, r.before)
		if err != nil {
			return nil, err
		}
		for _, o := range objects {
			if isDead(r.prefix, o, needed, horizon) {
				dead = append(dead, o.Name)
			}
		}
	}
	return dead, nil
}

// isDead reports whether an object that is older than the oldest base can be deleted. An object with a name that no writer would
// use is not Runnel's, and stays.
func isDead(prefix string, o remote.Object, needed map[objectID]bool, horizon time.Time) bool {
	switch prefix {
	case prefixHandovers:
		_, ok := parseNumber(strings.TrimPrefix(o.Name, prefix))
		return ok
	case prefixProbes:
		return isRandomID(strings.TrimPrefix(o.Name, prefix)) && o.Time.Before(horizon)
	}
	id, ok := parseObjectName(o.Name)
	return ok && !needed[id]
}
