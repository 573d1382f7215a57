package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// groupHistories is the number of stepwise histories of TestGroupsAsAModel.
func groupHistories() int { return kit.Rounds(6, 70) }

// Consumers join, leave, pause, seek, stall, commit in every way and close inside loops, while two topics get new
// records and partitions. In every history:
//
//   - A partition has at most one owner (E1).
//   - No record is skipped: each is processed by some member, or read by a final one (E5).
//   - A partition is read in order, without gaps.
//   - A commit covers only delivered records. An automatic one covers no record whose loop body has not ended.
//   - Automatic commits go back only after an explicit one has (E4).
//
// Those are the "free" histories, on a slow disk. In "steps", members also hang in bodies, listeners, assignors and
// transactions. They are killed, evicted and fenced, topics come and go, and the engine crashes. After each step:
//
//   - A partition's owner can commit in it, and no other member can (E1). No generation repeats (E2).
//   - A member keeps a partition until it lets go or times out, and its listener hears of every change.
//   - A member that polls has all that is due to it and that no busy member holds (E6).
//   - If all members poll, the group is stable and balanced.
func TestGroupsAsAModel(t *testing.T) {
	t.Run("free", func(t *testing.T) { runGroupHistories(t, (groupHistories()+1)/2, runFreeModel) })
	t.Run("steps", func(t *testing.T) { runGroupHistories(t, groupHistories(), runStepModel) })
}

func runGroupHistories(t *testing.T, histories int, run func(t *testing.T, seed uint64)) {
	rnd := kit.Rand(t)
	for i := range histories {
		seed := rnd.Uint64()
		if kit.SeedOr(0) != 0 && groupHistories() == 1 { // replay of a failed seed
			seed = kit.SeedOr(0)
		}
		if !t.Run(fmt.Sprint(i), func(t *testing.T) { run(t, seed) }) {
			t.Fatalf("history %d (repeat with -args -seed=%d -scale=0)", i, seed)
		}
	}
}

func runFreeModel(t *testing.T, seed uint64) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		r := rand.New(rand.NewPCG(seed, 1))
		if r.IntN(2) == 0 { // slow commits
			most := 1 + r.Int64N(2000)
			d.OnSync(func(string) { time.Sleep(time.Duration(rand.Int64N(most)) * time.Millisecond) })
		}
		g := &groupModel{t: t, eng: eng, seed: seed, parts: map[stream.TopicPartition]*partModel{}}
		g.run(r)
	})
}

// A partModel is the expected state of a partition.
type partModel struct {
	written int64  // records
	handed  int64  // end of the records delivered to any member
	done    []bool // by offset: a member has processed it
	last    int64  // last committed offset
	story   []string
}

// markProcessed records that a record has been processed.
func (p *partModel) markProcessed(offset int64) {
	p.done = append(p.done, make([]bool, max(0, int(offset)+1-len(p.done)))...)
	p.done[offset] = true
}

// A groupModel is one history. Everything below mu is guarded by it.
type groupModel struct {
	t    *testing.T
	eng  *stream.Engine
	seed uint64

	mu      sync.Mutex
	parts   map[stream.TopicPartition]*partModel
	members []*modelMember // open members
}

// A modelMember is one consumer, which one goroutine uses.
type modelMember struct {
	stream.Consumer
	g        *groupModel
	name     string
	rnd      *rand.Rand
	next     map[stream.TopicPartition]int64 // next expected offset of each partition that it reads
	sought   map[stream.TopicPartition]int64 // where it was before a Seek that has come after its last report of a commit
	hand     []stream.Record                 // records whose loop body has not ended
	bare     bool                            // without listener, interceptor and explicit commits
	explicit bool                            // a synchronous explicit commit is under way
}

const modelLimit = 10 * time.Second

