package state_test

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (r *rig) joinThree(program func(*state.Processor)) []*member {
	defer r.spread()
	return []*member{r.join("a", 3, program), r.join("b", 3, program), r.join("c", 3, program)}
}

// An instance knows the lag of a shard of which it has no copy, and waits for it.
func TestShardsCatchUpElsewhere(t *testing.T) {
	t.Parallel()
	inBubble(t, true, func(r *rig) {
		var isBroken atomic.Bool
		c := r.joinThree(func(p *state.Processor) {
			events.Handle(p, func(ctxType, *state.Tx, record) error {
				if isBroken.Load() {
					return errBroken
				}
				return nil
			})
		})[2]
		shard := slices.IndexFunc(r.metrics().Shards, func(m stream.ProcessorMetrics) bool { return m.IsElsewhere })
		isBroken.Store(true)
		receipt := r.send(c.keyIn(shard), 1)
		for _, wait := range []func(ctxType) error{c.CatchUp, func(ctx ctxType) error { return c.For("").Wait(ctx, receipt) }} {
			limited, cancel := context.WithTimeout(r.Context(), time.Second)
			kit.Says(r, wait(limited), context.DeadlineExceeded, fmt.Sprintf("shard %d, whose owner", shard))
			cancel()
		}
		kit.Eq(r, "its metrics", r.metrics().Shards[shard], stream.ProcessorMetrics{IsElsewhere: true, Owner: c.owners()[shard], Lag: 1})
		isBroken.Store(false)
		c.catchUp()
		kit.Eq(r, "lag", r.metrics().Lag, 0)

		kit.Advance(time.Second)
		txn := r.begin()
		r.sendTo(txn, int32(shard), eventRecord(c.keyIn(shard), 1, time.Time{}))
		kit.Check(r, txn.Abort(r.Context()))
		c.catchUp()
	})
}

func TestShardsDrainOnAllInstances(t *testing.T) {
	everywhere(t, func(r *rig) {
		all := r.joinThree(reporting)
		r.sendMany(40, 20)
		kit.Eq(r, "calls", kit.Must(forwarded(all, func(m *member) error { return m.Drain(r.Context()) }))(r), 3)
		r.wantOut(slices.Repeat([]string{"00:00:00 2"}, 20)...)

		r.send("late", 1)
		for _, m := range all {
			kit.Is(r, m.CatchUp(r.Context()), state.ErrDrained)
		}
	})
}

// No shard is drained while another may still pass it a record. What a handler sends to an input goes by Config.Partitioner.
func TestShardsDrainAfterTheirFeedback(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Partitioner = stream.FNV1aPartitioner()
		m := r.startShards(4, func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				time.Sleep(time.Second)
				sums.Put(tx, e.Key, 1)
				if next := e.Value.N + 1; next < 20 {
					state.Output[event]{Topic: events.Topic}.Produce(tx, fmt.Sprint("k", next), event{N: next})
				}
				return nil
			})
		})
		kit.Must(events.Send(r.Context(), m.For(""), "k0", event{}))(r)
		limited, cancel := context.WithTimeout(r.Context(), time.Hour)
		defer cancel()
		kit.Check(r, m.Drain(limited))
		m.wantEach(20, 1)
	})
}

// Erase finds a key in whichever shard it is, and leaves it in no cache.
func TestShardsEraseOnAllInstances(t *testing.T) {
	onEngine(t, func(r *rig) {
		root := r.TempDir()
		var all []*member
		for _, address := range []string{"a", "b", "c"} {
			r.config.Dir = filepath.Join(root, address)
			all = append(all, r.join(address, 3, func(p *state.Processor) {
				events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
					blobs.Put(tx, state.Key("ann", e.Key), []byte("Zq7-secret"))
					return addToSum(ctx, tx, e)
				})
			}))
		}
		r.sendMany(20, 20)
		kit.Advance(2 * time.Minute)
		kit.Eq(r, "files with the value", filesWith(r, root, "Zq7-secret"), 6)
		kit.Eq(r, "calls", kit.Must(forwarded(all, func(m *member) error { return m.Erase(r.Context(), "ann") }))(r), 3)
		r.spread()
		kit.Eq(r, "files with the value", filesWith(r, root, "Zq7-secret"), 0)
		kit.Is(r, all[0].Erase(r.Context(), "a key that only caches may have"), state.ErrNotOwner)
		file := r.export()
		kit.Eq(r, "blobs and sums", []int{strings.Count(file, `"blobs"`), strings.Count(file, `"sums"`)}, []int{0, 20})

		r.sendMany(20, 20)
		r.settle()
		kit.Is(r, all[0].Erase(r.Context(), "ann"), state.ErrNotOwner)
	})
}

