package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

const (
	auditInterval = time.Hour
	// sampleBytes is how much an audit reads of the increments, and again of the data objects. A request counts as incrementWeight.
	sampleBytes = 8 << 20
	// frequentAuditTime is how long every quick check triggers an audit, after a pointer has vanished, or an object has been lost
	// since. A tool that empties a prefix begins with the pointers, and takes minutes.
	frequentAuditTime = 10 * time.Minute
)

// audit finds the objects that a restore of the newest state needs, and that are missing, archived or damaged. It lists all of them,
// and reads a sample. The next base then names none of the lost ones.
type audit struct {
	w         *Writer
	found     atomic.Int64 // lost objects so far
	needsBase atomic.Bool

	// Only the maintenance uses these.
	dueAt time.Time
	lost  map[objectID]bool // lost objects that are still needed
	cause error             // about one of them
	tiers tierChecks

	mu struct {
		sync.Mutex
		alarms, heard int64      // alarms so far, and those that a step has finished with
		suspects      []objectID // to be read
		frequentUntil time.Time
		pointer       int64 // the newest that a quick check has seen, unless it has been collected since; 0: none
	}
}

// alarm makes the maintenance audit the copy at once, and read the suspect objects.
func (a *audit) alarm(suspects ...objectID) {
	a.mu.Lock()
	a.mu.alarms++
	a.mu.suspects = append(a.mu.suspects, suspects...)
	a.mu.Unlock()
	chans.Signal(a.w.appended)
}

// alarmOfLoss raises an alarm for a copy of which nothing can be restored. No write counts as stored until an audit has found the
// copy whole.
func (a *audit) alarmOfLoss(cause error) {
	a.mu.Lock()
	a.mu.alarms++
	a.w.setLost(true)
	a.w.health.set(copyFault, cause)
	a.mu.Unlock()
	chans.Signal(a.w.appended)
}

// isPending reports whether an alarm has not been handled yet, or the copy awaits a base that repairs it.
func (a *audit) isPending() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.alarms > a.mu.heard || a.needsBase.Load()
}

// step audits the copy if that is due, or after an alarm.
func (a *audit) step() error {
	a.mu.Lock()
	alarms, suspects := a.mu.alarms, a.mu.suspects
	isAlarmed := alarms > a.mu.heard
	a.mu.Unlock()
	isDue := !time.Now().Before(a.dueAt)
	if !isDue && !isAlarmed && !a.tiers.areOwed() {
		return nil
	}

	needed := a.w.neededObjects()
	maps.DeleteFunc(a.lost, func(id objectID, _ bool) bool { return !needed[id] })
	sizes, inDoubt, err := a.list(needed)
	if err != nil {
		return err
	}
	toRead := slices.DeleteFunc(slices.Clone(suspects), func(id objectID) bool { return !needed[id] })
	if isDue {
		toRead = append(toRead, sampleOf(sizes)...)
	}
	if err := a.read(toRead); err != nil {
		return err
	}
	if slices.ContainsFunc(toRead, func(id objectID) bool { return a.lost[id] && inDoubt[id] != nil }) { // it is probably archived
		a.tiers.areAllOwed = true
	}
	if isDue {
		a.dueAt = time.Now().Add(auditInterval)
		a.tiers.isTurnOwed = true
	}
	err = a.checkTiers(inDoubt)
	a.conclude(alarms, len(suspects))
	return err
}

// conclude ends a step that has handled the given numbers of alarms and suspects, and updates the writer's health.
func (a *audit) conclude(alarms int64, suspects int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.heard = alarms
	a.mu.suspects = a.mu.suspects[suspects:]
	isSettled := a.mu.alarms == alarms && !a.needsBase.Load()
	if isSettled { // also if some objects stay lost, since waiting would not bring them back
		a.w.setLost(false)
	}
	switch {
	case len(a.lost) > 1:
		a.w.health.set(copyFault, fmt.Errorf("%w; and %d more objects", a.cause, len(a.lost)-1))
	case len(a.lost) == 1:
		a.w.health.set(copyFault, a.cause)
	case isSettled:
		a.w.health.set(copyFault, nil)
	}
}

// noteBase audits the copy again after a new base, if objects had been lost. Whatever has deleted them may still be deleting.
func (a *audit) noteBase() error {
	if !a.needsBase.Load() && len(a.lost) == 0 {
		return nil
	}
	a.alarm()
	a.needsBase.Store(false)
	return a.step()
}

func (a *audit) noteLost(id objectID, cause error) {
	if !a.lost[id] {
		a.lost[id] = true
		a.cause = cause
		a.found.Add(1)
		a.needsBase.Store(true)
		if a.isFrequent() {
			a.makeFrequent()
			a.w.setLost(true)
		}
	}
}

func (a *audit) isFrequent() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Now().Before(a.mu.frequentUntil)
}

func (a *audit) makeFrequent() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.frequentUntil = time.Now().Add(frequentAuditTime)
}

// seenPointer returns the number of a pointer that must still exist, or 0.
func (a *audit) seenPointer() int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.pointer
}

func (a *audit) setSeenPointer(number int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.pointer = number
}