func (g *groupModel) run(rnd *rand.Rand) {
	t := g.t
	kit.Check(t, g.eng.Admin().AddPartitions(t.Context(), "a", 2+rnd.IntN(4)))
	rig.Create(t, g.eng, "b", 1+rnd.IntN(4))
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for i := range 1 + rnd.IntN(6) {
		r := rand.New(rand.NewPCG(rnd.Uint64(), 2))
		wg.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				case <-time.After(time.Duration(1+r.IntN(5000)) * time.Millisecond):
				}
				g.live(fmt.Sprint(i, ".", n), i, r, stop)
			}
		})
	}
	p := rig.NewProducer(t, g.eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	for range 30 {
		time.Sleep(time.Duration(rnd.IntN(3000)) * time.Millisecond)
		topic := []string{"a", "b"}[rnd.IntN(2)]
		n := g.partitions(topic)
		if rnd.IntN(10) == 0 && n < 8 {
			n++
			kit.Check(t, g.eng.Admin().AddPartitions(t.Context(), topic, n))
		}
		var rs []stream.Record
		for range rnd.IntN(20) {
			rs = append(rs, stream.Record{Topic: topic, Partition: int32(rnd.IntN(n))})
		}
		g.mu.Lock()
		for _, r := range rs {
			g.part(rig.TP(topic, r.Partition)).written++
		}
		g.mu.Unlock()
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	}
	close(stop)
	wg.Wait()
	g.drain()
}

// partitions returns the total number of partitions of topics.
func (g *groupModel) partitions(topics ...string) (n int) {
	for _, t := range kit.Must(g.eng.Admin().Topics(g.t.Context(), topics...))(g.t) {
		n += t.Partitions
	}
	return n
}

// part returns a partition's model. The caller holds g.mu.
func (g *groupModel) part(p stream.TopicPartition) *partModel {
	if g.parts[p] == nil {
		g.parts[p] = &partModel{}
	}
	return g.parts[p]
}

// drain checks that a final member reads all unprocessed records.
func (g *groupModel) drain() {
	m := rig.NewMember(g.t, g.eng, stream.ConsumerConfig{
		Topics: []string{"a", "b"}, SessionTimeout: time.Millisecond, MaxWait: time.Hour,
	})
	for len(m.Assignment()) < g.partitions("a", "b") || len(m.PollOnce(g.t)) > 0 { // wait for static members to expire
		m.PollOnce(g.t)
	}
	for _, r := range m.Got {
		g.part(rig.TP(r.Topic, r.Partition)).markProcessed(r.Offset)
	}
	for tp, p := range g.parts {
		if n := rig.EndOf(g.t, g.eng, tp); n != p.written {
			g.fail(tp, "the log ends at %d, and %d records were written", n, p.written)
		}
		for i := range p.written {
			if int(i) >= len(p.done) || !p.done[i] {
				g.fail(tp, "no member has processed offset %d; committed is %d", i, rig.Committed(g.t, m, tp))
				break
			}
		}
	}
	kit.Check(g.t, m.Close(g.t.Context()))
}

// tell adds to the trace that is printed if a partition's check fails. The caller holds g.mu.
func (g *groupModel) tell(p stream.TopicPartition, format string, args ...any) {
	pm := g.part(p)
	pm.story = append(pm.story, time.Now().Format("4:05.000 ")+fmt.Sprintf(format, args...))
}

func (g *groupModel) fail(p stream.TopicPartition, format string, args ...any) {
	g.t.Errorf("seed %d: %v: %s\n\t%s", g.seed, p, fmt.Sprintf(format, args...), strings.Join(g.part(p).story, "\n\t"))
}

