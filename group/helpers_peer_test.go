package group

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// fakeTopics implements Topics.
type fakeTopics struct {
	changes atomic.Int64
	byName  sync.Map
}

func (f *fakeTopics) Changes() int64 { return f.changes.Load() }

func (f *fakeTopics) Topic(name string) (Topic, bool) {
	v, _ := f.byName.Load(name)
	t, ok := v.(Topic)
	return t, ok
}

func (f *fakeTopics) Names() (names []string) {
	for name := range f.byName.Range {
		names = append(names, name.(string))
	}
	return names
}

// grow adds partitions to a topic, which it creates if needed.
func (f *fakeTopics) grow(name string, by int32) {
	t, ok := f.Topic(name)
	if !ok {
		copy(t.ID[:], fmt.Sprint(f.Changes()))
	}
	t.Partitions += by
	f.byName.Store(name, t)
	f.changes.Add(1)
}

func (f *fakeTopics) delete(name string) {
	f.byName.Delete(name)
	f.changes.Add(1)
}

// customAssignor is an application's assignor. It calls before, then assigns as Range does.
type customAssignor struct {
	rangeAssignor
	before func()
}

func (customAssignor) Name() string { return "custom" }

func (a customAssignor) Assign(members []Member, counts map[string]int32) map[string][]kafka.TopicPartition {
	a.before()
	return a.rangeAssignor.Assign(members, counts)
}

// A style is a kind of client.
type style string

const (
	local       style = "local"
	remote      style = "remote"
	eager       style = "eager"
	cooperative style = "cooperative"
)

var styles = []style{local, remote, eager, cooperative}

func (s style) isClassic() bool { return s == eager || s == cooperative }

// A peer simulates a consumer of any style. It reads a partition as soon as it hears of it, and until revoke.
type peer struct {
	b              *fixture
	name, instance string
	style          style
	topics         []string
	regexp, vote   string     // of an external peer
	assignors      []Assignor // of a local peer
	deaf           bool       // responses get lost

	id       string
	epoch    int32
	reads    []kafka.TopicPartition
	assigned []kafka.TopicPartition
	due      atomic.Bool // it has a reason to send a heartbeat with all fields, or a Join
	busy     atomic.Pointer[time.Time]
	inHand   atomic.Pointer[kafka.TopicPartition]

	// Of a classic peer:
	waits    chan any     // for the response to a Join or Sync
	joined   *Joined      // until it sends Sync
	entered  atomic.Int32 // the generation of the last Join, even if the response got lost
	syncedIn int32
}

// peer returns a peer that subscribes to the topic t and has not joined yet.
func (b *fixture) peer(name string, s style) *peer {
	p := &peer{b: b, name: name, style: s, topics: []string{"t"}, assignors: []Assignor{CooperativeSticky()}}
	p.reset()
	return p
}

func (p *peer) static() *peer {
	p.instance = p.name
	return p
}

// reset makes the peer a new process.
func (p *peer) reset() {
	p.id = ""
	p.loseAll()
}

func (p *peer) loseAll() {
	p.epoch, p.syncedIn, p.reads, p.assigned, p.waits, p.joined = JoinEpoch, -1, nil, nil, nil, nil
	p.due.Store(true)
}

func (p *peer) identity() Identity {
	return Identity{Group: groupName, MemberID: p.id, InstanceID: p.instance, Generation: p.epoch}
}

// work makes a local peer busy until it polls.
func (p *peer) work() {
	now := time.Now()
	p.busy.CompareAndSwap(nil, &now)
}

