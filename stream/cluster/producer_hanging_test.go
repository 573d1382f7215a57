package cluster_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// skipper keeps its own account of the markers that one transactional id gets from kfake, and can skip them as Kafka does. Each topic
// has one partition, and "offsets" stands for those of any group.
type skipper struct {
	*testing.T
	client stream.Client
	log    kit.Log

	mu         sync.Mutex
	id         int64
	epoch      int16
	state      string
	added      []string         // to the open transaction
	written    []string         // by it
	hanging    map[string]int16 // the epochs, by topic
	skipped    []string         // by the next end of a transaction
	endings    []string         // how the hanging transactions have ended
	unreadable []string         // the topics for which DescribeProducers is denied
	isSlow     bool             // the next end of a transaction
	away       string           // a topic whose leader cannot be asked
	start      int64            // of the hanging transactions
	addDelay   time.Duration    // of each request that adds partitions
	questions  int
	offsetAsks int // requests for a stable offset
}

func withSkipper(t *testing.T, o cluster.Options, test func(s *skipper)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		s := &skipper{T: t, hanging: map[string]int16{}}
		k.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp, delay := s.observe(req)
			time.Sleep(delay)
			return resp, nil, resp != nil
		})
		o.Dial, o.Logger = dial, s.log.Logger()
		s.client = connect(t, k.ListenAddrs(), o)
		for _, topic := range []string{"in", "a", "b"} {
			create(t, s.client, topic, 1)
		}
		test(s)
	})
}

func (s *skipper) observe(req kmsg.Request) (_ kmsg.Response, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := req.(type) {
	case *kmsg.AddPartitionsToTxnRequest:
		for _, topic := range r.Topics {
			s.added = append(s.added, topic.Topic)
		}
		delay = s.addDelay
	case *kmsg.AddOffsetsToTxnRequest:
		s.added = append(s.added, "offsets")
	case *kmsg.TxnOffsetCommitRequest:
		s.written = append(s.written, "offsets")
	case *kmsg.ProduceRequest:
		for _, topic := range r.Topics {
			s.written = append(s.written, topic.Topic)
		}
	case *kmsg.EndTxnRequest:
		s.end(r)
		if s.isSlow {
			s.isSlow = false
			delay = 2 * time.Second
		}
	case *kmsg.InitProducerIDRequest:
		if r.TransactionalID != nil {
			s.state = ""
		}
	case *kmsg.DescribeTransactionsRequest:
		if s.state != "" { // kfake forgets the outcome at once
			return &kmsg.DescribeTransactionsResponse{TransactionStates: []kmsg.DescribeTransactionsResponseTransactionState{
				{TransactionalID: r.TransactionalIDs[0], State: s.state, ProducerID: s.id, ProducerEpoch: s.epoch},
			}}, 0
		}
	case *kmsg.DescribeProducersRequest:
		resp := new(kmsg.DescribeProducersResponse)
		for _, topic := range r.Topics {
			resp.Topics = append(resp.Topics, s.describeProducers(topic.Topic))
		}
		return resp, 0
	case *kmsg.OffsetFetchRequest:
		if s.away == "offsets" {
			return &kmsg.OffsetFetchResponse{Version: r.Version, ErrorCode: kerr.CoordinatorLoadInProgress.Code}, 0
		}
		if _, hangs := s.hanging["offsets"]; hangs && r.RequireStable {
			pending := []kmsg.OffsetFetchResponseTopicPartition{{ErrorCode: kerr.UnstableOffsetCommit.Code}}
			return &kmsg.OffsetFetchResponse{Version: r.Version, Topics: []kmsg.OffsetFetchResponseTopic{{Topic: "in", Partitions: pending}}}, 0
		}
	case *kmsg.ListOffsetsRequest:
		s.offsetAsks += int(r.IsolationLevel)
		if r.Topics[0].Topic == s.away {
			refused := []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: kerr.NotLeaderForPartition.Code}}
			return &kmsg.ListOffsetsResponse{Version: r.Version, Topics: []kmsg.ListOffsetsResponseTopic{{Topic: s.away, Partitions: refused}}}, 0
		}
		if _, hangs := s.hanging[r.Topics[0].Topic]; hangs && r.IsolationLevel == 1 {
			return &kmsg.ListOffsetsResponse{Version: r.Version, Topics: []kmsg.ListOffsetsResponseTopic{
				{Topic: r.Topics[0].Topic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: s.start}}},
			}}, 0
		}
	}
	return nil, delay
}

