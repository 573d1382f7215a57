package consumer_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	stepSession  = 7 * time.Second        // SessionTimeout of all members
	stepPatience = 110 * time.Millisecond // a member is busy after 100 ms
)

var stepTopics = []string{"a", "b", "c"}

// A stepModel is a history that advances in steps. A step is one action, or a few that race. After each, the model
// waits until all goroutines are blocked. It then knows where each member stands, and checks the group.
type stepModel struct {
	t         *testing.T
	rnd       *rand.Rand
	eng       *stream.Engine
	producer  stream.Producer
	prober    stream.Producer
	assignors []stream.Assignor // all members support the first
	alike     bool              // all members subscribe to all topics
	wg        sync.WaitGroup

	mu         sync.Mutex // guards the rest, the parts and the members
	topics     map[string]int32
	parts      map[stream.TopicPartition]*stepPart
	created    int           // partitions and members so far
	members    []*stepMember // open members
	byID       map[string]*stepMember
	identities []stream.GroupMetadata // all that members have had
	generation int32                  // the highest that a member had at the last check
	sizes      topicSizes
	trace      []string
}

// A stepPart is the expected state of a partition. A topic that is created again gets new ones.
type stepPart struct {
	number    int // the value of all its records
	written   int64
	processed int64 // all records below it are processed
	committed int64 // at the last check
	owner     string
	orphaned  time.Time        // since when it is new or its owner has left; zero once it has an owner
	readers   map[int32]string // by generation
}

func runStepModel(t *testing.T, seed uint64) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		g := &stepModel{
			t: t, rnd: rand.New(rand.NewPCG(seed, 3)), topics: map[string]int32{},
			parts: map[stream.TopicPartition]*stepPart{}, byID: map[string]*stepMember{},
		}
		all := []stream.Assignor{
			stream.CooperativeStickyAssignor(), stream.UniformAssignor(), stream.StickyAssignor(), stream.RangeAssignor(),
			stream.RoundRobinAssignor(), stepAssignor{g, true}, stepAssignor{g, false},
		}
		g.rnd.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		g.assignors, g.alike = all[:1+g.rnd.IntN(4)/3], g.rnd.IntN(2) == 0
		g.use(eng)
		defer g.stopAll()
		g.grow("a")
		g.grow("a")
		g.grow("b")
		for i := 0; i < 80 && !t.Failed(); i++ {
			g.step()
		}
		g.converge()
	}, streamtest.WithOptions(stream.Options{Logger: slog.New(slog.DiscardHandler), SyncInterval: rig.Forever}))
}

func (g *stepModel) locked(fn func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fn()
}

// tell adds to the trace. The caller holds g.mu.
func (g *stepModel) tell(format string, args ...any) {
	g.trace = append(g.trace, time.Now().Format("4:05.000 ")+fmt.Sprintf(format, args...))
}

// fail reports the first finding of a history. The caller holds g.mu.
func (g *stepModel) fail(format string, args ...any) {
	if !g.t.Failed() {
		g.t.Errorf("\n%s\nfinding: %s", strings.Join(g.trace, "\n"), fmt.Sprintf(format, args...))
	}
}

