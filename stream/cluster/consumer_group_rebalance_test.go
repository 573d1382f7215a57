package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// listener records its calls. It has no lock, so the race detector shows a call from another goroutine.
type listener struct {
	calls   []string
	revoked func()
}

func (l *listener) Assigned(tps []stream.TopicPartition) { l.note("assigned", tps) }
func (l *listener) Lost(tps []stream.TopicPartition)     { l.note("lost", tps) }
func (l *listener) Revoked(tps []stream.TopicPartition) {
	l.note("revoked", tps)
	if l.revoked != nil {
		l.revoked()
	}
}

func (l *listener) note(what string, tps []stream.TopicPartition) {
	l.calls = append(l.calls, fmt.Sprint(what, " ", len(tps)))
}

func memberConfig() stream.ConsumerConfig {
	return stream.ConsumerConfig{
		Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true,
		MaxWait: 10 * time.Millisecond,
	}
}

// share polls until each consumer has n partitions, and returns what they read meanwhile.
func share(t *testing.T, n int, cs ...stream.Consumer) (rs []stream.Record) {
	t.Helper()
	kit.Await(t, hang, "the partitions are shared", func() bool {
		for _, co := range cs {
			rs = append(rs, kit.Must(co.Poll(t.Context(), 0))(t)...)
		}
		return !slices.ContainsFunc(cs, func(co stream.Consumer) bool {
			return len(co.Assignment()) != n || co.Group().Generation != cs[0].Group().Generation
		})
	})
	return rs
}

// pollError polls until a poll fails.
func pollError(t *testing.T, co stream.Consumer) (err error) {
	t.Helper()
	kit.Await(t, hang, "a poll fails", func() bool {
		_, err = co.Poll(t.Context(), 0)
		return err != nil
	})
	return err
}

type customAssignor struct{ stream.Assignor }

func (customAssignor) Name() string { return "custom" }

// With every assignor, a listener can commit what it gives up, and a member cannot commit another's partition.
func TestAssignorsAndListeners(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 2)
		fill(t, c, tp("t", 0), 0, 2)
		fill(t, c, tp("t", 1), 2, 4)
		for _, a := range []stream.Assignor{
			stream.CooperativeStickyAssignor(), customAssignor{stream.RangeAssignor()},
			stream.RangeAssignor(), stream.RoundRobinAssignor(), stream.StickyAssignor(),
		}[:kit.Size(2, 5)] {
			l, cfg := &listener{}, memberConfig()
			cfg.Group, cfg.Assignors, cfg.Listener = a.Name(), []stream.Assignor{a}, l
			one := newConsumer(t, c, cfg)
			l.revoked = func() { kit.Check(t, one.Commit(t.Context())) }
			gather(t, one, 4)
			cfg.Listener = nil
			two := newConsumer(t, dial(), cfg)
			kit.Eq(t, "records read twice", len(share(t, 1, one, two)), 0)
			other := two.Assignment()[0]
			kit.Eq(t, "position", kit.Must(two.Position(other))(t), 2)
			kit.ErrorOf(t, "another's partition", one.CommitOffsets(t.Context(), stream.Offsets{other: {}}), stream.ErrNotAssigned)
			g := kit.Must(c.Admin().Groups(t.Context(), cfg.Group))(t)[0]
			kit.Eq(t, "group", []any{g.Assignor, len(g.Members), len(g.Members[0].Assignment)}, []any{a.Name(), 2, 1})
			kit.Check(t, errors.Join(one.Close(t.Context()), two.Close(t.Context())))
			want := []string{"assigned 2", "revoked 2", "assigned 1", "revoked 1"}
			if a.Cooperative() {
				want = []string{"assigned 2", "revoked 1", "revoked 1"}
			}
			kit.Eq(t, a.Name(), l.calls, want)
		}
	})
}

// A member that stops polling loses its partitions, cannot commit, hears why, and joins again.
func TestMaxPollInterval(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		l, cfg := &listener{}, memberConfig()
		cfg.Listener, cfg.MaxPollInterval = l, 2*time.Second
		co := newConsumer(t, c, cfg)
		rs := gather(t, co, 2)
		kit.Await(t, hang, "the member is removed", func() bool {
			gs, err := c.Admin().Groups(t.Context(), "g") // Kafka deletes a group without members and offsets
			return errors.Is(err, stream.ErrUnknownGroup) || err == nil && len(gs[0].Members) == 0
		})
		kit.ErrorOf(t, "commit", co.CommitRecords(t.Context(), rs...), stream.ErrUnknownMember)
		late, ok := errors.AsType[*stream.PollTimeoutError](pollError(t, co))
		kit.Eq(t, "timeout at the last record", ok && late.Offset == 1, true)
		kit.Eq(t, "again", values(gather(t, co, 2)), numbers(0, 2))
		kit.Eq(t, "calls", l.calls, []string{"assigned 1", "lost 1", "assigned 1"})
	})
}

// A static member restarts without a rebalance. One that is fenced stays so when its successor has gone.
func TestStaticMember(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		cfg := memberConfig()
		cfg.InstanceID = "one"
		first := newConsumer(t, c, cfg)
		share(t, 1, first)
		generation := first.Group().Generation
		kit.Check(t, first.Close(t.Context()))
		second := newConsumer(t, c, cfg)
		share(t, 1, second)
		if !on(t, "kfake") { // kfake rebalances
			kit.Eq(t, "generation", second.Group().Generation, generation)
		}
		third := newConsumer(t, dial(), cfg)
		kit.ErrorOf(t, "replaced", pollError(t, second), stream.ErrFenced)
		kit.Check(t, third.Unsubscribe())
		kit.ErrorOf(t, "still", pollError(t, second), stream.ErrFenced)
		kit.Eq(t, "partitions", len(second.Assignment()), 0)
	})
}

