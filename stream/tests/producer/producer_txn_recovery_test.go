package producer_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Closing the engine aborts an open transaction with its records, offsets and lingering records. After a restart none
// of it is visible, the group's offsets are unchanged, and a new producer and member resume the work (D1, D3, D5).
func TestEngineClosesWithOpenTxns(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		for _, id := range []string{"x", "y"} {
			p := rig.TxnProducer(t, eng, id, func(c *stream.ProducerConfig) { c.Linger = rig.Forever })
			tx := rig.Begin(t, p)
			rig.Put(t, tx, rig.TP("a", 1), "never")
			if id == "x" {
				kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 2)))
			}
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 1, Value: []byte("never")}, nil)
		}
		eng = g.Reopen()
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 1)), []string{})
		kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
		for _, i := range kit.Must(eng.Admin().Transactions(t.Context()))(t) {
			if i.State != "CompleteAbort" {
				t.Errorf("%s is %s", i.TransactionalID, i.State)
			}
		}
		m := rig.NewMember(t, eng, stream.ConsumerConfig{Isolation: stream.ReadCommitted, ManualCommit: true})
		kit.Eq(t, "polled", rig.Values(m.PollOnce(t)), rig.Numbers(0, 3))
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 1), "once")
		kit.Check(t, tx.SendOffsets(t.Context(), m.Group(), rig.OffsetAt(rig.TP("a", 0), 3)))
		kit.Check(t, tx.Commit(t.Context()))
		kit.Check(t, m.Close(t.Context()))
		eng = g.Reopen()
		kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 1)), []string{"once"})
		kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), 3)
	})
}

// Once Commit returns, the whole transaction survives a power cut, with any acks and compression, even if other data is
// unsynced (C1, D1).
func TestPowerCutAfterCommit(t *testing.T) {
	r := kit.Rand(t)
	for _, acks := range []stream.Acks{stream.AcksDefault, stream.AcksNone, stream.AcksWritten, stream.AcksSynced} {
		for n := range kit.Size(4, 10) {
			codec, turns := stream.Compression(n/2), 1+n%2*2
			t.Run(fmt.Sprint(acks, " ", codec, " ", turns), func(t *testing.T) {
				g := &rig.Dir{T: t, Sim: vfs.NewSim(1), Dir: "/data"}
				g.FS = g.Sim
				defer g.Close()
				eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
				rig.Create(t, eng, "a", 2)
				p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.Acks, c.Compression = acks, codec })
				want := []string{}
				for n := range turns { // the last one commits; there is no sync after it, or before the first
					tx := rig.Begin(t, p)
					for k := range 20 {
						v := fmt.Sprintf("%d, and something that can be compressed: %0100d", n, k)
						for part := range int32(2) {
							tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: part, Value: []byte(v)}, nil)
						}
						if n%2 == 0 {
							want = append(want, v)
						}
					}
					if n > 0 {
						kit.Check(t, tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), int64(n))))
					}
					if n%2 == 0 {
						kit.Check(t, tx.Commit(t.Context()))
					} else {
						kit.Check(t, tx.Abort(t.Context()))
					}
				}
				rig.Begin(t, p).Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("open")}, nil)
				kit.Check(t, p.Flush(t.Context()))
				image := g.Sim.Cut(vfs.Cut{Seed: r.Uint64(), Keep: -1})
				g.Close() // a crashed process
				after := kit.Must(stream.Open("/data", internals.OnFS(image, stream.Options{MinFree: -1})))(t)
				for part := range int32(2) {
					kit.Eq(t, "seen", rig.Seen(t, after, stream.ReadCommitted, rig.TP("a", part)), want)
				}
				kit.Eq(t, "offset", rig.OffsetOf(t, after, rig.TP("a", 0)), []int64{-1, 0, 2}[turns-1])
				rig.WantNextTxnCommits(t, after, rig.TxnProducer(t, after, "x"), rig.TP("a", 0), rig.TP("a", 1))
				kit.Check(t, after.Close())
			})
		}
	}
}