// live runs one consumer from creation to Close.
func (g *groupModel) live(name string, slot int, r *rand.Rand, stop chan struct{}) {
	m := &modelMember{g: g, name: name, rnd: r, next: map[stream.TopicPartition]int64{}, sought: map[stream.TopicPartition]int64{}}
	coop := stream.CooperativeStickyAssignor()
	c := stream.ConsumerConfig{
		Group: "g", MaxWait: time.Duration(r.IntN(3)) * time.Second,
		MaxPollInterval: modelLimit, CommitInterval: time.Duration(1+r.IntN(4)) * time.Second,
		ManualCommit: r.IntN(4) == 0, SessionTimeout: time.Duration(1+r.IntN(10)) * time.Second, Listener: m,
		Interceptors: []stream.ConsumerInterceptor{m},
		Assignors: [][]stream.Assignor{
			nil, {coop}, {coop, stream.RangeAssignor()}, {stream.StickyAssignor(), coop},
			{stream.RoundRobinAssignor(), coop, stream.StickyAssignor()},
		}[r.IntN(5)],
		Borrow: r.IntN(4) == 0,
	}
	if m.bare = r.IntN(3) == 0; m.bare {
		c.Listener, c.Interceptors, c.ManualCommit = nil, nil, false
	}
	if c.MaxWait == 0 {
		c.MaxWait = time.Millisecond // a loop would never wait otherwise
	}
	if r.IntN(3) == 0 {
		c.InstanceID = fmt.Sprint("slot", slot)
	}
	co, err := g.eng.NewConsumer(context.Background(), c)
	if err != nil {
		g.t.Errorf("seed %d: %v", g.seed, err)
		return
	}
	m.Consumer = co
	g.mu.Lock()
	g.members = append(g.members, m)
	g.mu.Unlock()
	m.subscribe()
	for range 5 + r.IntN(40) {
		select {
		case <-stop:
		case <-time.After(time.Duration(1+r.IntN(1000)) * time.Millisecond):
		}
		if !m.act() {
			break
		}
	}
	m.allow(m.Close(context.Background()))
	g.mu.Lock()
	g.members = slices.DeleteFunc(g.members, func(x *modelMember) bool { return x == m })
	g.mu.Unlock()
}

// subscribe subscribes to one topic or to both.
func (m *modelMember) subscribe() {
	switch m.rnd.IntN(5) {
	case 0:
		m.allow(m.Subscribe("a"))
	case 1:
		m.allow(m.Subscribe("b"))
	case 2:
		m.allow(m.SubscribeRegexp(regexp.MustCompile("[ab]")))
	default:
		m.allow(m.Subscribe("b", "a"))
	}
}

// allow fails the test on an unexpected error.
func (m *modelMember) allow(err error) {
	for _, want := range []error{
		nil, stream.ErrTimeout, stream.ErrUnknownMember, stream.ErrIllegalGeneration, stream.ErrRebalance,
		stream.ErrNoSubscription,
	} {
		if errors.Is(err, want) {
			return
		}
	}
	m.g.t.Errorf("seed %d: member %s: %v", m.g.seed, m.name, err)
}

// act takes a random action and reports whether the consumer continues.
func (m *modelMember) act() bool {
	ctx := context.Background()
	tps := m.Assignment()
	one := func() stream.TopicPartition {
		if len(tps) == 0 {
			return rig.TP("a", 0)
		}
		return tps[m.rnd.IntN(len(tps))]
	}
	switch m.rnd.IntN(16) {
	case 0, 1, 2, 3:
		m.finish(m.hand)
		rs, err := m.Poll(ctx, 1+m.rnd.IntN(20))
		m.allow(err)
		m.markDelivered(rs)
		m.finish(rs)
	case 4, 5:
		m.loop(m.rnd.IntN(12), m.rnd.IntN(2) == 0)
	case 6, 7:
		m.batches(m.rnd.IntN(4), m.rnd.IntN(2) == 0)
	case 8:
		m.Pause(one())
	case 9:
		m.Resume(tps...)
	case 10:
		p := one()
		if at, err := m.Position(p); err == nil && at > 0 {
			to := m.rnd.Int64N(at + 1)
			m.g.mu.Lock()
			delete(m.next, p)
			m.sought[p] = max(m.sought[p], at)
			m.g.mu.Unlock()
			if m.Seek(p, to) == nil {
				m.g.mu.Lock()
				m.g.tell(p, "%s seeks to %d", m.name, to)
				m.g.mu.Unlock()
			}
		}
	case 11, 12:
		m.commit(one())
	case 13:
		if m.rnd.IntN(3) == 0 {
			time.Sleep(modelLimit + time.Duration(m.rnd.IntN(3000))*time.Millisecond)
		}
	case 14:
		switch m.rnd.IntN(6) {
		case 0:
			m.allow(m.Unsubscribe())
			m.subscribe()
		case 1:
			m.subscribe()
		}
	case 15:
		return m.rnd.IntN(3) > 0
	}
	return true
}