// A member that drops a topic and takes it again between two polls gets its partitions back.
func TestSubscribeAgain(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		cfg := memberConfig()
		cfg.Listener = &listener{}
		co := newConsumer(t, c, cfg)
		share(t, 1, co)
		kit.Check(t, errors.Join(co.Subscribe("other"), co.Subscribe("t")))
		share(t, 1, co)
	})
}

// ResetLatest counts from NewConsumer, and reads later partitions and topics from their start.
func TestResetLatest(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		var cs []stream.Consumer
		for _, group := range []string{"", "g"} {
			cs = append(cs, newConsumer(t, c, stream.ConsumerConfig{Group: group, Reset: stream.ResetLatest, Topics: []string{"t", "u"}}))
		}
		fill(t, c, tp("t", 0), 2, 3)
		kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 2))
		create(t, c, "u", 1)
		fill(t, c, tp("t", 1), 3, 4)
		fill(t, c, tp("u", 0), 4, 5)
		for _, co := range cs {
			kit.Eq(t, "records", slices.Sorted(slices.Values(values(gather(t, co, 3)))), numbers(2, 5))
		}
	})
}

// When another client deletes a topic, readers and writers hear of it. They go on, from 0, once it exists again.
func TestTopicCreatedAgain(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, other := t.Context(), dial()
		create(t, other, "t", 1)
		plain, named := newProducer(t, c, stream.ProducerConfig{}), newProducer(t, c, stream.ProducerConfig{Name: "n"})
		write := func(value string) {
			record := &stream.Record{Topic: "t", Value: []byte(value)}
			_, err := plain.ProduceSync(ctx, record)
			// If the new topic has another leader, the old one's refusal does not prove that nothing was written.
			if errors.Is(err, stream.ErrOutcomeUnknown) && on(t, "kfake", "kafka") {
				_, err = plain.ProduceSync(ctx, record)
			}
			kit.Check(t, err)
			r := kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value), Sequence: 1}))(t)
			kit.Eq(t, "duplicate", r.Duplicate, false)
		}
		member, direct := newConsumer(t, c, memberConfig()), newConsumer(t, c, stream.ConsumerConfig{})
		kit.Check(t, direct.Assign(tp("t", 0)))
		write("old")
		gather(t, member, 2)
		kit.Check(t, other.Admin().DeleteTopic(ctx, "t"))
		kit.ErrorOf(t, "reader", pollError(t, direct), stream.ErrUnknownTopic)
		create(t, other, "t", 1)
		write("new")
		kit.Eq(t, "records", values(gather(t, member, 2)), []string{"new", "new"})
		kit.Check(t, member.Close(ctx))
		kit.Check(t, other.Admin().DeleteTopic(ctx, "t"))
		_, err := plain.ProduceSync(ctx, &stream.Record{Topic: "t"})
		kit.ErrorOf(t, "writer", err, stream.ErrUnknownTopic)
	})
}

func copyConfig(id string) stream.ProcessConfig {
	return stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: id}, Consumer: memberConfig(), MaxRecords: 2,
	}
}

func copyRecords(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	for _, r := range rs {
		tx.Produce(ctx, &stream.Record{Topic: "out", Value: r.Value}, nil)
	}
	return nil
}

// startProcess runs Process until stop is called.
func startProcess(
	t *testing.T, c stream.Client, cfg stream.ProcessConfig, fn func(context.Context, stream.Txn, []stream.Record) error,
) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- c.Process(ctx, cfg, fn) }()
	return func() {
		cancel()
		kit.ErrorOf(t, "Process", <-ended, context.Canceled)
	}
}

// requireCopied waits until group g has read all of the partitions, and checks that out has 0 to n-1 once each.
func requireCopied(t *testing.T, c stream.Client, partitions, n int) {
	t.Helper()
	kit.Await(t, hang, "the group has caught up", func() bool {
		gs, _ := c.Admin().Groups(t.Context(), "g")
		done := 0
		for _, g := range gs {
			for _, lag := range g.Lag {
				if lag.Records == 0 {
					done++
				}
			}
		}
		return done == partitions && len(drain(t, c, stream.ReadCommitted, tp("out", 0))) >= n
	})
	got := values(drain(t, c, stream.ReadCommitted, tp("out", 0)))
	kit.Eq(t, "output", slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(numbers(0, n))))
}

// Process stays exact while a member joins and the function fails with retriable errors.
func TestProcessRebalances(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 2)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 12)
		fill(t, c, tp("t", 1), 12, 24)
		for _, id := range []string{"a", "b"} {
			runs := 0
			defer startProcess(t, dial(), copyConfig(id), func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				_ = copyRecords(ctx, tx, rs)
				<-time.After(150 * time.Millisecond)
				if runs++; runs%3 == 0 {
					return stream.ErrTimeout
				}
				return nil
			})()
			<-time.After(time.Second)
		}
		requireCopied(t, c, 2, 24)
	})
}

// With DrainTimeout the running transaction commits after the context has ended. Without it, it is aborted.
func TestProcessDrains(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		create(t, c, "out", 1)
		fill(t, c, tp("t", 0), 0, 4)
		for i, timeout := range []time.Duration{0, hang} {
			cfg := copyConfig("a")
			cfg.DrainTimeout = timeout
			ctx, cancel := context.WithCancel(t.Context())
			kit.ErrorOf(t, "Process", c.Process(ctx, cfg, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				cancel()
				return copyRecords(ctx, tx, rs)
			}), context.Canceled)
			kit.Eq(t, "output", values(drain(t, c, stream.ReadCommitted, tp("out", 0))), numbers(0, 2*i))
		}
	})
}
