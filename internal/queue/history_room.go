package queue

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// When room is short, the oldest history gives way to work. Only the host can measure the disk and free records, so it decides
// that, and calls History.Shed (history_shed.go). This file is a queue's side: it tells the host that its history grows, does not
// outrun it on a full disk, and reports what has gone.

const (
	// growthPerLook is how many bytes the history may gain until the disk is looked at again.
	growthPerLook = 64 << 10
	// growthPerGrant is how many it may gain while room is short, until jobs wait for GrantRoom.
	growthPerGrant = 256 << 10
	// grantTimeout stands in for a grant as long as the disk is not exhausted, since the host may be busy with something else.
	grantTimeout = time.Second
	// bytesPerEnd is about what the keys of a finished job take, besides its id, its reason and its result.
	bytesPerEnd = 64

	shedWarningInterval = time.Minute
)

// historyRoom is what a queue knows of the room for its history.
type historyRoom struct {
	// Bytes that the history has gained since the last look at the disk, and while room is short since the last grant.
	sinceLook, sinceGrant int
	lookedAt              int64 // by clock.elapsed
	isOff                 bool  // the history is empty, and stays so while the disk is exhausted

	unreported int64 // jobs that have given way
	isQuiet    bool  // warning is set, and none is logged before it fires
	warning    wheel.Timer
}

// addToHistory lists jobs that have ended.
func (p *partition) addToHistory(ended *jobtable.Ended) {
	q := p.queue
	r := &q.historyRoom
	r.isOff = r.isOff && q.space() == SpaceExhausted
	if r.isOff {
		q.reportShed(ended.Followers + 1)
		return
	}
	p.table.AddToHistory(*ended)

	r.sinceLook += bytesPerEnd + 2*len(ended.ID) + len(ended.Reason) + len(ended.Value)
	isLookDue := r.sinceLook >= growthPerLook || q.now.elapsed >= r.lookedAt+spaceCheckInterval.Milliseconds()
	if !isLookDue || q.needsGrant() {
		return
	}
	r.sinceGrant += r.sinceLook
	r.sinceLook = 0
	r.lookedAt = q.now.elapsed
	if !q.askForRoom() {
		r.sinceGrant = 0
	}
}

// askForRoom reports whether the disk is short of room.
func (q *Queue) askForRoom() (isShort bool) {
	q.spaceHoldsUntil = 0
	ask := q.coordinator.options.HistoryGrew
	return ask != nil && ask() || q.space() == SpaceExhausted
}

// needsGrant reports whether the history has gained all that it may while room is short.
func (q *Queue) needsGrant() bool {
	return q.settings.KeepFinished > 0 && q.historyRoom.sinceGrant >= growthPerGrant
}

func (q *Queue) isGrantLate() bool {
	return q.now.elapsed >= q.historyRoom.lookedAt+grantTimeout.Milliseconds()
}

// awaitsRoom reports whether no job may start until the host has made room.
func (q *Queue) awaitsRoom() bool {
	if q.needsGrant() && q.isGrantLate() && q.space() != SpaceExhausted {
		q.historyRoom.sinceGrant = 0
	}
	return q.needsGrant()
}

// errNoRoomForHistory keeps jobs from starting on an exhausted disk whose host makes no room.
var errNoRoomForHistory = fmt.Errorf("%w: the history has no room; free some space, or lower KeepFinished", kafka.ErrDiskFull)

func (q *Queue) checkRoomForHistory() error {
	if q.isGrantLate() && q.awaitsRoom() {
		return errNoRoomForHistory
	}
	return nil
}

// AwaitingRoom returns the queues that wait for GrantRoom.
func (c *Coordinator) AwaitingRoom() []*Queue {
	return slices.DeleteFunc(c.Queues(), func(q *Queue) bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		return !q.needsGrant()
	})
}

// GrantRoom lets a queue go on for which the host has done what it could. If the disk is still exhausted, the host must have
// shed all history, and the queue keeps none until there is room.
func (q *Queue) GrantRoom() {
	if q.lock() != nil {
		return
	}
	defer q.unlockAndSave()
	q.spaceHoldsUntil = 0
	q.historyRoom.sinceGrant = 0
	q.historyRoom.isOff = q.space() == SpaceExhausted && len(q.partitionsWithHistory()) == 0
	for _, p := range q.partitions() {
		p.activate()
	}
	q.wake()
}

// reportShed logs that jobs have given way. Those that follow soon share the next warning.
func (q *Queue) reportShed(jobs int64) {
	r := &q.historyRoom
	r.unreported += jobs
	if r.isQuiet || r.unreported == 0 {
		return
	}
	q.warnOfShed()
	r.isQuiet = true
	r.warning.Init(func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		r.isQuiet = false
		q.reportShed(0)
	})
	q.clock.schedule(&r.warning, shedWarningInterval)
}

// warnOfShed logs the jobs that reportShed has held back, if any.
func (q *Queue) warnOfShed() {
	if r := &q.historyRoom; r.unreported > 0 {
		q.logger.Warn("the disk is short of room, so the oldest jobs have left the history before KeepFinished", "queue", q.name,
			"jobs", r.unreported)
		r.unreported = 0
	}
}