// A reader scans all shards in the order of the keys, and does not pass one shard's part off as a whole.
func TestReaderOfShards(t *testing.T) {
	everywhere(t, func(r *rig) {
		reader := r.startReader(script)
		m := r.startShards(4, func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				sums.Put(tx, "a partition", int64(e.Partition))
				return addToSum(ctx, tx, e)
			})
		})
		m.catchUp()
		r.sendMany(300, 300)
		kit.Check(r, reader.CatchUp(r.Context()))
		want := slices.Repeat([]string{"a partition"}, 4)
		for i := range 300 {
			want = append(want, fmt.Sprint("k", i))
		}
		slices.Sort(want)
		for _, keys := range []state.Range{{}, state.Range{}.Reversed()} {
			var got []string
			reader.view(func(v *state.View) {
				for key := range sums.Scan(v, keys) {
					got = append(got, key)
					for range sums.Scan(v, state.Under(key)) { // another scan comes between two reads of this one
					}
				}
			})
			kit.Eq(r, "keys", got, want)
			slices.Reverse(want)
		}

		kit.Check(r, reader.Wait(r.Context(), r.send(m.keyIn(3), 1)))
		kit.Says(r, reader.View(r.Context(), func(v *state.View) error {
			n, _ := sums.Get(v, m.keyIn(3))
			kit.Eq(r, "the sum", n, 2)
			sums.Get(v, "a partition")
			return nil
		}), stream.ErrInvalidConfig, "different values in shards 0 and 1")

		r.config.ReadOnly = true
		byKey := r.startShards(4, nil)
		kit.Eq(r, "the sum", kit.Must(byKey.sumOf(m.keyIn(3)))(r), 2)
		kit.Is(r, byKey.Drain(r.Context()), stream.ErrReadOnly)
		kit.Says(r, r.startShards(2, nil).run.wait(), stream.ErrInvalidConfig, "has 4 shards")
	})
}

// The test kit crashes two instances at any moment, and knows their shards for one group.
func TestShardsUnderTorture(t *testing.T) {
	t.Parallel()
	counting := func(p *state.Processor) {
		events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
			n, _ := sums.Get(tx, e.Key)
			sums.Put(tx, e.Key, n+1)
			out.Produce(tx, "", fmt.Sprint(e.Key, " ", n+1))
			return nil
		})
	}
	streamtest.Torture(t, kit.Size(4, 300), func(t *streamtest.Trial[struct{}], c stream.Client) error {
		var s *state.Shards
		for range 2 {
			config := state.Config{Name: "p", Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
			s = kit.Must(state.NewShards(c, config, 3, counting))(t)
			run := s.Run
			t.Go(func() error { return run(t.Context()) })
		}
		for i := range 20 {
			if _, err := events.Send(t.Context(), s.For(""), fmt.Sprint("k", i%7), event{}); err != nil {
				return err
			}
		}
		return nil
	}, func(t *streamtest.Trial[struct{}], c stream.Client, _ *struct{}) {
		t.Resume()
		t.Expect(streamtest.ExactlyOnce("p"), streamtest.NoDuplicates(out.Topic))
		kit.Eq(t, "outputs", len(streamtest.ReadAll(t, c, out.Topic)), len(streamtest.ReadAll(t, c, events.Topic)))
	}, streamtest.WithFaults())
}
