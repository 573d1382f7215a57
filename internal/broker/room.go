package broker

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// When an append or a job finds the disk short of room, the cleaner drops the oldest history of the queues, and frees its records and
// its keys in the store. If the disk fills while nothing is appended and no job ends, no history is dropped.

const (
	// maxRoomMargin limits the margin by which dropping history starts early. The margin makes refused appends rare.
	maxRoomMargin = 32 << 20
	// refusalInterval is how often refused appends ask for room.
	refusalInterval = 100 * time.Millisecond
	// The store is compacted once the dropped history is 1/compactedPart of it, and at least leastCompacted bytes.
	compactedPart  = 16
	leastCompacted = 256 << 10
)

// roomRequests holds the requests to the cleaner to make room on the disk. Its methods may be called under any lock.
type roomRequests struct {
	signal      chan struct{} // capacity 1
	refused     atomic.Int64  // bytes of the last append that has asked
	nextRefusal atomic.Int64  // when the next may ask, in ns
}

func (r *roomRequests) ask() { chans.Signal(r.signal) }

func (r *roomRequests) askForAppend(bytes int64) {
	if now := time.Now(); now.UnixNano() >= r.nextRefusal.Load() {
		r.nextRefusal.Store(now.Add(refusalInterval).UnixNano())
		r.refused.Store(bytes)
		r.ask()
	}
}

// makesRoom reports whether the broker ever drops history to make room. That needs a reserve (Options.MinFree) to work in.
func (b *Broker) makesRoom() bool { return b.cleaner.enabled() && b.o.MinFree > 0 }

// noteHistoryGrowth implements queue.Options.HistoryGrew. It reports whether the disk is short of room, and if so asks the cleaner to
// make some.
func (b *Broker) noteHistoryGrowth() (isShort bool) {
	if !b.makesRoom() {
		return false
	}
	// On most disks the store need not be measured.
	free, _, err := b.o.FS.Free(b.o.Dir)
	worst := room{b: b, free: free, toCompact: meta.MaxCompactionBytes}
	if err != nil || !worst.isShortFor(roomForCompactions) {
		return false
	}
	r := room{b: b}
	if r.measure() != nil || !r.isShortFor(roomForCompactions) {
		return false
	}
	b.cleaner.room.ask()
	return true
}

// roomNeed is a kind of work. Each needs at least as many free bytes as the one before.
type roomNeed int8

const (
	roomForJobs roomNeed = iota
	roomForAppends
	roomForCompactions // without which the store would never give back any room
)

// room is a measurement of the disk, in bytes.
type room struct {
	b         *Broker
	refused   int64 // see roomRequests
	free      int64 // once the store has deleted its transient tables
	toCompact int64 // that the store needs for a compaction
}

func (r *room) measure() error {
	toCompact, transient, err := r.b.meta.TableBytes()
	if err != nil {
		return err
	}
	free, _, err := r.b.o.FS.Free(r.b.o.Dir)
	r.free = free + transient
	r.toCompact = toCompact
	return err
}

// lacks returns how many more bytes would have to be free for a kind of work. It is negative if more than enough are free.
func (r *room) lacks(need roomNeed) int64 {
	bytes := r.b.exhaustedBelow()
	if need >= roomForCompactions {
		bytes += r.toCompact
	}
	if need >= roomForAppends {
		bytes = max(bytes, r.b.reserve()+r.refused)
	}
	return bytes - r.free
}

// margin is the headroom above a need. Dropping history starts when less than the margin is left, and stops at twice the margin.
func (r *room) margin() int64 { return min(r.b.o.MinFree/2, maxRoomMargin) }

func (r *room) isShortFor(need roomNeed) bool { return r.lacks(need)+r.margin() > 0 }

// toFree returns how many bytes of history still have to be dropped, once dropping has begun.
func (r *room) toFree(need roomNeed) int64 { return r.lacks(need) + 2*r.margin() }

// roomMaker is one run of makeRoom.
type roomMaker struct {
	c       *cleaner
	room    room // as last measured
	history *history.All
	holding []*Partition // the partitions whose records GC can remove when history is dropped
}

// makeRoom drops history if the disk is short of room, and then lets the queues that were waiting for room continue.
func (c *cleaner) makeRoom() {
	if !c.b.makesRoom() {
		return
	}
	waiting := c.b.queues.AwaitingRoom()
	m := &roomMaker{c: c, room: room{b: c.b, refused: c.room.refused.Swap(0)}}
	if err := m.run(len(waiting) > 0); err != nil {
		return // the store and the queues report their failures, and work that still lacks room asks again
	}
	for _, q := range waiting {
		q.GrantRoom()
	}
}

func (m *roomMaker) run(jobsWait bool) error {
	if err := m.room.measure(); err != nil || !m.room.isShortFor(roomForCompactions) {
		return err
	}
	m.history = m.c.b.queues.History()
	most := m.history.StoreBytes + m.findHeldRecords()
	need, isWorthIt := m.chooseNeed(most, jobsWait)
	if most == 0 || !isWorthIt {
		return nil
	}

	return m.history.Shed(m.c.ctx, func() (share float64, err error) {
		err = m.reclaim()
		return float64(m.room.toFree(need)) / float64(most), err
	})
}

// chooseNeed returns the greatest need that dropping history can meet, and whether to drop any history. most is how many bytes dropping
// all of it may free. If something else has filled the disk, it may be that no need can be met. The history is then kept until jobs are
// blocked for lack of room.
func (m *roomMaker) chooseNeed(most int64, jobsWait bool) (_ roomNeed, isWorthIt bool) {
	without := m.room
	without.free += most
	without.toCompact = max(without.toCompact-m.history.StoreBytes, 0)
	for _, need := range []roomNeed{roomForCompactions, roomForAppends} {
		if without.lacks(need) <= 0 {
			return need, m.room.isShortFor(need)
		}
	}
	isExhausted := m.room.lacks(roomForJobs) > 0
	return roomForJobs, isExhausted && (jobsWait || without.lacks(roomForJobs) <= 0)
}

// findHeldRecords sets holding, and returns the most bytes that those partitions can lose.
func (m *roomMaker) findHeldRecords() (bytes int64) {
	withHistory := m.history.Partitions()
	for _, t := range m.c.b.Catalog.sortedTopics() {
		if !t.DeletesFinished() {
			continue
		}
		readers := sync.OnceValues(t.Readers)
		for _, p := range t.UsedPartitions() {
			if !withHistory[p.tp] {
				continue
			}
			f, logErr := p.Log()
			all, err := readers()
			if logErr == nil && err == nil {
				m.holding = append(m.holding, p)
				bytes += f.bytesBefore(all.slowestGroup(p))
			}
		}
	}
	return bytes
}

// bytesBefore estimates the bytes of the records before an offset.
func (f *LogHandle) bytesBefore(offset int64) int64 {
	start, end, _ := f.Bounds()
	if offset <= start || end == start {
		return 0
	}
	return int64(float64(f.l.BatchBytes()) * float64(min(offset, end)-start) / float64(end-start))
}

// reclaim frees the records and the keys of the dropped history, and measures the disk again.
func (m *roomMaker) reclaim() error {
	for _, p := range m.holding {
		// A large segment may find no room for its copy until more of it can go.
		if err := m.c.collectPartition(p, p.t.Readers, m.c.throttleGC, gcPrompt); !errors.Is(err, kafka.ErrDiskFull) {
			m.c.reportGCError(p, err)
		}
	}
	if err := m.history.Compact(max(m.room.toCompact/compactedPart, leastCompacted)); err != nil {
		return err
	}
	return m.room.measure()
}