// Many transactions interleave in one partition and end in any order. Read-committed consumers see the committed ones
// and never read past the first open one (B2).
func TestManyInterleavedTxns(t *testing.T) {
	eng := streamtest.New(t)
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 8 << 10}))
	r := kit.Rand(t)
	const ids, turns = 150, 600
	type open struct {
		stream.Txn
		id     int
		commit bool
	}
	ps := make([]stream.Producer, ids)
	txs := make([]open, ids)
	var log []*open // by offset; nil: a marker
	for i := range ps {
		ps[i] = rig.TxnProducer(t, eng, fmt.Sprint(i))
	}
	ended := map[*open]bool{}
	all := map[int]*open{}
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted})
	kit.Check(t, c.Assign(rig.TP("a", 0)))
	var got, want []string
	pos := 0
	look := func() {
		for ; pos < len(log) && (log[pos] == nil || ended[log[pos]]); pos++ {
			if o := log[pos]; o != nil && o.commit {
				want = append(want, fmt.Sprint(pos))
			}
		}
		for {
			vs := rig.Poll(t, c, 0)
			if len(vs) == 0 {
				break
			}
			got = append(got, vs...)
		}
		kit.Eq(t, "seen", got, want)
		kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), int64(pos))
	}
	end := func(i int) {
		o := all[i]
		if o.commit = r.IntN(3) == 0; o.commit {
			kit.Check(t, o.Commit(t.Context()))
		} else {
			kit.Check(t, o.Abort(t.Context()))
		}
		ended[o] = true
		delete(all, i)
		log = append(log, nil)
	}
	for n := range turns {
		i := r.IntN(ids)
		if all[i] == nil {
			txs[i] = open{Txn: rig.Begin(t, ps[i]), id: i}
			o := txs[i]
			all[i] = &o
		}
		rig.Put(t, all[i], rig.TP("a", 0), fmt.Sprint(len(log)))
		log = append(log, all[i])
		if r.IntN(4) == 0 {
			end(i)
		}
		if n%50 == 0 {
			look()
		}
	}
	rest := []int{}
	for i := range all {
		rest = append(rest, i)
	}
	slices.Sort(rest)
	rand.New(rand.NewPCG(r.Uint64(), 1)).Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	for k, i := range rest {
		end(i)
		if k%10 == 0 {
			look()
		}
	}
	look()
	kit.Eq(t, "end", pos, len(log))
}

// A producer's sequences restart in each partition with every transaction. This holds however many transactions skipped
// the partition, whether they were committed, aborted or empty, and for any batch size (D4).
func TestSequencesInPartitionsThatStayIdle(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		const parts = 5
		rig.Create(t, eng, "a", parts)
		r := kit.Rand(t)
		p := rig.TxnProducer(t, eng, "x")
		want := make([][]string, parts)
		for n := range 60 {
			tx := rig.Begin(t, p)
			commit := r.IntN(2) == 0
			for part := range int32(parts) {
				if r.IntN(3) > 0 {
					continue
				}
				for k := range 1 + r.IntN(4) {
					v := fmt.Sprint(n, " ", k)
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: part, Value: []byte(v)},
						func(_ stream.Receipt, err error) {
							if commit || !errors.Is(err, stream.ErrTxnAborted) {
								rig.Report(t, err)
							}
						})
					if k%2 == 0 {
						kit.Check(t, p.Flush(t.Context()))
					}
					if commit {
						want[part] = append(want[part], v)
					}
				}
			}
			if commit {
				kit.Check(t, tx.Commit(t.Context()))
			} else {
				kit.Check(t, tx.Abort(t.Context()))
			}
			if n%20 == 19 {
				eng = g.Reopen()
				p = rig.TxnProducer(t, eng, "x")
			}
		}
		for part := range int32(parts) {
			kit.Eq(t, fmt.Sprint("partition ", part), rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", part)),
				append([]string{}, want[part]...))
		}
	})
}