func (g *stepModel) use(eng *stream.Engine) {
	g.eng = eng
	g.producer = rig.NewProducer(g.t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	g.prober = rig.NewProducer(g.t, eng, stream.ProducerConfig{TransactionalID: "prober"})
}

func (g *stepModel) step() {
	topic := stepTopics[g.rnd.IntN(len(stepTopics))]
	switch n := g.rnd.IntN(100); {
	case n < 2:
		g.restart()
	case n < 4:
		g.deleteTopic(topic)
	case n < 9:
		g.grow(topic)
	case n < 11:
		g.evict()
	case n < 16:
		for range 1 + g.rnd.IntN(4) {
			g.sleep(time.Duration(g.rnd.Int64N(int64(modelLimit / 2))))
		}
	case n < 34:
		g.produce()
	case n < 44:
		for range 3 {
			g.locked(g.direct)
		}
	default:
		g.locked(g.direct)
	}
	g.check()
	if g.rnd.IntN(2) == 0 {
		g.sleep(stepPatience)
	}
	if g.rnd.IntN(3) == 0 {
		g.probe()
	}
}

func (g *stepModel) sleep(d time.Duration) {
	time.Sleep(d)
	g.check()
}

// direct starts a member, or tells one what to do. The caller holds g.mu.
func (g *stepModel) direct() {
	if g.rnd.IntN(12) < 6-len(g.members) || len(g.members) == 0 {
		g.start(g.subscription())
		return
	}
	m := g.members[g.rnd.IntN(len(g.members))]
	switch n := g.rnd.IntN(12); {
	case m.at != inPoll && n < 3:
		m.trap = inPoll
		m.resume()
	case m.at != inPoll && n < 5: // it stays slow
		m.trap = m.at
		m.resume()
	case m.at != inPoll && n < 10:
	case n < 2:
		m.trap = betweenPolls
		m.interrupt()
	case n < 8:
		m.trap = m.places[g.rnd.IntN(len(m.places))]
	case n < 9:
		m.nextTopics = g.subscription()
		m.interrupt()
	default:
		m.stop()
	}
}

func (g *stepModel) subscription() []string {
	if g.alike {
		return stepTopics
	}
	return [][]string{{"a"}, {"b"}, {"a", "b"}, {"b", "c"}, stepTopics}[g.rnd.IntN(5)]
}

func (g *stepModel) produce() {
	var rs []stream.Record
	g.locked(func() {
		for _, p := range g.partitions() {
			for range g.rnd.IntN(4) - 1 {
				g.parts[p].written++
				value := fmt.Append(nil, g.parts[p].number)
				rs = append(rs, stream.Record{Topic: p.Topic, Partition: p.Partition, Value: value})
			}
		}
	})
	kit.Must(g.producer.ProduceAll(g.t.Context(), rs, nil))(g.t)
}

func (g *stepModel) partitions() (tps []stream.TopicPartition) {
	for _, topic := range stepTopics {
		tps = append(tps, rig.PartitionsOf(topic, 0, g.topics[topic])...)
	}
	return tps
}

// grow creates a topic or adds partitions to it.
func (g *stepModel) grow(topic string) {
	from := g.topics[topic]
	to := from + 1 + g.rnd.Int32N(2)
	g.locked(func() {
		g.tell("topic %s grows from %d to %d", topic, from, to)
		g.topics[topic] = to
		for _, p := range rig.PartitionsOf(topic, from, to) {
			g.created++
			g.parts[p] = &stepPart{number: g.created, orphaned: time.Now(), readers: map[int32]string{}}
		}
		for _, m := range g.byID {
			m.announced = m.announced && (from > 0 || !m.regexp)
		}
	})
	if from == 0 {
		rig.Create(g.t, g.eng, topic, int(to))
	} else {
		kit.Check(g.t, g.eng.Admin().AddPartitions(g.t.Context(), topic, int(to)))
	}
}

func (g *stepModel) deleteTopic(topic string) {
	if g.topics[topic] == 0 {
		return
	}
	g.locked(func() {
		g.tell("topic %s is deleted", topic)
		for _, p := range rig.PartitionsOf(topic, 0, g.topics[topic]) {
			delete(g.parts, p)
		}
		delete(g.topics, topic)
	})
	kit.Check(g.t, g.eng.Admin().DeleteTopic(g.t.Context(), topic))
	g.check()
	if g.rnd.IntN(2) == 0 {
		g.grow(topic)
	}
}

func (g *stepModel) evict() {
	for _, mi := range g.describe().Members {
		if m := g.byID[mi.MemberID]; m != nil && m.safe() && g.rnd.IntN(2) == 0 {
			g.locked(func() {
				g.tell("%s is evicted", m.name)
				m.evicted = true
			})
			streamtest.Evict(g.t, g.eng, "g", mi.MemberID)
			return
		}
	}
}

// restart kills the engine, cuts its power or closes it, and opens it again.
func (g *stepModel) restart() {
	how := []string{"kill", "power cut", "close"}[g.rnd.IntN(3)]
	g.locked(func() {
		for _, m := range g.members {
			if how == "close" && m.at != inPoll && m.at != betweenPolls {
				how = "kill"
			}
			m.crashed, m.trap = true, inPoll
		}
		g.tell("restart by %s", how)
	})
	restart := streamtest.Restart
	switch how {
	case "close":
		kit.Check(g.t, g.eng.Close())
	case "power cut":
		restart = streamtest.PowerCut
	}
	eng := restart(g.t, g.eng)
	g.stopAll()
	g.use(eng)
	for _, m := range g.byID {
		m.since = time.Now() // sessions start again
		m.seen = g.created   // a stored share has the names of topics, so it now stands for the present ones
	}
}

func (g *stepModel) stopAll() {
	g.locked(func() {
		for _, m := range g.members {
			m.trap = inPoll
			m.stop()
		}
	})
	g.wg.Wait()
}

// converge lets all members poll until the absent ones have expired. All records must be processed by then.
func (g *stepModel) converge() {
	for i := range 2 {
		g.locked(func() {
			if i == 1 {
				g.start(stepTopics)
			}
			for _, m := range g.members {
				m.trap = inPoll
				m.resume()
			}
		})
		g.check()
	}
	g.sleep(stepSession + time.Second)
	g.locked(func() {
		for p, part := range g.parts {
			if part.processed != part.written {
				g.fail("%v: %d of %d records are processed in the end", p, part.processed, part.written)
			}
		}
	})
}

// describe waits until all goroutines are blocked, and describes the group.
func (g *stepModel) describe() stream.GroupInfo {
	synctest.Wait()
	if gs := kit.Must(g.eng.Admin().Groups(g.t.Context()))(g.t); len(gs) > 0 {
		return gs[0]
	}
	return stream.GroupInfo{}
}

// probe commits a partition's offset again: through each open consumer, and in transactions under present and former
// identities. The owner must succeed, and all others must fail.
func (g *stepModel) probe() {
	tps, ctx := g.partitions(), g.t.Context()
	if len(tps) == 0 || len(g.identities) == 0 {
		return
	}
	p := tps[g.rnd.IntN(len(tps))]
	part := g.parts[p]
	o := stream.Offsets{p: {Offset: part.committed}}
	judge := func(how string, id stream.GroupMetadata, must bool, err error) {
		synctest.Wait()
		g.locked(func() {
			may := id.MemberID == part.owner
			for generation, reader := range part.readers { // not with an identity from before another member's turn
				may = may && (generation <= id.Generation || reader == stepKey(id.InstanceID, id.MemberID))
			}
			if err == nil && !may || err != nil && must {
				g.fail("%v belongs to %q, and a %s of %s in generation %d returns %v",
					p, g.nameOf(part.owner), how, g.nameOf(id.MemberID), id.Generation, err)
			}
		})
	}
	inTxn := func(id stream.GroupMetadata, must bool) {
		txn := kit.Must(g.prober.Begin(ctx))(g.t)
		err := txn.SendOffsets(ctx, id, o)
		kit.Check(g.t, txn.Abort(ctx))
		judge("transaction", id, must, err)
	}
	for _, m := range slices.Clone(g.members) {
		if m.Consumer == nil || g.pending(part) {
			continue
		}
		id := m.Group()
		must := m.safe() && (m.at == inPoll && g.byID[part.owner] == m || m.worksOn(part))
		judge("commit", id, must, m.CommitOffsets(ctx, o))
		if id.Generation >= 0 {
			inTxn(id, must)
		}
	}
	if i := slices.IndexFunc(g.identities, func(id stream.GroupMetadata) bool {
		return id.MemberID == part.owner
	}); i >= 0 {
		inTxn(g.identities[i], false)
	}
	inTxn(g.identities[g.rnd.IntN(len(g.identities))], false)
}