func (s *skipper) end(r *kmsg.EndTxnRequest) {
	if len(s.added) == 0 { // the outcome is decided already
		return
	}
	s.id, s.epoch, s.state = r.ProducerID, r.ProducerEpoch, "CompleteAbort"
	if r.Commit {
		s.state = "CompleteCommit"
	}
	for _, topic := range s.added {
		_, hangs := s.hanging[topic]
		switch {
		case slices.Contains(s.skipped, topic):
			s.hanging[topic] = r.ProducerEpoch
		case hangs:
			ending := topic + " " + strings.TrimPrefix(s.state, "Complete")
			if slices.Contains(s.written, topic) {
				ending += " with later records"
			}
			s.endings = append(s.endings, ending)
			delete(s.hanging, topic)
		}
	}
	s.added, s.written, s.skipped = nil, nil, nil
}

func (s *skipper) describeProducers(topic string) kmsg.DescribeProducersResponseTopic {
	s.questions++
	var p kmsg.DescribeProducersResponseTopicPartition
	if epoch, hangs := s.hanging[topic]; hangs {
		p.ActiveProducers = []kmsg.DescribeProducersResponseTopicPartitionActiveProducer{
			{ProducerID: s.id, ProducerEpoch: int32(epoch), CurrentTxnStartOffset: s.start},
		}
	}
	if topic == s.away {
		p = kmsg.DescribeProducersResponseTopicPartition{ErrorCode: kerr.NotLeaderForPartition.Code}
	}
	if slices.Contains(s.unreadable, topic) {
		p = kmsg.DescribeProducersResponseTopicPartition{ErrorCode: kerr.TopicAuthorizationFailed.Code}
	}
	return kmsg.DescribeProducersResponseTopic{Topic: topic, Partitions: []kmsg.DescribeProducersResponseTopicPartition{p}}
}

func (s *skipper) locked(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

func (s *skipper) skip(topics ...string) { s.locked(func() { s.skipped = topics }) }

func (s *skipper) wantEndings(want ...string) {
	s.Helper()
	s.locked(func() { kit.Eq(s, "endings", slices.Sorted(slices.Values(s.endings)), want) })
}

func (s *skipper) producer(id string) stream.Producer {
	return newProducer(s, s.client, stream.ProducerConfig{TransactionalID: id})
}

// beginIn returns a transaction that has written "new" to each topic in turn.
func beginIn(t testing.TB, p stream.Producer, topics ...string) stream.Txn {
	t.Helper()
	tx := kit.Must(p.Begin(t.Context()))(t)
	for _, topic := range topics {
		kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: topic, Key: []byte("new"), Value: []byte("new")}))(t)
	}
	return tx
}

func (s *skipper) sendOffsets(tx stream.Txn) error {
	return tx.SendOffsets(s.Context(), stream.GroupMetadata{Group: "g", Generation: -1}, stream.Offsets{tp("in", 0): {}})
}

// leaveAborted leaves a transaction hanging in some topics and in the offsets of the group "g".
func (s *skipper) leaveAborted(id string, topics ...string) {
	for _, topic := range topics {
		kit.Must(s.client.Admin().EnsureTopic(s.Context(), topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}))(s)
	}
	tx := beginIn(s, s.producer(id), topics...)
	kit.Check(s, s.sendOffsets(tx))
	s.skip(append(topics, "offsets")...)
	kit.Check(s, tx.Abort(s.Context()))
}

