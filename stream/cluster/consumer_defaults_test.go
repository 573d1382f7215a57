package cluster_test

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The tests of this file set no option that they do not name.

const lastPollWarning = "the records of the last poll are not committed"

func billing() stream.ConsumerConfig { return stream.ConsumerConfig{Group: "g", Topics: []string{"t"}} }

// A program that gives up in the middle of a poll's records gets them again, however it lets go of the partition (E4).
func TestLastPollIsNotCommitted(t *testing.T) {
	for name, letGo := range map[string]func(stream.Consumer) error{
		"Close":       func(co stream.Consumer) error { return co.Close(context.Background()) },
		"Unsubscribe": func(co stream.Consumer) error { return errors.Join(co.Unsubscribe(), co.Close(context.Background())) },
	} {
		t.Run(name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				create(t, c, "t", 1)
				fill(t, c, tp("t", 0), 0, 120)
				co := newConsumer(t, c, billing())
				gather(t, co, 20)
				kit.Eq(t, "the last poll", values(kit.Must(co.Poll(t.Context(), 100))(t)), numbers(20, 120))
				kit.Check(t, letGo(co))
				kit.Eq(t, "the next run", values(gather(t, newConsumer(t, c, billing()), 100)), numbers(20, 120))
			})
		})
	}
}

// Close warns only if records of the last Poll are left, and names them.
func TestCloseWarnsOfTheLastPoll(t *testing.T) {
	for name, test := range map[string]struct {
		then      func(*testing.T, stream.Client, stream.Consumer, []stream.Record)
		committed int64
		left      string
	}{
		"nothing": {func(*testing.T, stream.Client, stream.Consumer, []stream.Record) {}, 0, "t-0 offsets 0 to 9"},
		"Commit": {func(t *testing.T, _ stream.Client, co stream.Consumer, _ []stream.Record) {
			kit.Check(t, co.Commit(t.Context()))
		}, 10, ""},
		"a commit of some": {func(t *testing.T, _ stream.Client, co stream.Consumer, rs []stream.Record) {
			kit.Check(t, co.CommitRecords(t.Context(), rs[:4]...))
		}, 4, "t-0 offsets 4 to 9"},
		"a commit in a transaction": {func(t *testing.T, c stream.Client, co stream.Consumer, _ []stream.Record) {
			tx := kit.Must(newProducer(t, c, stream.ProducerConfig{TransactionalID: "x"}).Begin(t.Context()))(t)
			kit.Check(t, tx.SendOffsets(t.Context(), co.Group(), stream.Offsets{tp("t", 0): {Offset: 10}}))
			kit.Check(t, tx.Commit(t.Context()))
		}, 10, ""},
		"a poll whose context has ended": {func(t *testing.T, _ stream.Client, co stream.Consumer, _ []stream.Record) {
			_, err := co.Poll(endedContext(), 100)
			kit.Is(t, err, context.Canceled)
		}, 10, ""},
		"a seek back": {func(t *testing.T, _ stream.Client, co stream.Consumer, _ []stream.Record) {
			kit.Check(t, co.Seek(tp("t", 0), 0))
		}, 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
				create(t, c, "t", 1)
				fill(t, c, tp("t", 0), 0, 10)
				co := newConsumer(t, c, billing())
				rs := kit.Must(co.Poll(t.Context(), 100))(t)
				kit.Eq(t, "records", len(rs), 10)
				test.then(t, c, co, rs)
				kit.Check(t, co.Close(t.Context()))

				kit.Eq(t, "committed", kit.Must(c.Admin().Groups(t.Context(), "g"))(t)[0].Offsets[tp("t", 0)].Offset, test.committed)
				kit.Eq(t, "warnings in "+o.String(), o.Count(lastPollWarning) == 1, test.left != "")
				kit.Contains(t, o.String(), test.left)
			})
		})
	}
}

