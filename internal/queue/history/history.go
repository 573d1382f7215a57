// Package history lists a queue's finished jobs in its tables for KeepFinished, and sheds them, that is, drops the oldest early, when
// disk space is short. Package query reads the history.
//
// Only the host can measure the disk and free records, so the host decides how much to shed, and calls All.Shed. A queue tells the host
// when its history grows, waits for the host on a full disk, and logs what has been shed.
//
// The package owns the history in the tables, and changes no job. The methods of All take the locks of the queues. Everything else needs
// the lock of its own queue.
package history

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

const (
	// growthPerLook is how many bytes the history may gain until the disk is looked at again.
	growthPerLook = 64 << 10
	// growthPerGrant is how many bytes the history may gain while space is short, before jobs wait for GrantRoom.
	growthPerGrant = 256 << 10
	// GrantTimeout is how long a queue waits for GrantRoom before it continues anyway, since the host may be busy with something else. It
	// does not apply while the disk is exhausted.
	GrantTimeout = time.Second
	// bytesPerEnd is about what the keys of a finished job take, besides its id, its reason and its result.
	bytesPerEnd = 64
	// bytesPerTimeline is about the size of a short timeline.
	bytesPerTimeline = 512

	shedWarningInterval = time.Minute
)

// History is the history of one queue.
type History struct {
	queue  *ledger.Queue
	onGrow func() (isShort bool)
	of     func(*ledger.Partition) *Partition

	// Bytes that it has gained since the last look at the disk, and while room is short since the last grant.
	sinceLook, sinceGrant int
	lookedAt              int64 // by Clock.Elapsed
	isOff                 bool  // it is empty, and stays so while the disk is exhausted

	unreported int64 // jobs that were shed since the last warning
	isQuiet    bool  // warning is set, and none is logged before it fires
	warning    wheel.Timer
}

// Partition counts what has been shed from one table since the store last compacted it.
type Partition struct {
	shedBytes int64
	shedUntil int64 // when the last of those jobs has ended
}

// New returns the history of a queue. onGrow, unless nil, asks the host whether it is short of disk space, and runs with the queue
// locked. of returns the same value for each call with one partition.
func New(q *ledger.Queue, onGrow func() (isShort bool), of func(*ledger.Partition) *Partition) *History {
	return &History{queue: q, onGrow: onGrow, of: of}
}

// Add lists jobs that have ended, if the history keeps their outcome.
func (h *History) Add(p *ledger.Partition, ended *jobtable.Ended) {
	q := p.Queue
	if q.Settings.KeepFinished <= 0 || !rules.IsKeptInHistory(ended.Outcome) {
		return
	}
	if p.Table.Spans(jobtable.HistoryByAge) == 0 {
		p.NeedsMaintenance() // for its timer
	}
	h.isOff = h.isOff && q.Space() == ledger.SpaceExhausted
	if h.isOff {
		h.reportShed(ended.Followers + 1)
		return
	}
	p.Table.AddToHistory(*ended)

	h.grow(bytesPerEnd + 2*len(ended.ID) + len(ended.Reason) + len(ended.Value))
}

// KeepsTimelines reports whether a timeline is worth a call of AddTimeline now.
func (h *History) KeepsTimelines() bool {
	q := h.queue
	return q.Settings.KeepFinished > 0 && q.Space() == ledger.SpaceAmple
}

// AddTimeline stores the timeline of a finished job, which is kept for as long as the job.
func (h *History) AddTimeline(p *ledger.Partition, offset int64, events []jobtable.Event) {
	size := p.Table.KeepTimeline(jobtable.Timer{Time: max(p.Queue.Now.Wall, 0), Of: offset}, events)
	p.MarkUnsaved()
	h.grow(bytesPerEnd + size)
}

// grow counts bytes that were added to the history. After growthPerLook bytes or ledger.SpaceCheckInterval, it asks the host whether
// space is short.
func (h *History) grow(bytes int) {
	q := h.queue
	h.sinceLook += bytes
	isLookDue := h.sinceLook >= growthPerLook || q.Now.Elapsed >= h.lookedAt+ledger.SpaceCheckInterval.Milliseconds()
	if !isLookDue || h.NeedsGrant() {
		return
	}
	h.sinceGrant += h.sinceLook
	h.sinceLook = 0
	h.lookedAt = q.Now.Elapsed
	if !h.askForRoom() {
		h.sinceGrant = 0
	}
}

// askForRoom reports whether the disk is short of room.
func (h *History) askForRoom() (isShort bool) {
	h.queue.OutdateSpace()
	return (h.onGrow != nil && h.onGrow()) || h.queue.Space() == ledger.SpaceExhausted
}

// NeedsGrant reports whether the history has gained all that it may while room is short.
func (h *History) NeedsGrant() bool {
	return h.queue.Settings.KeepFinished > 0 && h.sinceGrant >= growthPerGrant
}

func (h *History) isGrantLate() bool {
	return h.queue.Now.Elapsed >= h.lookedAt+GrantTimeout.Milliseconds()
}

// AwaitsRoom reports whether no job may start until the host has made room.
func (h *History) AwaitsRoom() bool {
	if h.NeedsGrant() && h.isGrantLate() && h.queue.Space() != ledger.SpaceExhausted {
		h.sinceGrant = 0
	}
	return h.NeedsGrant()
}

// ErrNoRoom keeps jobs from starting on an exhausted disk whose host makes no room.
var ErrNoRoom = fmt.Errorf("%w: the history has no room; free some space, or lower KeepFinished", kafka.ErrDiskFull)

// CheckRoom returns an error if jobs have waited long for room.
func (h *History) CheckRoom() error {
	if h.isGrantLate() && h.AwaitsRoom() {
		return ErrNoRoom
	}
	return nil
}

// GrantRoom lets jobs start again, after the host has freed what space it could. If the disk is still exhausted, the host must have shed
// all history, and the queue keeps none until there is room.
func (h *History) GrantRoom() {
	h.queue.OutdateSpace()
	h.sinceGrant = 0
	h.isOff = h.queue.Space() == ledger.SpaceExhausted && len(h.partitions()) == 0
}

// partitions returns the partitions that have a history.
func (h *History) partitions() []*ledger.Partition {
	q := h.queue
	if q.Settings.KeepFinished > 0 {
		q.LoadAllTables()
	}
	return slices.DeleteFunc(q.Partitions(), func(p *ledger.Partition) bool {
		if p.Table == nil {
			return true
		}
		_, ok, _ := oldestOf(p)
		return !ok
	})
}

// reportShed logs that jobs have been shed. It logs at most once per shedWarningInterval, and adds up the jobs in between.
func (h *History) reportShed(jobs int64) {
	q := h.queue
	h.unreported += jobs
	if h.isQuiet || h.unreported == 0 {
		return
	}
	h.WarnOfShed()
	h.isQuiet = true
	h.warning.Init(func() {
		q.Mu.Lock()
		defer q.Mu.Unlock()
		h.isQuiet = false
		h.reportShed(0)
	})
	q.Clock.Schedule(&h.warning, shedWarningInterval)
}

// WarnOfShed logs the number of jobs that have been shed since the last warning, if any.
func (h *History) WarnOfShed() {
	if h.unreported > 0 {
		h.queue.Logger.Warn("the disk is nearly full, so the oldest jobs were deleted from the history before KeepFinished", "queue", h.queue.Name,
			"jobs", h.unreported)
		h.unreported = 0
	}
}