// A transaction whose marker Kafka has skipped ends as its coordinator has decided, and not with the producer's next one. (D1)
func TestSkippedMarker(t *testing.T) {
	kit.Slow(t)
	for name, test := range map[string]func(s *skipper){
		"of an abort": func(s *skipper) {
			p := s.producer("id")
			s.skip("a")
			kit.Check(s, beginIn(s, p, "a").Abort(s.Context()))
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
			s.wantEndings("a Abort")
			kit.Contains(s, s.log.String(), "which is now ended")
		},
		"twice": func(s *skipper) {
			s.leaveAborted("id", "a")
			s.skip("a")
			kit.Check(s, beginIn(s, s.producer("id"), "a").Commit(s.Context()))
			s.wantEndings("a Abort")
		},
		"of a slow commit": func(s *skipper) {
			s.skip("a")
			s.locked(func() { s.isSlow = true })
			kit.Check(s, beginIn(s, s.producer("id"), "a", "b").Commit(s.Context()))
			s.wantEndings("a Commit")
		},
		"of the last instance's commit": func(s *skipper) {
			s.skip("a")
			kit.Check(s, beginIn(s, s.producer("id"), "a").Commit(s.Context()))
			kit.Check(s, beginIn(s, s.producer("id"), "a").Abort(s.Context()))
			s.wantEndings("a Commit")
		},
		"found by an open transaction": func(s *skipper) {
			s.leaveAborted("id", "b")
			p := s.producer("id")
			tx := beginIn(s, p, "a")
			_, err := tx.ProduceSync(s.Context(), &stream.Record{Topic: "b", Key: []byte("k")})
			kit.Says(s, err, stream.ErrTxnAborted, "hanging in [b-0]")
			kit.Is(s, tx.Commit(s.Context()), stream.ErrTxnAborted)
			kit.Check(s, tx.Abort(s.Context()))
			kit.Check(s, beginIn(s, p, "a", "b").Commit(s.Context()))
			s.wantEndings("b Abort")
		},
		"of a commit, found by an open transaction": func(s *skipper) {
			s.skip("b")
			kit.Check(s, beginIn(s, s.producer("id"), "b").Commit(s.Context()))
			tx := beginIn(s, s.producer("id"), "a")
			_, err := tx.ProduceSync(s.Context(), &stream.Record{Topic: "b", Key: []byte("k")})
			kit.Is(s, err, stream.ErrTxnAborted)
			kit.Check(s, tx.Abort(s.Context()))
			s.wantEndings("b Commit")
		},
		"of a named producer": func(s *skipper) {
			s.leaveAborted("runnel.name.n", "a", "_runnel_sequences")
			p := newProducer(s, s.client, stream.ProducerConfig{Name: "n"})
			s.wantEndings("_runnel_sequences Abort")
			kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Key: []byte("k"), Sequence: 1}))(s)
			s.wantEndings("_runnel_sequences Abort", "a Abort")
		},
		"of a named producer's commit in doubt": func(s *skipper) {
			p := newProducer(s, s.client, stream.ProducerConfig{Name: "n", DeliveryTimeout: time.Second})
			s.skip("a")
			s.locked(func() { s.isSlow = true })
			_, err := p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Sequence: 1})
			kit.Is(s, err, stream.ErrOutcomeUnknown)
			kit.Advance(5 * time.Second)
			kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Sequence: 1}))(s)
			s.wantEndings("a Commit")
		},
		"of Process": func(s *skipper) {
			s.leaveAborted("id", "a", "b")
			copyByProcess(s.T, s.client, "id")
			s.wantEndings("a Abort", "b Abort", "offsets Abort")
		},
		"of a processor that may not read its outputs": func(s *skipper) {
			s.leaveAborted("_runnel_state.g", "a", "b", "_runnel_state.g")
			s.locked(func() { s.unreadable = []string{"a", "b", "_runnel_state.g"} })
			copyByProcessor(s.T, s.client, "g")
			s.wantEndings("_runnel_state.g Abort", "a Abort", "b Abort", "offsets Abort")
			kit.Eq(s, "warnings", s.log.Count("BROKER abort --topic"), 3)
		},
		"of a processor's output that the next owner does not write to": func(s *skipper) {
			copyByProcessor(s.T, s.client, "g")
			s.locked(func() { s.hanging["a"] = s.epoch })
			p := kit.Must(state.New(hiddenClient{s.client}, state.Config{Name: "g"}))(s)
			defer streamtest.Go(s, p.Run)()
			kit.Advance(time.Minute)
			s.wantEndings("a Commit")
		},
		"of a processor's output, after a crash loop": func(s *skipper) {
			s.crashLoop("a", 0)
			s.wantEndings("a Commit")
		},
		"of a processor's output that it may not read, before an abort": func(s *skipper) {
			copyByProcessor(s.T, s.client, "g")
			s.locked(func() { s.hanging["a"], s.unreadable = s.epoch, []string{"a"} })
			kit.Check(s, beginIn(s, s.producer("_runnel_state.g"), "b").Abort(s.Context()))
			p := kit.Must(state.New(s.client, state.Config{Name: "g"}))(s)
			defer streamtest.Go(s, p.Run)()
			s.update(p)
			s.wantEndings("a Commit")
		},
		"of a processor's aborted output that it may not read, after a crash loop": func(s *skipper) {
			s.locked(func() { s.unreadable = []string{"a"} })
			s.crashLoop("a", 1)
			s.wantEndings("a Abort")
		},
		"is not sought before each commit while an earlier output is away": func(s *skipper) {
			copyByProcessor(s.T, s.client, "g")
			s.locked(func() { s.hanging["a"], s.away = s.epoch, "a" })
			p := kit.Must(state.New(s.client, state.Config{Name: "g"}))(s)
			defer streamtest.Go(s, p.Run)()
			start := time.Now()
			for range 20 {
				s.update(p)
			}
			kit.Eq(s, "each commit has waited", time.Since(start) > 20*time.Second, false)
			s.locked(func() { s.away = "" })
			kit.Advance(time.Minute)
			s.update(p)
			s.wantEndings("a Commit")
		},
		"from before a processor's account": func(s *skipper) {
			s.leaveAborted("_runnel_state.g", "a")
			kit.Check(s, beginIn(s, s.producer("_runnel_state.g"), "b").Commit(s.Context()))
			p := kit.Must(state.New(s.client, state.Config{Name: "g"}))(s)
			stopped := make(chan error, 1)
			go func() { stopped <- p.Run(s.Context()) }()
			s.update(p)
			kit.Is(s, p.Update(s.Context(), func(_ context.Context, tx *state.Tx) error {
				tx.Produce(stream.Record{Topic: "a", Key: []byte("k")})
				return nil
			}), cluster.ErrForgottenTxn)
			kit.Is(s, <-stopped, cluster.ErrForgottenTxn)
			s.locked(func() { kit.Eq(s, "its output has ended", slices.Contains(s.endings, "a Abort"), false) })
		},
		"beside a topic that the producer may not read": func(s *skipper) {
			s.skip("b")
			s.locked(func() { s.isSlow, s.unreadable = true, []string{"a"} })
			kit.Check(s, beginIn(s, s.producer("id"), "a", "b").Commit(s.Context()))
			s.wantEndings("b Commit")
			kit.Contains(s, s.log.String(), "which is now ended")
		},
		"of a processor's aborted output, after a crash loop": func(s *skipper) {
			s.crashLoop("a", 1)
			s.wantEndings("a Abort")
			kit.Eq(s, "errors", s.log.Count("forgotten"), 0)
		},
		"of a processor's state, after a crash loop": func(s *skipper) {
			s.crashLoop("_runnel_state.g", 0)
			s.wantEndings("_runnel_state.g Commit")
		},
		"is looked for once": func(s *skipper) {
			for instance := range 2 {
				p := s.producer("id")
				for range 3 {
					kit.Check(s, beginIn(s, p, "a", "b").Commit(s.Context()))
				}
				s.locked(func() { kit.Eq(s, "questions", s.questions+s.offsetAsks, 2*instance) })
			}
		},
	} {
		t.Run(name, func(t *testing.T) { withSkipper(t, cluster.Options{ReplicationFactor: 3}, test) })
	}
}