// A Subscribe that takes away a partition warns of its last Poll, as Close does. One that keeps the partition repeats nothing.
func TestSubscribeWarnsOfTheLastPoll(t *testing.T) {
	for name, test := range map[string]struct {
		assigns, commits bool
		topics           []string
		warns            bool
	}{
		"another topic":  {topics: []string{"u"}, warns: true},
		"after Assign":   {assigns: true, topics: []string{"t"}, warns: true},
		"one more topic": {topics: []string{"t", "u"}},
		"after Commit":   {commits: true, topics: []string{"u"}},
	} {
		t.Run(name, func(t *testing.T) {
			observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
				create(t, c, "t", 1)
				create(t, c, "u", 1)
				fill(t, c, tp("t", 0), 0, 10)
				co := newConsumer(t, c, billing())
				if test.assigns {
					kit.Check(t, co.Assign(tp("t", 0)))
				}
				kit.Eq(t, "records", len(kit.Must(co.Poll(t.Context(), 100))(t)), 10)
				if test.commits {
					kit.Check(t, co.Commit(t.Context()))
				}
				kit.Check(t, co.Subscribe(test.topics...))
				synctest.Wait()
				kit.Eq(t, "warnings in "+o.String(), o.Count(lastPollWarning) == 1, test.warns)
				kit.Eq(t, "it names the records", o.Count("t-0 offsets 0 to 9") == 1, test.warns)
			})
		})
	}
}

// Close does not move an offset back behind a transaction that has committed the last poll (E4).
func TestCloseKeepsTheOffsetOfATransaction(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 4)
		co, p := newConsumer(t, c, billing()), newProducer(t, c, stream.ProducerConfig{TransactionalID: "x"})
		for range 2 {
			last := gather(t, co, 2)[1]
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Check(t, tx.SendOffsets(ctx, co.Group(), stream.Offsets{tp("t", 0): {Offset: last.Offset + 1}}))
			kit.Check(t, tx.Commit(ctx))
		}
		kit.Check(t, co.Close(ctx))
		kit.Eq(t, "committed", kit.Must(c.Admin().Groups(ctx, "g"))(t)[0].Offsets[tp("t", 0)].Offset, 4)
	})
}

// A stop that comes while a new group stores its start is no reason for a warning.
func TestStopAtTheStartLogsNothing(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		create(t, c, "t", 1)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		config := billing()
		config.Listener = onAssigned(stop)
		co := newConsumer(t, c, config)
		for _, err := range co.Records(ctx) {
			kit.Is(t, err, context.Canceled)
		}
		kit.Check(t, co.Close(t.Context()))
		kit.Eq(t, "warnings in "+o.String(), o.Count("level=WARN"), 0)
	})
}

// A group starts at the oldest record and continues there if its record is gone. A consumer without a group starts at the end.
func TestDefaultReset(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 100)
		member := newConsumer(t, c, billing())
		kit.Eq(t, "a new group", values(gather(t, member, 10)), numbers(0, 10))
		kit.Check(t, errors.Join(member.Commit(ctx), member.Close(ctx)))

		tail := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}})
		fill(t, c, tp("t", 0), 100, 101)
		kit.Eq(t, "without a group", values(gather(t, tail, 1)), numbers(100, 101))

		kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("t", 0): 50}))
		member = newConsumer(t, c, billing())
		kit.Eq(t, "a group whose record is gone", values(gather(t, member, 51)), numbers(50, 101))
		kit.Check(t, tail.Seek(tp("t", 0), 10))
		kit.Eq(t, "a consumer whose record is gone", values(gather(t, tail, 51)), numbers(50, 101))

		for _, co := range []stream.Consumer{member, tail} {
			kit.Check(t, co.Seek(tp("t", 0), 1000))
			kit.Await(t, hang, "the position is at the end", func() bool {
				kit.Eq(t, "records after a seek past the end", len(kit.Must(co.Poll(ctx, 100))(t)), 0)
				return kit.Must(co.Position(tp("t", 0)))(t) == 101
			})
		}
	})
}

// A group that has seen only empty partitions still has offsets, so DeleteFinished keeps its records while it is down.
func TestNewGroupStoresItsStart(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		kit.Check(t, e.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: 2, DeleteFinished: true}))
		co := newConsumer(t, e, billing())
		kit.Must(co.Poll(ctx, 100))(t)
		kit.Check(t, co.Close(ctx))

		fill(t, e, tp("t", 1), 0, 100)
		other := newConsumer(t, e, stream.ConsumerConfig{Group: "other", Topics: []string{"t"}})
		gather(t, other, 100)
		kit.Check(t, errors.Join(other.Commit(ctx), other.Close(ctx)))
		time.Sleep(2 * time.Hour)
		kit.Eq(t, "records", values(gather(t, newConsumer(t, e, billing()), 100)), numbers(0, 100))
	})
}