// commit explicitly commits processed records only.
func (m *modelMember) commit(p stream.TopicPartition) {
	if m.bare {
		return
	}
	ctx := context.Background()
	switch m.rnd.IntN(3) {
	case 0:
		m.setExplicit(true)
		m.allow(m.Commit(ctx))
		m.setExplicit(false)
	case 1:
		if at, err := m.Position(p); err == nil {
			m.allow(m.CommitOffsets(ctx, stream.Offsets{p: {Offset: at, Metadata: "explicit"}}))
		}
	case 2:
		if at, err := m.Position(p); err == nil {
			m.CommitAsync(stream.Offsets{p: {Offset: at, Metadata: "explicit"}}, func(_ stream.Offsets, err error) {
				// The commit may finish after the consumer has closed, or after an evicted static member has rejoined under a
				// new id.
				if !rig.IsClosed(err) && !errors.Is(err, stream.ErrFenced) {
					m.allow(err)
				}
			})
		}
	}
}

func (m *modelMember) setExplicit(on bool) {
	m.g.mu.Lock()
	defer m.g.mu.Unlock()
	m.explicit = on
}

// loop reads n records with Records, and is slow over one of them now and then.
func (m *modelMember) loop(n int, leave bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	m.finish(m.hand) // the next poll marks earlier records as processed
	for r, err := range m.Records(ctx) {
		if err != nil {
			if ctx.Err() == nil {
				m.allow(err)
			}
			continue
		}
		rs := []stream.Record{r}
		m.markDelivered(rs)
		m.begin(rs)
		m.work(rig.TP(r.Topic, r.Partition))
		if n <= 0 {
			if leave {
				return // unfinished: it is read again
			}
			cancel()
		}
		n--
		m.finish(rs)
	}
}

// batches reads n slices with Batches.
func (m *modelMember) batches(n int, leave bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	m.finish(m.hand) // the next poll marks earlier records as processed
	for rs, err := range m.Batches(ctx, 1+m.rnd.IntN(10), time.Duration(m.rnd.IntN(2))*time.Second) {
		if err != nil {
			if ctx.Err() == nil {
				m.allow(err)
			}
			continue
		}
		m.markDelivered(rs)
		m.begin(rs)
		m.work(rig.TP(rs[0].Topic, rs[0].Partition))
		if n <= 0 {
			if leave {
				return
			}
			cancel()
		}
		n--
		m.finish(rs)
	}
}

// work is what the body of a loop does.
func (m *modelMember) work(p stream.TopicPartition) {
	switch m.rnd.IntN(30) {
	case 0:
		time.Sleep(modelLimit * 3 / 2)
	case 1, 2:
		time.Sleep(time.Duration(m.rnd.IntN(2000)) * time.Millisecond)
	case 3, 4:
		m.commit(p)
	}
}

// markDelivered marks records as delivered.
func (m *modelMember) markDelivered(rs []stream.Record) {
	g := m.g
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range rs {
		p := rig.TP(r.Topic, r.Partition)
		pm := g.part(p)
		if next, ok := m.next[p]; ok && !m.bare && r.Offset != next || r.Offset > pm.handed {
			g.fail(p, "%s reads %d; %d comes next, %d of all", m.name, r.Offset, next, pm.handed)
		}
		m.next[p] = r.Offset + 1
		pm.handed = max(pm.handed, r.Offset+1)
		g.tell(p, "%s reads %d", m.name, r.Offset)
	}
}