// update makes a processor commit, with a record in each of the outputs.
func (s *skipper) update(p *state.Processor, outputs ...string) {
	kit.Check(s, p.Update(s.Context(), func(_ context.Context, tx *state.Tx) error {
		state.Table[string]{Name: "t"}.Put(tx, "k", rand.Text())
		for _, topic := range outputs {
			tx.Produce(stream.Record{Topic: topic, Key: []byte("k")})
		}
		return nil
	}))
}

// crashLoop leaves a processor's transaction hanging at an offset of a topic. Its committed output has offset 0. It then starts the
// processor twice while that topic is away, and once after it is back.
func (s *skipper) crashLoop(topic string, start int64) {
	copyByProcessor(s.T, s.client, "g")
	s.locked(func() { s.hanging[topic], s.start = s.epoch, start })
	for _, away := range []string{topic, topic, ""} {
		s.locked(func() { s.away = away })
		p := kit.Must(state.New(s.client, state.Config{Name: "g"}))(s)
		stop := streamtest.Go(s, p.Run)
		kit.Advance(time.Minute)
		stop()
	}
}

// With one replica, even a quick commit may lack a marker, which the next abort would replace. (D1)
func TestSkippedMarkerOfAQuickCommit(t *testing.T) {
	for _, skipped := range []string{"a", "offsets", "none"} {
		t.Run(skipped, func(t *testing.T) {
			withSkipper(t, cluster.Options{ReplicationFactor: 1}, func(s *skipper) {
				tx := beginIn(s, s.producer("id"), "a")
				kit.Check(s, s.sendOffsets(tx))
				s.skip(skipped)
				kit.Check(s, tx.Commit(s.Context()))
				if skipped != "none" {
					s.wantEndings(skipped + " Commit")
					return
				}
				s.locked(func() { kit.Eq(s, "questions, and those for offsets", fmt.Sprint(s.questions, s.offsetAsks), "0 1") })
			})
		})
	}
}

