package producer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Once a newer producer has the transactional id, every call of the older one fails with the fatal ErrFenced, whatever
// it had open. It can never publish records, move offsets or block readers, even after the newer one's transactions.
// Flush and Close return (D1, D4).
func TestZombieDoesNothing(t *testing.T) {
	for name, had := range map[string]func(t *testing.T, p stream.Producer) stream.Txn{
		"a transaction of nothing": func(t *testing.T, p stream.Producer) stream.Txn { return rig.Begin(t, p) },
		"records": func(t *testing.T, p stream.Producer) stream.Txn {
			tx := rig.Begin(t, p)
			rig.Put(t, tx, rig.TP("a", 0), "old")
			rig.Put(t, tx, rig.TP("a", 1), "old")
			return tx
		},
		"offsets": func(t *testing.T, p stream.Producer) stream.Txn {
			tx := rig.Begin(t, p)
			kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0)))
			return tx
		},
		"records that linger": func(t *testing.T, p stream.Producer) stream.Txn {
			tx := rig.Begin(t, p)
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("old")}, func(_ stream.Receipt, err error) {
				if !errors.Is(err, stream.ErrFenced) {
					t.Errorf("of the record that lingered: %v", err)
				}
			})
			return tx
		},
		"a transaction after one that was committed": func(t *testing.T, p stream.Producer) stream.Txn {
			tx := rig.Begin(t, p)
			rig.Put(t, tx, rig.TP("a", 0), "before")
			kit.Check(t, tx.Commit(t.Context()))
			return rig.Begin(t, p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 2)
			both := []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1)}
			old := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) {
				if name == "records that linger" {
					c.Linger = rig.Forever
				}
			})
			tx := had(t, old)
			next := rig.TxnProducer(t, eng, "x")
			before := rig.Seen(t, eng, stream.ReadCommitted, both...)
			fenced := func(call string, err error) {
				t.Helper()
				if !errors.Is(err, stream.ErrFenced) || !stream.IsFatal(err) || stream.IsRetriable(err) {
					t.Errorf("%s: %v (fatal %t, retriable %t)", call, err, stream.IsFatal(err), stream.IsRetriable(err))
				}
			}
			everything := func(when string) {
				t.Helper()
				kit.Check(t, old.Flush(t.Context()))
				for _, to := range both {
					everyCall(t, tx, to, func(call string, err error) { fenced(when+", "+call, err) })
				}
				if again, err := old.Begin(t.Context()); err == nil {
					everyCall(t, again, rig.TP("a", 1), func(call string, err error) { fenced(when+", new transaction, "+call, err) })
				}
				kit.Eq(t, when+", seen", rig.Seen(t, eng, stream.ReadCommitted, both...), before)
				kit.Eq(t, when+", offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
			}
			everything("while nothing is open")
			end := rig.EndOf(t, eng, rig.TP("a", 0))
			everything("again")
			kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), end)

			ntx := rig.Begin(t, next)
			rig.Put(t, ntx, rig.TP("a", 0), "new")
			everything("beside the newer one's transaction")
			rig.Put(t, ntx, rig.TP("a", 1), "new")
			kit.Check(t, ntx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 1), 0)))
			everything("beside more of it")
			kit.Check(t, ntx.Commit(t.Context()))
			after := []string{"new", "new"}
			if len(before) > 0 {
				after = []string{"before", "new", "new"}
			}
			before = after
			everything("after the newer one's transaction")
			kit.Check(t, old.Close(t.Context()))
			kit.Check(t, old.Flush(t.Context()))
			kit.Eq(t, "seen in the end", rig.Seen(t, eng, stream.ReadCommitted, both...), after)
			rig.WantNextTxnCommits(t, eng, next, both...)
			kit.Check(t, next.Close(t.Context()))
		})
	}
}

// Only the latest instance of an id is valid, even if each closes before the next starts, and after a restart (D4).
func TestOnlyTheLastInstanceLives(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		var want []string
		for life := range 3 {
			var all []stream.Producer
			var open []stream.Txn
			for n := range 4 {
				p := rig.TxnProducer(t, eng, "x")
				all = append(all, p)
				if n == 2 {
					kit.Check(t, p.Close(t.Context()))
					continue
				}
				tx := rig.Begin(t, p)
				rig.Put(t, tx, rig.TP("a", 0), "of an older one")
				open = append(open, tx)
				if n == 1 {
					kit.Check(t, p.Close(t.Context()))
				}
			}
			for i, tx := range open[:len(open)-1] {
				err := tx.Commit(t.Context())
				if i == 1 { // closed
					kit.Is(t, err, stream.ErrTxnDone)
				} else {
					kit.Is(t, err, stream.ErrFenced)
				}
			}
			kit.Check(t, open[len(open)-1].Commit(t.Context()))
			want = append(want, "of an older one")
			for _, p := range all {
				if life == 1 {
					kit.Check(t, p.Close(t.Context()))
				}
			}
			eng = g.Reopen()
			kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), want)
		}
	})
}

// Producers keep fencing each other while they send records and offsets. A transaction is visible, in full, if and only
// if its Commit succeeded. The last such transaction sets the offset (D1).
func TestInstancesThatFenceEachOther(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 2)
	rig.Fill(t, eng, rig.TP("a", 1), 0, 500)
	type done struct {
		value  string
		offset int64
	}
	var committedOnes []done
	results := make(chan done, 1000)
	const workers, turns = 4, 25
	ended := make(chan struct{}, workers)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // guards against a hang
	defer cancel()
	for w := range workers {
		go func() {
			defer func() { ended <- struct{}{} }()
			for n := range turns {
				p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "x", Partitioner: stream.ManualPartitioner()})
				if err != nil {
					t.Error(err)
					return
				}
				for k := range 3 {
					d := done{string(rune('a'+w)) + rig.Numbers(n, n+1)[0] + "." + rig.Numbers(k, k+1)[0], int64(w*100 + n*3 + k)}
					err := func() error {
						tx, err := p.Begin(ctx)
						if err != nil {
							return err
						}
						for part := range int32(2) {
							if _, err := tx.ProduceSync(ctx,
								&stream.Record{Topic: "a", Partition: part, Value: []byte(d.value)}); err != nil {
								return err
							}
						}
						if err := tx.SendOffsets(ctx, rig.NoMember, rig.OffsetAt(rig.TP("a", 1), d.offset)); err != nil {
							return err
						}
						return tx.Commit(ctx)
					}()
					if err == nil {
						results <- d
						continue
					}
					if !errors.Is(err, stream.ErrFenced) {
						t.Error(err)
					}
					break
				}
				if n%2 == 0 {
					rig.Report(t, p.Close(ctx))
				}
			}
		}()
	}
	for range workers {
		<-ended
	}
	close(results)
	byValue := map[string]int64{}
	for d := range results {
		committedOnes = append(committedOnes, d)
		byValue[d.value] = d.offset
	}
	first := rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0))
	second := rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 1))[500:]
	kit.Eq(t, "the same in both", second, first)
	kit.Eq(t, "as many as were committed", len(first), len(committedOnes))
	for _, v := range first {
		if _, ok := byValue[v]; !ok {
			t.Errorf("%s is seen and was not committed", v)
		}
	}
	if len(first) == 0 {
		t.Fatal("none was committed")
	}
	kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 1)), byValue[first[len(first)-1]])
}