// neededObjects returns the objects that a restore of the head reads.
func (w *Writer) neededObjects() map[objectID]bool {
	c := &w.state
	c.Lock()
	defer c.Unlock()
	needed := map[objectID]bool{}
	for _, e := range c.manifest.extents() {
		needed[e.objectID] = true
	}
	for _, id := range c.listings {
		needed[id] = true
	}
	for number := c.base.number; number <= c.head.Number && c.damage == nil; number++ {
		needed[objectID{Number: number}] = true
	}
	return needed
}

// list lists the copy, and notes the needed objects that are missing or archived as lost. It returns the sizes of the other
// needed objects, and which of them may be archived although the listing does not show it.
func (a *audit) list(needed map[objectID]bool) (sizes map[objectID]int64, inDoubt doubts, _ error) {
	var found object.Doubts
	ctx := object.WithDoubts(a.w.working, &found)
	ids := slices.SortedFunc(maps.Keys(needed), objectID.compare)
	increments, data := splitByKind(ids)
	listed := map[string]remote.Object{}
	for prefix, kind := range map[string][]objectID{prefixIncrements: increments, prefixData: data} {
		if len(kind) == 0 {
			continue
		}
		before := objectID{Term: kind[0].Term, Number: kind[0].Number - 1}
		objects, err := a.w.client.list(ctx, longRetries, prefix, before.name(), "")
		if err != nil {
			return nil, nil, err
		}
		for _, o := range objects {
			listed[o.Name] = o
		}
	}

	sizes = map[objectID]int64{}
	inDoubt = doubts{}
	checks := found.Checks()
	for _, id := range ids {
		switch o, exists := listed[id.name()]; {
		case !exists:
			a.noteLost(id, damaged(id.name(), "it is missing; does a rule of the bucket expire objects?"))
		case o.Archived:
			a.noteLost(id, damaged(id.name(), "it is archived; remove the rule of the bucket that does that"))
		default:
			sizes[id] = o.Size
			if check := checks[o.Name]; check != nil {
				inDoubt[id] = check
			}
		}
	}
	return sizes, inDoubt, nil
}

// splitByKind splits sorted ids into increments and data objects.
func splitByKind(ids []objectID) (increments, data []objectID) {
	first, _ := slices.BinarySearchFunc(ids, objectID{Term: 1}, objectID.compare)
	return ids[:first], ids[first:]
}

// sampleOf returns a run of each kind of objects, from a random one on.
func sampleOf(sizes map[objectID]int64) (sample []objectID) {
	increments, data := splitByKind(slices.SortedFunc(maps.Keys(sizes), objectID.compare))
	for _, ids := range [][]objectID{increments, data} {
		first := rand.IntN(max(len(ids), 1))
		left := int64(sampleBytes)
		for i := 0; i < len(ids) && left > 0; i++ {
			id := ids[(first+i)%len(ids)]
			sample = append(sample, id)
			left -= sizes[id] + incrementWeight
		}
	}
	return sample
}

// read notes the objects that are damaged.
func (a *audit) read(ids []objectID) error {
	r := &reader{client: a.w.client}
	check := func(ctx context.Context, id objectID) (damage, err error) {
		if _, err = r.body(ctx, id); errors.Is(err, kafka.ErrCorrupt) {
			return err, nil
		}
		return nil, err
	}
	return inOrder(a.w.working, ids, parallelData, check, func(id objectID, damage error) error {
		if damage != nil {
			a.noteLost(id, damage)
		}
		return nil
	})
}

// checkBase is the quick check of the copy. Its one listing shows whether the newest base is still there, and returns the notes of
// the standbys too.
func (w *Writer) checkBase(ctx context.Context) (listed []remote.Object, err error) {
	w.state.Lock()
	base, isBroken := w.state.base, w.state.damage != nil
	w.state.Unlock()
	a := &w.maintenance.audit
	seen := a.seenPointer()
	first := w.standbys.firstNumber(min(base.number, cmp.Or(seen, base.number)))
	if listed, err = w.client.list(ctx, shortRetries, prefixBases, beforeBase(first), ""); err != nil {
		return nil, err
	}

	var newest int64
	hasVanished := seen != 0 && seen == a.seenPointer()
	for _, p := range pointersAmong(listed) {
		newest = p.number
		hasVanished = hasVanished && p.number != seen
	}
	if head, _ := w.current(); newest > head.Number { // the claim that would have fenced this writer is lost
		return listed, w.fenceIfTaken(newest)
	}
	a.setSeenPointer(newest)
	if hasVanished {
		a.makeFrequent()
	}
	if a.isFrequent() {
		a.alarm()
	}
	if isBroken || newest >= base.number {
		return listed, nil
	}

	name := incrementName(base.number)
	_, err = w.client.get(ctx, longRetries.carrying(&w.client.down, maxInlineBytes), name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		a.makeFrequent()
		a.alarmOfLoss(damaged(name, "it is missing, and so is its pointer; was the prefix emptied?"))
	case err == nil: // a base exists before its pointer, and the next collection would add that
		err = w.createPointer(ctx, base)
	}
	return listed, err
}
