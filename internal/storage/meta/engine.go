package meta

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/clockguard"
)

const (
	spaceEngine    = 0x00
	spaceTopic     = 0x01
	spacePartition = 0x02
	spaceName      = 0x03
	spaceDirty     = 0x04
	spaceGroup     = 0x05
	spaceTxn       = 0x06
	spaceDeletion  = 0x07
)

var (
	keyClean       = []byte("\x00clean")
	keyIncarnation = []byte("\x00incarnation")
	keyProducerID  = []byte("\x00producer-id")
	keyClock       = []byte("\x00clock")
	keyClockJump   = []byte("\x00clock-jump")
	keyLatestClock = []byte("\x00clock-latest")
	keyCacheID     = []byte("\x00cache-id")
	keyDueEpoch    = []byte("\x00due-epoch")
)

// MarkOpen starts a run of the engine. It reports whether the last shutdown was clean (true for a new store), and removes the
// clean mark. It raises the incarnation after an unclean shutdown, or if the store has no DueEpoch yet. All of this is durable on
// return, so the next MarkOpen sees an unclean shutdown unless MarkClean has run.
//
// The mark is removed before anything else happens. If the removal waited for the first append, a crash could leave a changed log
// next to a clean mark, and the next run would neither recover the log nor begin a new leader epoch.
//
// The clean mark belongs to the engine and decides the epoch. Dirty marks belong to partitions and decide which are
// recovered. An engine that is killed before any append raises its epoch and recovers nothing.
func (s *Store) MarkOpen() (clean bool, incarnation int32, err error) {
	clean, err = s.get(keyClean, func([]byte) error { return nil })
	if err != nil {
		return false, 0, err
	}
	known, incarnation, err := s.incarnation()
	if err != nil {
		return false, 0, err
	}
	nextID, err := s.nextProducerID()
	if err != nil {
		return false, 0, err
	}
	dueEpoch, err := s.DueEpoch()
	if err != nil {
		return false, 0, err
	}
	if err := s.scan([]byte{spaceTopic}, func(_, _ []byte) error { return nil }); err != nil {
		return false, 0, err // before anything is changed
	}
	b := s.NewBatch()
	switch {
	case !known: // the store is new
		clean = true
		nextID = max(nextID, firstProducerID)
		b.set(keyProducerID, putInt64(nextID))
	case !clean, dueEpoch == noDueEpoch:
		incarnation++
	}
	if dueEpoch == noDueEpoch {
		dueEpoch = incarnation
		b.set(keyDueEpoch, binary.BigEndian.AppendUint32(nil, uint32(dueEpoch)))
	}
	s.dueEpoch.Store(dueEpoch)
	s.unreservedID.Store(nextID)
	s.markedOpen.Store(true)
	b.set(keyIncarnation, binary.BigEndian.AppendUint32(nil, uint32(incarnation)))
	b.set(keyCacheID, []byte(s.o.CacheID))
	b.delete(keyClean)
	return clean, incarnation, b.Commit(true)
}

func (s *Store) incarnation() (known bool, incarnation int32, err error) {
	known, err = s.get(keyIncarnation, func(v []byte) error {
		if len(v) != 4 {
			return corrupt("incarnation", v)
		}
		incarnation = int32(binary.BigEndian.Uint32(v))
		return nil
	})
	return known, incarnation, err
}

// noDueEpoch lies above the leader epoch of every batch.
const noDueEpoch = math.MaxInt32

// DueEpoch returns the first leader epoch from which a record's due time is invalid if it has the wrong unit. Earlier records
// come from a version that read every integer as milliseconds, and they keep that meaning. If the key is absent or lost, all
// records that are stored before the next MarkOpen keep that meaning too.
func (s *Store) DueEpoch() (int32, error) {
	epoch := int32(noDueEpoch)
	_, err := s.get(keyDueEpoch, func(v []byte) error {
		if len(v) != 4 {
			return corrupt("due-epoch", v)
		}
		epoch = int32(binary.BigEndian.Uint32(v))
		return nil
	})
	return epoch, err
}

// RaiseIncarnation durably increments the incarnation while the engine runs, and returns it.
func (s *Store) RaiseIncarnation() (n int32, err error) {
	if _, err := s.get(keyIncarnation, func(v []byte) error {
		if len(v) != 4 {
			return corrupt("incarnation", v)
		}
		n = int32(binary.BigEndian.Uint32(v)) + 1
		return nil
	}); err != nil {
		return 0, err
	}
	return n, s.set(keyIncarnation, binary.BigEndian.AppendUint32(nil, uint32(n)), true)
}

