package move_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// histories is the number of histories of TestMoveAsAModel.
func histories() int { return kit.Rounds(1, 30) }

// After any history of writes, cleaning, power cuts, failed runs, late batches and competing runs, the target has the
// source's records once and in order, and each group has the same records ahead of it. The records of a queue that is
// created on the way keep their first offsets.
func TestMoveAsAModel(t *testing.T) {
	first := kit.Seed(t)
	for seed := first; seed < first+uint64(histories()) && !t.Failed(); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withPair(t, func(p *pair) { (&model{pair: p, rand: rand.New(rand.NewPCG(seed, 0))}).run() })
		})
	}
}

var compacted = stream.TopicPartition{Topic: "compacted"}

var eagerCompaction = stream.TopicConfig{
	SegmentBytes: 1024, Cleanup: stream.CleanupCompact, DeleteRetention: time.Second,
	Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
}

type model struct {
	*pair
	tps    []stream.TopicPartition
	serial int64

	mu   sync.Mutex
	rand *rand.Rand
}

func (m *model) n(below int) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rand.IntN(below)
}

func (m *model) run() {
	m.tps = []stream.TopicPartition{compacted, compacted, {Topic: "expiring"}, t0}
	kit.Check(m, errors.Join(
		m.src.Admin().CreateTopic(m.ctx, "expiring", stream.TopicConfig{SegmentBytes: 1024, RetentionBytes: 1024}),
		m.src.Admin().CreateTopic(m.ctx, "compacted", eagerCompaction)))
	m.dst.hook = func(string) error {
		switch m.n(60) {
		case 0:
			return []error{errInjected, errors.Join(errInjected, move.ErrInterrupted)}[m.n(2)]
		case 1, 2, 3:
			m.dst.deliver()
		}
		return nil
	}
	const steps = 60
	queueAt := m.n(steps)
	for n := range steps {
		if n == queueAt {
			m.createQueue()
		}
		m.step()
	}
	for !m.attempt(move.Local{Engine: m.src}, move.Options{Switch: true, AcceptQueueLoss: true}) {
	}
	m.dst.deliver()
	m.check()
}

// createQueue gives two of the three topics a queue.
func (m *model) createQueue() {
	without := m.n(3)
	topics := slices.Delete([]string{"compacted", "expiring", "t"}, without, without+1)
	kit.Check(m, kit.Must(m.src.NewQueue(m.ctx, stream.QueueConfig{Group: "q", Topics: topics}))(m).Close(m.ctx))
}

// attempt reports whether a run succeeded.
func (m *model) attempt(s move.Source, o move.Options) bool {
	_, err := move.Run(m.ctx, s, m.dst, o)
	if err != nil && !errors.Is(err, errInjected) && !errors.Is(err, stream.ErrFenced) {
		m.Error(err)
		return true
	}
	return err == nil
}

func (m *model) step() {
	tp, a := m.tps[m.n(len(m.tps))], m.src.Admin()
	start, end := kit.Must(a.StartOffsets(m.ctx))(m)[tp].Offset, kit.Must(a.EndOffsets(m.ctx))(m)[tp].Offset
	offset := start + int64(m.n(int(end-start)+1))
	switch m.n(20) {
	case 0, 1, 2:
		m.attempt(smallChunks{move.Local{Engine: m.src}, m}, move.Options{SkipQueues: m.n(4) == 0})
	case 3:
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() { m.attempt(smallChunks{move.Local{Engine: m.src}, m}, move.Options{}) })
		}
		wg.Wait()
	case 4:
		m.src = streamtest.PowerCut(m, m.src)
	case 5, 6:
		time.Sleep(70 * time.Second)
	case 7, 8, 9:
		o := stream.Offsets{tp: {Offset: offset, Metadata: fmt.Sprint(m.serial)}}
		kit.Check(m, a.SetOffsets(m.ctx, fmt.Sprint("g", m.n(5)), o))
	case 10:
		if tp != compacted {
			kit.Check(m, a.DeleteRecords(m.ctx, map[stream.TopicPartition]int64{tp: offset}))
		} else if len(m.tps) == 4 {
			kit.Check(m, a.AddPartitions(m.ctx, "t", 2))
			m.tps = append(m.tps, stream.TopicPartition{Topic: "t", Partition: 1})
		}
	default:
		m.produce()
	}
	synctest.Wait()
}