// A leader or a coordinator that does not answer has confirmed no marker. (D1)
func TestSkippedMarkerThatCannotBeSeen(t *testing.T) {
	for _, away := range []string{"a", "offsets"} {
		t.Run(away, func(t *testing.T) {
			withSkipper(t, cluster.Options{ReplicationFactor: 1}, func(s *skipper) {
				p := s.producer("id")
				tx := beginIn(s, p, "a")
				kit.Check(s, s.sendOffsets(tx))
				s.skip(away)
				s.locked(func() { s.away = away })
				kit.Check(s, tx.Commit(s.Context()))
				s.locked(func() { s.away = "" })
				kit.Check(s, beginIn(s, p, "a").Abort(s.Context()))
				s.wantEndings(away + " Commit")
				kit.Eq(s, "has warned", s.log.Count("cannot confirm") == 1, away == "a") // a group gets its marker without a question
			})
		})
	}
}

// The empty transaction that supplies a commit's marker outlasts the caller's deadline a little, since its abort would take the commit
// away. If it fails all the same, an error is logged. (D1)
func TestSkippedMarkerAtADeadline(t *testing.T) {
	for _, delay := range []time.Duration{2 * time.Second, 8 * time.Second} {
		withSkipper(t, cluster.Options{ReplicationFactor: 1}, func(s *skipper) {
			tx := beginIn(s, s.producer("id"), "a")
			s.skip("a")
			s.locked(func() { s.addDelay = delay })
			ctx, cancel := context.WithTimeout(s.Context(), time.Second)
			defer cancel()
			kit.Check(s, tx.Commit(ctx))
			kit.Advance(delay)
			if delay == 2*time.Second {
				s.wantEndings("a Commit")
			} else {
				kit.Contains(s, s.log.String(), "cannot supply the marker", "partition=a-0")
			}
		})
	}
}