// MarkClean durably records a shutdown. Each partition in clean is synced up to the given end, which becomes its
// recovery point. all says that every partition closed without error, and sets the clean mark.
func (s *Store) MarkClean(clean map[PartitionID]int64, all bool) error {
	b := s.NewBatch()
	for p, end := range clean {
		b.set(p.key(kindRecovery, ""), putInt64(end))
		b.delete(p.dirtyKey())
	}
	if all {
		b.set(keyClean, nil)
	}
	return b.Commit(true)
}

// Clock is what retention knows of the wall clock.
type Clock = clockguard.State

// lostClock replaces a stored clock that damage has destroyed. It is so old that retention distrusts the wall clock.
var lostClock = Clock{Wall: 1}

// Clock returns what SetClock has recorded, or the zero value if it has recorded nothing.
func (s *Store) Clock() (c Clock, err error) {
	_, err = s.get(keyClock, func(v []byte) error {
		if len(v) != 24 {
			return corrupt("clock", v)
		}
		c = Clock{
			Wall:   int64(binary.BigEndian.Uint64(v)),
			Ahead:  time.Duration(binary.BigEndian.Uint64(v[8:])),
			Lasted: time.Duration(binary.BigEndian.Uint64(v[16:])),
		}
		return nil
	})
	if isLost(err) {
		return lostClock, nil
	}
	return c, err
}

// SetClock records c, not synced.
func (s *Store) SetClock(c Clock) error {
	b := s.NewBatch()
	b.recording = recordedAsMinor // or an idle engine would keep sending it
	b.set(keyClock, encodeClock(c))
	return b.Commit(false)
}

// ClockJump returns what SetClockJump has recorded, or 0.
func (s *Store) ClockJump() (clockguard.SeenJump, error) {
	millis, err := s.getMillis(keyClockJump)
	return clockguard.SeenJump(millis), err
}

// SetClockJump records j durably.
func (s *Store) SetClockJump(j clockguard.SeenJump) error {
	return s.set(keyClockJump, putInt64(int64(j)), true)
}

// LatestClock returns what SetLatestClock has recorded, or 0.
func (s *Store) LatestClock() (int64, error) { return s.getMillis(keyLatestClock) }

// SetLatestClock records a reading of the wall clock in ms, not synced.
func (s *Store) SetLatestClock(millis int64) error {
	b := s.NewBatch()
	b.recording = recordedAsMinor
	b.set(keyLatestClock, putInt64(millis))
	return b.Commit(false)
}

// getMillis returns a stored reading of the wall clock, or 0.
func (s *Store) getMillis(key []byte) (millis int64, err error) {
	_, err = s.get(key, func(v []byte) error {
		if len(v) != 8 {
			return corrupt("clock reading", v)
		}
		millis = int64(binary.BigEndian.Uint64(v))
		return nil
	})
	return millis, err
}

func encodeClock(c Clock) []byte {
	v := binary.BigEndian.AppendUint64(nil, uint64(c.Wall))
	v = binary.BigEndian.AppendUint64(v, uint64(c.Ahead))
	return binary.BigEndian.AppendUint64(v, uint64(c.Lasted))
}

// firstProducerID is where the producer ids of a new store begin. A Kafka cluster counts from 0, so the ids in files
// copied from a broker stay below it.
const firstProducerID = 1 << 40

// nextProducerID reads the first producer id that has not been reserved.
func (s *Store) nextProducerID() (id int64, err error) {
	_, err = s.get(keyProducerID, func(v []byte) (err error) {
		id, err = getInt64("producer-id", v)
		return err
	})
	if isLost(err) && s.markedOpen.Load() {
		return s.unreservedID.Load(), nil
	}
	return id, err
}

// idBlock is how many producer ids are reserved at a time.
const idBlock = 1000

// ProducerIDs allocates producer ids that are unique within a store. Safe for concurrent use.
type ProducerIDs struct {
	s  *Store
	mu struct {
		chans.Mutex
		next, end int64 // reserved and not handed out: [next, end)
	}
}

// ProducerIDs returns the allocator; a store has one.
func (s *Store) ProducerIDs() *ProducerIDs {
	p := &ProducerIDs{s: s}
	p.mu.Mutex = make(chans.Mutex, 1)
	return p
}

// Next returns an id that was never returned before, even across restarts. A block of ids is reserved durably before its
// first id is used.
func (p *ProducerIDs) Next() (int64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.next == p.mu.end {
		first, err := p.s.nextProducerID()
		if err != nil {
			return 0, err
		}
		p.s.unreservedID.Store(first + idBlock)
		if err := p.s.set(keyProducerID, putInt64(first+idBlock), true); err != nil {
			return 0, err
		}
		p.mu.next, p.mu.end = first, first+idBlock
	}
	id := p.mu.next
	p.mu.next++
	return id, nil
}