// A group that starts at records over an hour old warns once for the topic, unless it has asked for them.
func TestOldStartIsLogged(t *testing.T) {
	observed(t, stream.Options{}, func(t *testing.T, c stream.Client, o *observer) {
		const warning = "starts at the oldest record, which is over an hour old"
		create(t, c, "t", 2)
		fill(t, c, tp("t", 0), 0, 1)
		fill(t, c, tp("t", 1), 1, 2)
		read := func(group string, reset stream.Reset, n int) {
			co := newConsumer(t, c, stream.ConsumerConfig{Group: group, Topics: []string{"t"}, Reset: reset})
			gather(t, co, n)
			kit.Check(t, errors.Join(co.Commit(t.Context()), co.Close(t.Context())))
		}

		time.Sleep(59 * time.Minute)
		read("early", stream.ResetDefault, 2)
		fill(t, c, tp("t", 0), 2, 3)
		time.Sleep(2 * time.Hour)
		read("early", stream.ResetDefault, 1)
		read("asked", stream.ResetEarliest, 3)
		kit.Eq(t, "warnings before", o.Count("level=WARN"), 0)
		read("late", stream.ResetDefault, 3)
		kit.Eq(t, "warnings", o.Count(warning), 1)
		kit.Contains(t, o.String(), "group=late")
	})
}

// A consumer gets only committed records, and Explain names the transaction that it waits for (B2).
func TestDefaultIsolation(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "biller"})
		send := func(value string) stream.Txn {
			tx := kit.Must(p.Begin(ctx))(t)
			kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value)}))(t)
			return tx
		}
		kit.Check(t, send("aborted").Abort(ctx))
		kit.Check(t, send("committed").Commit(ctx))
		open := send("open")

		co := newConsumer(t, c, billing())
		kit.Eq(t, "records", values(gather(t, co, 1)), []string{"committed"})
		kit.Eq(t, "records behind the open transaction", len(kit.Must(co.Poll(ctx, 100))(t)), 0)
		if !on(t, "kfake") { // it lists no partitions of a transaction
			kit.Contains(t, explanation(t, c, "g"), "open transaction biller")
		}
		kit.Eq(t, "with ReadUncommitted", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), []string{"aborted", "committed", "open"})

		kit.Check(t, open.Commit(ctx))
		kit.Eq(t, "after the commit", values(gather(t, co, 1)), []string{"open"})
	})
}

// A server names the transaction that a member in another process waits for.
func TestServerExplainsAHeldMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		c := connect(t, []string{b.Addr}, cluster.Options{Dial: b.Dial})
		create(t, c, "t", 1)
		tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "biller"}))
		kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
		kit.Eq(t, "records", len(kit.Must(newConsumer(t, c, billing()).Poll(t.Context(), 1))(t)), 0)
		kit.Contains(t, explanation(t, b.Engine, "g"), "has it", "open transaction biller")
	})
}

// Without a Logger, slog.Default gets warnings and errors, at a limited rate, and nothing from a healthy program.
func TestDefaultLogger(t *testing.T) {
	var lines kit.Log
	defer log.SetFlags(log.Flags())
	defer log.SetOutput(log.Writer())
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelDebug})))

	for name, open := range map[string]func(*testing.T) stream.Client{
		"engine": func(t *testing.T) stream.Client { return kit.Must(stream.Open(t.TempDir(), nil))(t) },
		"cluster": func(t *testing.T) stream.Client {
			b := streamtest.Kafka(t)
			return kit.Must(cluster.Connect(t.Context(), []string{b.Addr}, &cluster.Options{Dial: b.Dial}))(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lines.Reset()
				ctx, c := t.Context(), open(t)
				create(t, c, "t", 1)
				fill(t, c, tp("t", 0), 0, 10)
				co := newConsumer(t, c, billing())
				gather(t, co, 10)
				kit.Check(t, errors.Join(co.Commit(ctx), co.Close(ctx)))
				kit.Eq(t, "the lines of a healthy program", lines.String(), "")

				p := newProducer(t, c, stream.ProducerConfig{})
				for range 30 {
					p.Produce(ctx, &stream.Record{Topic: "t"}, func(stream.Receipt, error) { panic("on purpose") })
				}
				kit.Check(t, p.Flush(ctx))
				kit.Check(t, c.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp("t", 0): 20}))
				co = newConsumer(t, c, billing())
				gather(t, co, 20)
				kit.Check(t, errors.Join(co.Commit(ctx), c.Close()))
				kit.Eq(t, "lines about panics", lines.Count("on purpose"), 10)
				kit.Contains(t, lines.String(), `level=WARN msg="skipping records`)
			})
		})
	}
}