// Only a keeper aborts a transaction that may have been committed. (D1)
func TestForgottenTxn(t *testing.T) {
	kit.Slow(t)
	forget := func(s *skipper) {
		s.leaveAborted("id", "a")
		kit.Check(s, beginIn(s, s.producer("id"), "b").Commit(s.Context()))
	}
	for name, test := range map[string]func(s *skipper){
		"stops a producer until the operator has acted": func(s *skipper) {
			forget(s)
			p := s.producer("id")
			for _, earlier := range [][]string{nil, {"b"}} {
				tx := beginIn(s, p, earlier...)
				_, err := tx.ProduceSync(s.Context(), &stream.Record{Topic: "a", Key: []byte("k")})
				kit.Says(s, err, cluster.ErrForgottenTxn, "Admin.AbortTransaction")
				kit.Check(s, tx.Abort(s.Context()))
			}
			s.wantEndings()
			s.locked(func() { delete(s.hanging, "a") })
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
		},
		"stops a producer whose last instance has committed after the abort": func(s *skipper) {
			p := s.producer("id")
			s.skip("a")
			kit.Check(s, beginIn(s, p, "a").Abort(s.Context()))
			kit.Check(s, beginIn(s, p, "b").Commit(s.Context()))
			_, err := beginIn(s, s.producer("id")).ProduceSync(s.Context(), &stream.Record{Topic: "a"})
			kit.Is(s, err, cluster.ErrForgottenTxn)
			s.wantEndings()
		},
		"stops a named producer": func(s *skipper) {
			s.leaveAborted("runnel.name.n", "a")
			kit.Check(s, beginIn(s, s.producer("runnel.name.n"), "b").Commit(s.Context()))
			p := newProducer(s, s.client, stream.ProducerConfig{Name: "n"})
			_, err := p.ProduceSync(s.Context(), &stream.Record{Topic: "a", Key: []byte("k"), Sequence: 1})
			kit.Is(s, err, cluster.ErrForgottenTxn)
			s.wantEndings()
		},
		"does not stop a keeper": func(s *skipper) {
			forget(s)
			p := newProducer(s, cluster.KeeperClientOf(s.client), stream.ProducerConfig{TransactionalID: "id"})
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
			kit.Check(s, p.Close(s.Context()))
			s.wantEndings("a Abort")
			kit.Contains(s, s.log.String(), "has forgotten its outcome")
		},
		"stops Process": func(s *skipper) {
			forget(s)
			fill(s, s.client, tp("in", 0), 0, 1)
			config := stream.ProcessConfig{
				Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest},
				Producer: stream.ProducerConfig{TransactionalID: "id"},
			}
			ctx, cancel := context.WithTimeout(s.Context(), hang)
			defer cancel()
			kit.Is(s, s.client.Process(ctx, config, func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
				tx.Produce(ctx, &stream.Record{Topic: "a", Key: []byte("k")}, nil)
				return nil
			}), cluster.ErrForgottenTxn)
		},
		"does not stop at a known abort": func(s *skipper) {
			s.leaveAborted("id", "a")
			kit.Check(s, beginIn(s, s.producer("id"), "a").Commit(s.Context()))
			s.wantEndings("a Abort")
		},
		"does not stop a processor": func(s *skipper) {
			s.crashLoop("a", 1)
			s.wantEndings("a Abort")
		},
		"does not make a producer wait for a partition that is away": func(s *skipper) {
			p := s.producer("id")
			s.skip("a")
			s.locked(func() { s.isSlow, s.away = true, "a" })
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
			kit.Check(s, beginIn(s, p, "b").Commit(s.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) { withSkipper(t, cluster.Options{ReplicationFactor: 3}, test) })
	}
}

func TestStopAtForgottenTxn(t *testing.T) {
	kit.Slow(t)
	for name, test := range map[string]func(s *skipper){
		"forgets a commit in a topic that was deleted": func(s *skipper) {
			p := s.producer("id")
			s.locked(func() { s.isSlow, s.away = true, "a" })
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
			kit.Check(s, s.client.Admin().DeleteTopic(s.Context(), "a"))
			kit.Check(s, beginIn(s, p, "b").Commit(s.Context()))
		},
		"lets no abort follow a commit without its marker": func(s *skipper) {
			p := s.producer("id")
			s.skip("a")
			s.locked(func() { s.isSlow, s.away = true, "a" })
			kit.Check(s, beginIn(s, p, "a").Commit(s.Context()))
			tx := beginIn(s, p)
			_, err := tx.ProduceSync(s.Context(), &stream.Record{Topic: "b"})
			kit.Is(s, err, stream.ErrTimeout)
			kit.Check(s, tx.Abort(s.Context()))
			tx = beginIn(s, p)
			kit.Is(s, s.sendOffsets(tx), stream.ErrTimeout)
			kit.Check(s, tx.Abort(s.Context()))
			s.locked(func() { s.away = "" })
			kit.Check(s, beginIn(s, p, "b").Abort(s.Context()))
			s.wantEndings("a Commit")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSkipper(t, cluster.Options{ReplicationFactor: 3, StopAtForgottenTxn: true}, test)
		})
	}
}