// begin records that a body has begun.
func (m *modelMember) begin(rs []stream.Record) {
	m.g.mu.Lock()
	defer m.g.mu.Unlock()
	m.hand = rs
}

// finish records that records have been processed.
func (m *modelMember) finish(rs []stream.Record) {
	m.g.mu.Lock()
	defer m.g.mu.Unlock()
	m.hand = nil
	for _, r := range rs {
		m.g.part(rig.TP(r.Topic, r.Partition)).markProcessed(r.Offset)
	}
}

func (m *modelMember) OnConsume([]stream.Record) {}

// superseded returns the partitions of o in which another offset is stored by now. A member hears of an automatic commit at its next
// poll. If it has lost its membership before that poll, other members may have committed since.
func (m *modelMember) superseded(o stream.Offsets) (tps []stream.TopicPartition) {
	if m.Group().MemberID != "" {
		return nil
	}
	stored := rig.GroupOf(m.g.t, m.g.eng).Offsets
	for p, commit := range o {
		if now, ok := stored[p]; ok && now.Offset != commit.Offset {
			tps = append(tps, p)
		}
	}
	return tps
}

func (m *modelMember) OnCommit(o stream.Offsets) {
	g, superseded := m.g, m.superseded(o)
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range slices.SortedFunc(maps.Keys(o), stream.TopicPartition.Compare) {
		at, pm := o[p].Offset, g.part(p)
		explicit := m.explicit || o[p].Metadata != ""
		g.tell(p, "%s commits %d, explicitly %v", m.name, at, explicit)
		if at > pm.handed {
			g.fail(p, "%s commits %d, and %d have been handed over", m.name, at, pm.handed)
		}
		if explicit { // includes the records being processed
			for _, r := range m.hand {
				if rig.TP(r.Topic, r.Partition) == p && r.Offset < at {
					pm.markProcessed(r.Offset)
				}
			}
			pm.last = at
			continue
		}
		finished := m.sought[p] // the commit may have begun before the Seek
		delete(m.sought, p)
		for _, r := range m.hand {
			if rig.TP(r.Topic, r.Partition) == p && at > max(r.Offset, finished) {
				g.fail(p, "%s commits %d by itself, and is at work on %d", m.name, at, r.Offset)
			}
		}
		if slices.Contains(superseded, p) {
			continue
		}
		if at < pm.last {
			g.fail(p, "%s commits %d by itself after %d", m.name, at, pm.last)
		}
		pm.last = at
	}
}

func (m *modelMember) Assigned(tps []stream.TopicPartition) {
	g := m.g
	g.mu.Lock()
	others := slices.DeleteFunc(slices.Clone(g.members), func(x *modelMember) bool { return x == m })
	for _, p := range tps {
		delete(m.next, p)
		g.tell(p, "%s is assigned it", m.name)
	}
	g.mu.Unlock()
	for _, o := range others {
		for _, p := range o.Assignment() {
			if slices.Contains(tps, p) && !g.out(o) {
				g.mu.Lock()
				g.fail(p, "%s is assigned it, and %s has it", m.name, o.name)
				g.mu.Unlock()
			}
		}
	}
}

// out reports whether the group has moved on without a slow member. It finds out at its next poll and cannot commit.
func (g *groupModel) out(m *modelMember) bool {
	me, now := m.Group(), rig.GroupOf(g.t, g.eng)
	return !slices.ContainsFunc(now.Members, func(mi stream.MemberInfo) bool { return mi.MemberID == me.MemberID })
}

func (m *modelMember) Revoked(tps []stream.TopicPartition) { m.gone("revoked from", tps) }
func (m *modelMember) Lost(tps []stream.TopicPartition)    { m.gone("lost by", tps) }

func (m *modelMember) gone(how string, tps []stream.TopicPartition) {
	m.g.mu.Lock()
	defer m.g.mu.Unlock()
	for _, p := range tps {
		m.g.tell(p, "%s %s", how, m.name)
	}
}