func (p *peer) busyFor() time.Duration {
	if since := p.busy.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// poll gives up what the peer has to, and sends its next request.
func (p *peer) poll() error {
	p.stopReading(func(tp kafka.TopicPartition) bool { return !slices.Contains(p.assigned, tp) })
	return p.send()
}

func (p *peer) stopReading(match func(kafka.TopicPartition) bool) {
	if slices.ContainsFunc(p.reads, match) {
		p.reads = slices.DeleteFunc(p.reads, match)
		p.due.Store(true)
	}
}

// send sends the next request, if there is one.
func (p *peer) send() error {
	p.busy.Store(nil)
	p.inHand.Store(nil)
	switch {
	case p.style == local && !p.due.Load():
	case !p.style.isClassic():
		return p.onError(p.heartbeat())
	case p.waits != nil:
	case p.joined != nil:
		p.sync()
	case p.due.Swap(false):
		p.join()
	default:
		return p.onError(p.b.c.Heartbeat(p.identity()))
	}
	return p.receive()
}

var errLost = errors.New("the response got lost")

func (p *peer) onError(err error) error {
	switch {
	case err == nil:
	case errors.Is(err, unknown), errors.Is(err, fenced):
		p.reset()
	case errors.Is(err, illegal), errors.Is(err, kafka.ErrFencedEpoch):
		p.loseAll()
	default:
		p.due.Store(true)
	}
	return err
}

// request returns a heartbeat with all fields.
func (p *peer) request() HeartbeatRequest {
	if p.id == "" {
		p.id = NewMemberID(p.name)
	}
	r := HeartbeatRequest{
		Identity: p.identity(), SessionTimeout: session, RebalanceTimeout: rebalance, Topics: slices.Clone(p.topics),
		Owned: append([]kafka.TopicPartition{}, p.reads...),
	}
	if p.style == local {
		r.Local = &Local{Assignors: p.assignors, Notify: func(bool) { p.due.Store(true) }, Busy: p.busyFor}
		r.Local.InHand = p.inHand.Load
	} else {
		r.Regexp, r.ServerAssignor = &p.regexp, p.vote
	}
	return r
}

func (p *peer) heartbeat() error {
	r := HeartbeatRequest{Identity: p.identity()}
	if p.due.Swap(false) {
		r = p.request()
	}
	resp, err := p.b.c.ConsumerHeartbeat(r)
	if err != nil {
		return err
	}
	p.record(resp.Epoch, resp.Assignment)
	if p.deaf {
		return errLost
	}
	if resp.Epoch < max(p.epoch, 1) {
		p.b.Errorf("E2: %s gets epoch %d after %d", p.name, resp.Epoch, p.epoch)
	}
	p.epoch = resp.Epoch
	if resp.Changed || r.Owned != nil { // as over the wire
		p.assign(resp.Assignment)
	}
	return nil
}

// A grant is a partition in an epoch.
type grant struct {
	epoch     int32
	topic     meta.TopicID
	partition int32
}

// record checks that no other peer was given one of the partitions in the same epoch.
func (p *peer) record(epoch int32, tps []kafka.TopicPartition) {
	for _, tp := range tps {
		t, ok := p.b.topics.Topic(tp.Topic)
		k := grant{epoch, t.ID, tp.Partition}
		if other := p.b.grants[k]; ok && other != "" && other != p.name {
			p.b.Errorf("E1: epoch %d gives %s to %s and %s", epoch, tp, other, p.name)
		}
		p.b.grants[k] = p.name
	}
}

func (p *peer) assign(tps []kafka.TopicPartition) {
	p.assigned = tps
	for _, tp := range tps {
		if t, _ := p.b.topics.Topic(tp.Topic); tp.Partition < t.Partitions && !slices.Contains(p.reads, tp) {
			p.reads = append(p.reads, tp)
		}
	}
}

// join offers one protocol for both classic styles, as during a rolling upgrade from eager to cooperative.
func (p *peer) join() {
	p.reads = slices.DeleteFunc(p.reads, func(tp kafka.TopicPartition) bool {
		return p.style == eager || !slices.Contains(p.topics, tp.Topic)
	})
	s := NewSubscription(CooperativeSticky(), p.topics, p.reads, p.syncedIn)
	waits := make(chan any, 1)
	p.waits = waits
	p.b.c.Join(JoinRequest{
		Group: groupName, MemberID: p.id, InstanceID: p.instance, ClientID: p.name, RequireMemberID: p.style == cooperative,
		SessionTimeout: session, RebalanceTimeout: rebalance,
		ProtocolType: ConsumerProtocol, Protocols: []Protocol{{"cooperative-sticky", s.Append(nil)}},
	}, func(j Joined) {
		if j.Err == nil {
			p.entered.Store(j.Generation)
		}
		waits <- j
	})
}

func (p *peer) sync() {
	var members []Member
	counts := map[string]int32{}
	for _, m := range p.joined.Members {
		s, _ := ParseSubscription(m.Metadata)
		members = append(members, Member{ID: m.ID, Topics: s.Topics, Owned: s.Owned, Generation: s.Generation})
		for _, name := range s.Topics {
			t, _ := p.b.topics.Topic(name)
			counts[name] = t.Partitions
		}
	}
	r := SyncRequest{Identity: p.identity(), Assignments: map[string][]byte{}}
	for id, tps := range Assign(CooperativeSticky(), members, counts) {
		r.Assignments[id] = AppendAssignment(nil, tps)
	}
	waits := make(chan any, 1)
	p.waits, p.joined = waits, nil
	p.b.c.Sync(r, func(s Synced) { waits <- s })
}

// receive handles the response to a Join or Sync, if it has arrived.
func (p *peer) receive() (err error) {
	if len(p.waits) == 0 {
		return nil
	}
	resp := <-p.waits
	p.waits = nil
	if p.deaf {
		return p.onError(errLost)
	}
	switch r := resp.(type) {
	case Joined:
		if err = r.Err; err == nil {
			p.id, p.epoch, p.joined = r.MemberID, r.Generation, &r
		} else if errors.Is(err, kafka.ErrMemberIDRequired) {
			p.id = r.MemberID
		}
	case Synced:
		if err = r.Err; err == nil {
			tps, _ := ParseAssignment(r.Assignment)
			p.record(p.epoch, tps)
			p.assign(tps)
			p.syncedIn = p.epoch
		}
	}
	return p.onError(err)
}

// close ends the peer in order. A static one keeps its place.
func (p *peer) close() {
	id := p.identity()
	id.Generation = StaticLeaveEpoch
	if !p.style.isClassic() {
		_, _ = p.b.c.ConsumerHeartbeat(HeartbeatRequest{Identity: id}) // it may be out already
	} else if p.instance == "" {
		_ = p.b.c.Leave(groupName, p.id, "")
	}
	p.reset()
}

func (p *peer) isIn(d Description) bool {
	return slices.ContainsFunc(d.Members, func(m MemberDescription) bool { return m.ID == p.id })
}

// readers returns the member that reads each partition, and fails if there are two.
func (b *fixture) readers(d Description, ps []*peer) map[kafka.TopicPartition]*peer {
	readers := map[kafka.TopicPartition]*peer{}
	for _, p := range ps {
		if !p.isIn(d) {
			continue
		}
		for _, tp := range p.reads {
			if other := readers[tp]; other != nil {
				b.Fatalf("E1: %s and %s read %s", other.name, p.name, tp)
			}
			readers[tp] = p
		}
	}
	return readers
}

// pollAll lets the peers poll often enough for any rebalance among them. No time passes.
func (b *fixture) pollAll(ps ...*peer) {
	for range 16 {
		for _, p := range ps {
			_ = p.poll()
			b.readers(b.describe(), ps)
		}
	}
}

// wantReads requires the number of partitions that each peer reads.
func (b *fixture) wantReads(want map[*peer]int) {
	b.Helper()
	b.readers(b.describe(), slices.Collect(maps.Keys(want)))
	for p, n := range want {
		if len(p.reads) != n {
			b.Fatalf("%s reads %v, want %d partitions", p.name, p.reads, n)
		}
	}
}

// repeatFor calls fn often enough to keep a session alive, until d has passed.
func (b *fixture) repeatFor(d time.Duration, fn func()) {
	for ; d > 0; d -= session / 2 {
		fn()
		synctest.Wait()
		kit.Advance(min(d, session/2))
	}
}