// hiddenClient wraps its Admin, as a user's decorator may.
type hiddenClient struct{ stream.Client }

func (c hiddenClient) Admin() stream.Admin { return struct{ stream.Admin }{c.Client.Admin()} }

// copyByProcess adds a record to the topic "in", for which Process writes "new" to the topics "a" and "b".
func copyByProcess(t *testing.T, c stream.Client, id string) {
	fill(t, c, tp("in", 0), 0, 1)
	config := stream.ProcessConfig{
		Consumer: stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest},
		Producer: stream.ProducerConfig{TransactionalID: id},
	}
	defer streamtest.Go(t, func(ctx context.Context) error {
		return c.Process(ctx, config, func(ctx context.Context, tx stream.Txn, _ []stream.Record) error {
			for _, topic := range []string{"a", "b"} {
				if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: topic, Key: []byte("k"), Value: []byte("new")}); err != nil {
					return err
				}
			}
			return nil
		})
	})()
	kit.Await(t, hang, "the commit", func() bool {
		return slices.Contains(values(drain(t, c, stream.ReadCommitted, tp("b", 0))), "new")
	})
}

// copyByProcessor is copyByProcess with a processor.
func copyByProcessor(t *testing.T, c stream.Client, name string) {
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	p := kit.Must(state.New(c, state.Config{Name: name}))(t)
	input := state.Input[int]{Topic: "in"}
	input.Handle(p, func(_ context.Context, tx *state.Tx, _ state.Record[int]) error {
		for _, topic := range []string{"a", "b"} {
			tx.Produce(stream.Record{Topic: topic, Key: []byte("k"), Value: []byte("new")})
		}
		return nil
	})
	defer streamtest.Go(t, p.Run)()
	kit.Check(t, p.Wait(ctx, kit.Must(input.Send(ctx, p, "", 1))(t)))
}

// On a real broker, no reader gets the records of a hanging transaction that was aborted, and none waits for them. (D1)
func TestHangingRecordsStayAborted(t *testing.T) {
	for kind, run := range map[string]func(t *testing.T, c stream.Client, name string, leave func(id string, topics ...string)){
		"Process": func(t *testing.T, c stream.Client, name string, leave func(string, ...string)) {
			leave(name, "a", "b")
			copyByProcess(t, c, name)
		},
		"processor": func(t *testing.T, c stream.Client, name string, leave func(string, ...string)) {
			leave("_runnel_state."+name, "a", "b", "_runnel_state."+name)
			copyByProcessor(t, c, name)
		},
		"processor whose id has expired": func(t *testing.T, c stream.Client, name string, leave func(string, ...string)) {
			leave("", "_runnel_state."+name)
			copyByProcessor(t, c, name)
		},
		"named producer": func(t *testing.T, c stream.Client, name string, leave func(string, ...string)) {
			leave("runnel.name."+name, "a", "b")
			p := newProducer(t, c, stream.ProducerConfig{Name: name})
			for _, topic := range []string{"a", "b"} {
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: topic, Key: []byte("k"), Value: []byte("new"), Sequence: 1}))(t)
			}
		},
	} {
		t.Run(kind, func(t *testing.T) {
			onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				for _, topic := range []string{"in", "a", "b", "other"} {
					create(t, c, topic, 1)
				}
				run(t, c, rand.Text(), func(id string, topics ...string) {
					var tps []stream.TopicPartition
					for _, topic := range topics {
						kit.Must(c.Admin().EnsureTopic(t.Context(), topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}))(t)
						tps = append(tps, tp(topic, 0))
					}
					leaveHanging(t, c, id, tps...) // in one epoch, since Kafka forgets the outcomes of earlier ones
				})
				kit.Eq(t, "output", fmt.Sprint(values(drain(t, c, stream.ReadCommitted, tp("a", 0), tp("b", 0)))), "[new new]")
			})
		})
	}
}
