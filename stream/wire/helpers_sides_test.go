package wire

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// side is one way to use topic "t" of a site: the native API, or kgo.
type side interface {
	// writer returns a new producer. With a transactional id it fences the earlier ones.
	writer(id string) sideWriter
	// join adds a member to group "g". It reads committed records into in until it leaves.
	join(in *inbox) *sideMember
}

type sideWriter struct {
	produce    func(rs []stream.Record) (offsets []int64) // it begins a transaction if it needs one
	sendOffset func(group string, partition int32, offset int64)
	end        func(commit bool) error
}

type sideMember struct {
	commit func(partition int32, offset int64)
	leave  func()
}

// settleTime is enough for a rebalance and the reads after it.
const settleTime = 10 * time.Second

type delivery struct {
	stream.Record
	to *sideMember
}

type inbox struct {
	sync.Mutex
	got []delivery
}

func byPosition(a, b stream.Record) int {
	return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// take returns the deliveries since the last call, by partition and then in the order of their arrival.
func (in *inbox) take() (got []delivery) {
	in.Lock()
	defer in.Unlock()
	got, in.got = in.got, nil
	slices.SortStableFunc(got, func(a, b delivery) int { return cmp.Compare(a.Partition, b.Partition) })
	return got
}

// startMember polls on a new goroutine until the member leaves.
func (s *site) startMember(in *inbox, poll func(context.Context) ([]stream.Record, error), closeIt func()) *sideMember {
	ctx, cancel := context.WithCancel(s.t.Context())
	var polling sync.WaitGroup
	m := &sideMember{leave: func() { cancel(); polling.Wait(); closeIt() }}
	polling.Go(func() {
		for ctx.Err() == nil {
			rs, err := poll(ctx)
			if err != nil && ctx.Err() == nil {
				s.t.Errorf("poll: %v", err)
				return
			}
			in.Lock()
			for _, r := range rs {
				in.got = append(in.got, delivery{r, m})
			}
			in.Unlock()
		}
	})
	return m
}

// readAll reads the topic through the native API.
func (s *site) readAll(i stream.Isolation) (all []stream.Record) {
	c := kit.Must(s.eng.NewConsumer(s.t.Context(), stream.ConsumerConfig{
		Topics: []string{"t"}, Reset: stream.ResetEarliest, Isolation: i,
	}))(s.t)
	for n := -1; n < len(all); {
		n = len(all)
		all = append(all, kit.Must(c.Poll(s.t.Context(), 1000))(s.t)...)
	}
	slices.SortFunc(all, byPosition)
	return all
}

type nativeSide struct {
	*site
	assignor stream.Assignor
}

func oneOffset(partition int32, offset int64) stream.Offsets {
	return stream.Offsets{{Topic: "t", Partition: partition}: {Offset: offset, LeaderEpoch: -1}}
}

func (s nativeSide) writer(id string) sideWriter {
	t, ctx := s.t, s.t.Context()
	config := stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()}
	if id != "" {
		config.TransactionTimeout = txn.MaxTimeout
	}
	p := kit.Must(s.eng.NewProducer(ctx, config))(t)
	var tx stream.Txn
	return sideWriter{
		produce: func(rs []stream.Record) (offsets []int64) {
			if id != "" && tx == nil {
				tx = kit.Must(p.Begin(ctx))(t)
			}
			for _, r := range kit.Must(cmp.Or[stream.Sender](tx, p).ProduceAll(ctx, rs, nil))(t) {
				offsets = append(offsets, r.Receipt.Offset)
			}
			return offsets
		},
		sendOffset: func(group string, n int32, offset int64) {
			kit.Check(t, tx.SendOffsets(ctx, stream.GroupMetadata{Group: group, Generation: -1}, oneOffset(n, offset)))
		},
		end: func(commit bool) error {
			defer func() { tx = nil }()
			if commit {
				return tx.Commit(ctx)
			}
			return tx.Abort(ctx)
		},
	}
}

func (s nativeSide) join(in *inbox) *sideMember {
	t, ctx := s.t, s.t.Context()
	c := kit.Must(s.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
		ManualCommit: true, Assignors: []stream.Assignor{s.assignor}, MaxWait: settleTime,
	}))(t)
	m := s.startMember(in, func(ctx context.Context) ([]stream.Record, error) { return c.Poll(ctx, 100) },
		func() { kit.Check(t, c.Close(ctx)) })
	m.commit = func(n int32, offset int64) { kit.Check(t, c.CommitOffsets(ctx, oneOffset(n, offset))) }
	return m
}

type kgoSide struct {
	*site
	opts []kgo.Opt // with the dialer
}

func (s kgoSide) client(opts ...kgo.Opt) *kgo.Client {
	opts = append(opts, kgo.SeedBrokers(memoryAddress), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	cl := kit.Must(kgo.NewClient(append(opts, s.opts...)...))(s.t)
	s.t.Cleanup(cl.Close)
	return cl
}

func (s kgoSide) writer(id string) sideWriter {
	t, ctx := s.t, s.t.Context()
	var opts []kgo.Opt
	if id != "" {
		opts = append(opts, kgo.TransactionalID(id), kgo.TransactionTimeout(txn.MaxTimeout))
	}
	cl, open := s.client(opts...), false
	producer := func() txn.Producer {
		id, epoch, err := cl.ProducerID(ctx)
		kit.Check(t, err)
		return txn.Producer{ID: id, Epoch: epoch}
	}
	producer()
	return sideWriter{
		produce: func(rs []stream.Record) (offsets []int64) {
			if id != "" && !open {
				kit.Check(t, cl.BeginTransaction())
				open = true
			}
			out := make([]*kgo.Record, len(rs))
			for i, r := range rs {
				out[i] = &kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}
				for _, h := range r.Headers {
					out[i].Headers = append(out[i].Headers, kgo.RecordHeader(h))
				}
			}
			kit.Check(t, cl.ProduceSync(ctx, out...).FirstErr())
			for _, r := range out {
				offsets = append(offsets, r.Offset)
			}
			return offsets
		},
		sendOffset: func(group string, n int32, offset int64) {
			s.is("add offsets", kit.Must(addOffsetsOf(0, id, producer()).RequestWith(ctx, cl))(t).ErrorCode, nil)
			resp := kit.Must(txnOffsetOf(0, id, group, producer(), n, offset).RequestWith(ctx, cl))(t)
			s.is("send offset", resp.Topics[0].Partitions[0].ErrorCode, nil)
		},
		end: func(commit bool) error {
			open = false
			return cl.EndTransaction(ctx, kgo.TransactionEndTry(commit))
		},
	}
}

func (s kgoSide) join(in *inbox) *sideMember {
	cl := s.client(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	m := s.startMember(in, func(ctx context.Context) (rs []stream.Record, _ error) {
		fetches := cl.PollFetches(ctx)
		for _, r := range fetches.Records() {
			out := stream.Record{Partition: r.Partition, Offset: r.Offset, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}
			for _, h := range r.Headers {
				out.Headers = append(out.Headers, stream.Header(h))
			}
			rs = append(rs, out)
		}
		return rs, fetches.Err()
	}, cl.Close)
	m.commit = func(n int32, offset int64) {
		last := &kgo.Record{Topic: "t", Partition: n, Offset: offset - 1, LeaderEpoch: -1}
		kit.Check(s.t, cl.CommitRecords(s.t.Context(), last))
	}
	return m
}