func (m *model) produce() {
	c := []stream.ProducerConfig{{}, {Name: "named"}, {TransactionalID: "x"}}[m.n(3)]
	c.Acks, c.Partitioner = stream.AcksWritten, stream.ManualPartitioner()
	p := kit.Must(m.src.NewProducer(m.ctx, c))(m)
	defer p.Close(m.ctx)
	sender := stream.Sender(p)
	if c.TransactionalID != "" {
		tx := kit.Must(p.Begin(m.ctx))(m)
		sender = tx
		defer func() { kit.Check(m, []func(context.Context) error{tx.Commit, tx.Abort}[m.n(2)](m.ctx)) }()
	}
	for range m.n(20) {
		m.serial++
		tp, fields := m.tps[m.n(len(m.tps))], [][]byte{nil, {}, make([]byte, 200)}
		r := stream.Record{
			Topic: tp.Topic, Partition: tp.Partition, Key: fmt.Append(nil, m.serial/8+int64(m.n(8))), Value: fields[m.n(3)],
			Headers: []stream.Header{{Key: "h", Value: fields[m.n(2)]}}[:m.n(2)], Timestamp: time.UnixMilli(m.serial),
		}
		if c.Name != "" {
			r.Sequence = m.serial
		}
		kit.Must(sender.ProduceSync(m.ctx, &r))(m)
	}
	if m.n(8) == 0 { // beside an open transaction, or records that are not synced
		m.attempt(smallChunks{move.Local{Engine: m.src}, m}, move.Options{})
	}
}

// smallChunks is a source that fails now and then.
type smallChunks struct {
	move.Source
	m *model
}

func (s smallChunks) Read(ctx context.Context, req move.ReadRequest) (*move.Chunk, error) {
	if s.m.n(100) == 0 {
		return nil, errInjected
	}
	req.To = min(req.To, req.From+1+int64(s.m.n(12)))
	return s.Source.Read(ctx, req)
}

func (m *model) check() {
	named := kit.Must(m.src.NewProducer(m.ctx, stream.ProducerConfig{Name: "named"}))(m)
	for _, tp := range m.tps {
		m.requireSame(tp, 0, 0)
		kit.Eq(m, "sequence", m.dst.sequences["named"][tp], kit.Must(named.LastSequence(m.ctx, tp))(m))
	}
	for _, g := range kit.Must(m.src.Admin().Groups(m.ctx))(m) {
		if g.Queue != nil {
			continue
		}
		for tp, o := range g.Offsets {
			moved := kit.Must(m.dst.Admin().Groups(m.ctx, g.Group))(m)[0].Offsets[tp]
			kit.Eq(m, "metadata", moved.Metadata, o.Metadata)
			m.requireSame(tp, o.Offset, moved.Offset)
		}
	}
}

// requireSame compares a partition from an offset on each side. The copy of a compacted one may have more records, in
// order, if they do not change the outcome. In the topic of a queue, the records' first offsets count too.
func (p *pair) requireSame(tp stream.TopicPartition, source, target int64) {
	p.Helper()
	want := readFrom(p.T, p.src, tp, source, stream.ReadCommitted)
	got := readFrom(p.T, p.dst.Engine, tp, target, stream.ReadUncommitted)
	hasQueue := slices.ContainsFunc(internals.Broker(p.src).Queues().Queues(), func(q *queue.Queue) bool {
		settings, _ := q.Use()
		return slices.Contains(settings.Topics, tp.Topic)
	})
	for _, rs := range [][]stream.Record{want, got} {
		for i := range rs {
			var first int64
			if hasQueue {
				first, rs[i].Headers = identity.CutOrigin(rs[i].Headers, rs[i].Offset)
			}
			rs[i].Offset, rs[i].LeaderEpoch = first, 0
			if tp == compacted && i > 0 && !rs[i].Timestamp.After(rs[i-1].Timestamp) {
				p.Fatalf("%s: record %d is out of order", tp, i)
			}
		}
	}
	if tp == compacted {
		want, got = liveRecords(want), liveRecords(got)
	}
	if !slices.EqualFunc(got, want, func(a, b stream.Record) bool { return reflect.DeepEqual(a, b) }) {
		p.Fatalf("%s: the target's %d records from %d differ from the source's %d from %d",
			tp, len(got), target, len(want), source)
	}
}

func liveRecords(rs []stream.Record) (live []stream.Record) {
	seen := map[string]bool{}
	for _, r := range slices.Backward(rs) {
		if !seen[string(r.Key)] && r.Value != nil {
			live = append(live, r)
		}
		seen[string(r.Key)] = true
	}
	return live
}
