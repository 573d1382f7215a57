package broker

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/group"
)

// This file says where the backlog begins for a group that has no offset in a partition, or one before the log start. Such a group may have
// started at the end. It then commits only after its next record, so the earlier ones must not keep that record out.

// startLookupTime is how long a Kafka client may take to ask for a partition's end, after it has asked for its group's offset.
const startLookupTime = 10 * time.Second

// groupStarts holds the starts in one bounded partition. They are not stored: after a restart, each group counts as having just joined.
type groupStarts struct {
	mu       sync.Mutex // a leaf
	byGroup  map[string]*groupStart
	askedEnd int64 // the last end that a Kafka client was told
}

// groupStart is what is known of a group without an offset.
type groupStart struct {
	// joinedAt is the partition's end when the group joined, or the later offset at which a member may have started.
	joinedAt int64
	// unneeded is the offset below which the records are not its backlog even if no group has an offset. They lie before its known start,
	// or before joinedAt and were committed by all other groups.
	unneeded int64
	lookedUp time.Time // when a member last looked for the offset
	hasBegun bool      // a member has been seen to start since then
}

// of returns a group's start, which is at the log's end if it is new. mu is held.
func (s *groupStarts) of(group string, end int64) *groupStart {
	if s.byGroup[group] == nil {
		if s.byGroup == nil {
			s.byGroup = map[string]*groupStart{}
		}
		s.byGroup[group] = &groupStart{joinedAt: end, unneeded: -1, lookedUp: time.Now()}
	}
	return s.byGroup[group]
}

// slowest returns the Backlog, without its Bytes, of the slowest of the groups that have no offset. committed is the least offset of the
// other groups, or math.MaxInt64.
func (s *groupStarts) slowest(groups map[string]bool, committed, end int64) Backlog {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byGroup, func(group string, start *groupStart) bool {
		return !groups[group] && time.Since(start.lookedUp) > startLookupTime // the list may be older than a new group
	})

	slowest := Backlog{Offset: math.MaxInt64}
	for group := range groups {
		start := s.of(group, end)
		from := start.unneeded
		if committed < math.MaxInt64 {
			from = start.joinedAt
			start.unneeded = max(start.unneeded, min(start.joinedAt, committed))
		}
		slowest = slower(slowest, Backlog{Group: group, Offset: from})
	}
	return slowest
}

// beginAt notes that a member starts at a position. mu is held.
func (s *groupStart) beginAt(position int64) {
	s.joinedAt = max(s.joinedAt, position)
	s.unneeded = max(s.unneeded, position)
	s.hasBegun = true
}

// NoteStart says that a consumer in this process starts at a position, in place of an offset of its group. group may be "".
func (p *Partition) NoteStart(group string, position int64) {
	f := p.handle.Load()
	if group == "" || f == nil || p.t.MaxBacklogBytes() <= 0 {
		return
	}
	p.starts.mu.Lock()
	start := p.starts.of(group, f.EndOffset())
	start.beginAt(min(position, f.EndOffset()))
	start.lookedUp = time.Now()
	p.starts.mu.Unlock()
	p.noteRoom()
}

// NoteFirstFetch says that a Kafka client begins to read the bounded partition at an offset. A fetch names no group, so it counts as the
// start of each group that has a member with this client id and is about to start. The caller holds no lock.
//
// Clients may share an id. Of several that begin at about the same time the latest offset counts, because a start that is too late lets
// in one more bound of records, while one that is too early keeps the partition full for good.
func (p *Partition) NoteFirstFetch(clientID string, offset int64) {
	f := p.handle.Load()
	groups, err := p.t.subscribers()
	if f == nil || err != nil {
		return
	}
	for _, name := range groups {
		o, hasOffset, _ := p.b.Offsets.CommittedOffset(name, p)
		if (hasOffset && o.Offset >= f.l.StartOffset()) || !p.b.hasKafkaMember(name, clientID) {
			continue
		}
		p.starts.mu.Lock()
		if start := p.starts.of(name, f.EndOffset()); !start.hasBegun || time.Since(start.lookedUp) <= startLookupTime {
			start.beginAt(offset)
		}
		p.starts.mu.Unlock()
		p.noteRoom()
	}
}

// hasKafkaMember reports whether a Kafka client with this id is a member of the group.
func (b *Broker) hasKafkaMember(name, clientID string) bool {
	described, _ := b.groups.Describe(name) // it has no members after an error
	return slices.ContainsFunc(described.Members, func(m group.MemberDescription) bool { return !m.Local && m.ClientID == clientID })
}

// NoteOffsetAsked says that a Kafka client has asked for a group's offset. Without one, the group counts as having joined at any end that
// a client asks for about now; see NoteEndAsked. Only NoteFirstFetch shows that it has really started there.
func (p *Partition) NoteOffsetAsked(group string) {
	p.starts.mu.Lock()
	defer p.starts.mu.Unlock()
	if start := p.starts.byGroup[group]; start != nil { // otherwise the next measurement finds the group
		start.joinedAt = max(start.joinedAt, p.starts.askedEnd)
		start.lookedUp = time.Now()
		start.hasBegun = false
		p.noteRoom()
	}
}

// NoteEndAsked says that a Kafka client was told the partition's end.
func (p *Partition) NoteEndAsked(end int64) {
	if p.t.MaxBacklogBytes() <= 0 {
		return
	}
	p.starts.mu.Lock()
	defer p.starts.mu.Unlock()
	p.starts.askedEnd = end
	for _, start := range p.starts.byGroup {
		if time.Since(start.lookedUp) <= startLookupTime {
			start.joinedAt = max(start.joinedAt, end)
			p.noteRoom()
		}
	}
}
