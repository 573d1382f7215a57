package engine_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// trim deletes the records of a partition before an offset.
func trim(eng *stream.Engine, p stream.TopicPartition, offset int64) error {
	return eng.Admin().DeleteRecords(context.Background(), map[stream.TopicPartition]int64{p: offset})
}

// DeleteRecords moves the log start to any offset, even within a batch, immediately and durably. Repeating it, or
// asking for a lower offset, changes nothing (A11).
func TestDeleteRecords(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.CreateWithSmallSegments(t, eng, "a", 2)
		a := rig.TP("a", 0)
		rig.Fill(t, eng, a, 0, 100) // batches of many records
		for i := 100; i < 140; i++ {
			rig.Fill(t, eng, a, i, i+1)
		}
		rig.Fill(t, eng, rig.TP("a", 1), 0, 50)
		start := int64(0)
		for _, step := range []struct{ ask, want int64 }{
			{0, 0}, {1, 1}, {57, 57}, {30, 57}, {57, 57}, {99, 99}, {100, 100}, {123, 123}, {0, 123},
		} {
			kit.Check(t, trim(eng, a, step.ask))
			kit.Check(t, trim(eng, a, step.ask))
			start = step.want
			kit.Eq(t, "log start", rig.StartOf(t, eng, a), start)
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(int(start), 140))
			kit.Eq(t, "end", rig.EndOf(t, eng, a), 140)
		}
		for _, bad := range []int64{141, 1 << 40, -2, -1 << 40} {
			kit.Is(t, trim(eng, a, bad), stream.ErrOffsetOutOfRange)
		}
		kit.Is(t, trim(eng, rig.TP("a", 7), 0), stream.ErrUnknownTopic)
		kit.Is(t, trim(eng, rig.TP("b", 0), 0), stream.ErrUnknownTopic)
		eng = g.Reopen()
		kit.Eq(t, "log start", rig.StartOf(t, eng, a), 123)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(123, 140))

		// Deleting up to the log end removes every record permanently. Offsets continue from there.
		kit.Check(t, trim(eng, a, -1))
		kit.Check(t, trim(eng, a, -1))
		kit.Check(t, trim(eng, a, 140))
		kit.Eq(t, "log start", rig.StartOf(t, eng, a), 140)
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, a)), 0)
		eng = g.Reopen()
		kit.Eq(t, "log start", rig.StartOf(t, eng, a), 140)
		rig.Fill(t, eng, a, 140, 150)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(140, 150))
		eng = g.Reopen()
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(140, 150))
		kit.Eq(t, "records of the other", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 1))), rig.Numbers(0, 50))
		for _, base := range g.Segments(a)[:1] {
			if base < 100 {
				t.Errorf("segments %v are left", g.Segments(a))
			}
		}
	})
}

// DeleteRecords handles every partition that it can. The error names the others, and a retry completes them.
func TestDeleteRecordsOfSeveralPartitions(t *testing.T) {
	eng := rig.OpenMemory(t)
	ctx := t.Context()
	rig.CreateWithSmallSegments(t, eng, "a", 4)
	for i := range int32(4) {
		rig.Fill(t, eng, rig.TP("a", i), 0, 60)
	}
	err := eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{
		rig.TP("a", 0): 20, rig.TP("a", 1): 61, rig.TP("a", 2): -1, rig.TP("a", 9): 5, rig.TP("gone", 0): 1,
	})
	kit.Is(t, err, stream.ErrOffsetOutOfRange)
	kit.Is(t, err, stream.ErrUnknownTopic)
	kit.Contains(t, err.Error(), "a-1", "a-9", "gone")
	for i, want := range []int64{20, 0, 60, 0} {
		kit.Eq(t, "log start", rig.StartOf(t, eng, rig.TP("a", int32(i))), want)
	}
	gone, cancel := context.WithCancel(ctx)
	cancel()
	kit.Is(t, eng.Admin().DeleteRecords(gone, map[stream.TopicPartition]int64{rig.TP("a", 3): 5}), context.Canceled)
	kit.Eq(t, "log start", rig.StartOf(t, eng, rig.TP("a", 3)), 0)
	kit.Check(t, eng.Admin().DeleteRecords(ctx, nil))
	kit.Check(t, eng.Close())
	kit.Is(t, trim(eng, rig.TP("a", 0), 30), stream.ErrClosed)
}

// A completed DeleteRecords survives a power cut, even if the records were never synced. The log start never exceeds
// the log end (A11, A2).
func TestDeleteRecordsIsDurable(t *testing.T) {
	r := kit.Rand(t)
	for range 20 {
		sim := vfs.NewSim(r.Uint64())
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
		rig.CreateWithSmallSegments(t, eng, "a", 1)
		a := rig.TP("a", 0)
		n, start := 0, int64(0)
		for range 3 {
			more := 5 + r.IntN(60)
			rig.Fill(t, eng, a, n, n+more) // AcksWritten
			n += more
			start = r.Int64N(int64(n) + 1)
			kit.Check(t, trim(eng, a, start))
		}
		start = rig.StartOf(t, eng, a)
		next := sim.Cut(vfs.Cut{Seed: r.Uint64(), Keep: []float64{0, -1}[r.IntN(2)]})
		kit.Check(t, eng.Close())
		eng = kit.Must(stream.Open("/data", internals.OnFS(next, stream.Options{MinFree: -1})))(t)
		kit.Eq(t, "log start", rig.StartOf(t, eng, a), start)
		end := rig.EndOf(t, eng, a)
		if end < start {
			t.Fatalf("the log starts at %d and ends at %d", start, end)
		}
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(int(start), int(end)))
		rig.Fill(t, eng, a, int(end), int(end)+3)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(int(start), int(end)+3))
		kit.Check(t, eng.Close())
	}
}

// Records are deleted continuously while producers and consumers (copying and borrowing) run. No reader sees a wrong
// byte, an error, or a gap other than a deletion (B1, A11).
func TestDeleteRecordsUnderLiveReadersAndWriters(t *testing.T) {
	kit.Slow(t)
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.CreateWithSmallSegments(t, eng, "a", 1)
		a := rig.TP("a", 0)
		total := kit.Size(600, 3000)
		if g.Disk {
			total = 300
		}
		var low atomic.Int64 // the highest offset requested so far
		var writers, all sync.WaitGroup
		var end atomic.Bool
		for range 2 {
			writers.Go(func() {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
				var out []stream.Result
				for n := 0; n < total; n += 10 {
					var rs []stream.Record
					for i := range 10 {
						rs = append(rs, stream.Record{Topic: "a", Value: []byte(strings.Repeat(strconv.Itoa(n+i)+",", 10))})
					}
					var err error
					out, err = p.ProduceAll(context.Background(), rs, out)
					rig.Report(t, err)
				}
				rig.Report(t, p.Close(context.Background()))
			})
		}
		for i := range 4 {
			all.Go(func() {
				c, err := eng.NewConsumer(context.Background(), stream.ConsumerConfig{
					Reset: stream.ResetEarliest, Borrow: i%2 == 0, MaxWait: -1,
				})
				if err != nil {
					t.Error(err)
					return
				}
				rig.Report(t, c.Assign(a))
				next := int64(0)
				for {
					last := end.Load()
					rs, err := c.Poll(context.Background(), 50)
					if err != nil {
						t.Errorf("poll at %d: %v", next, err)
						return
					}
					for _, r := range rs {
						if r.Offset < next || r.Offset > next && next >= low.Load() {
							t.Errorf("offset %d where %d is due, the log starts at %d at most", r.Offset, next, low.Load())
							return
						}
						next = r.Offset + 1
						if f := strings.Split(string(r.Value), ","); len(f) != 11 || f[0] != f[9] {
							t.Errorf("offset %d has %q", r.Offset, r.Value)
							return
						}
					}
					if len(rs) == 0 && last {
						if next != int64(2*total) && low.Load() != int64(2*total) { // otherwise the rest was already deleted
							t.Errorf("the reader came to %d", next)
						}
						rig.Report(t, c.Close(context.Background()))
						return
					}
				}
			})
		}
		all.Go(func() {
			for i := 0; !end.Load(); i++ {
				at := rig.EndOf(t, eng, a)
				to := max(0, at-int64(i%70))
				if to > low.Load() {
					low.Store(to)
				}
				if err := trim(eng, a, to); err != nil {
					t.Errorf("delete records: %v", err)
					return
				}
				if start := rig.StartOf(t, eng, a); start < to {
					t.Errorf("the log starts at %d, and %d was asked for", start, to)
					return
				}
			}
		})
		writers.Wait()
		end.Store(true)
		all.Wait()
		kit.Eq(t, "end", rig.EndOf(t, eng, a), int64(2*total))
	})
}

// DeleteRecords on a partition with a failing disk returns an error, changes nothing and can be retried.
func TestDeleteRecordsWhileTheDiskFails(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.CreateWithSmallSegments(t, eng, "a", 1)
		a := rig.TP("a", 0)
		for i := range 100 {
			rig.Fill(t, eng, a, i, i+1)
		}
		kit.Check(t, trim(eng, a, 5)) // durable up to there
		for _, kind := range []vfs.OpKind{vfs.OpRemove, vfs.OpSyncDir} {
			start := rig.StartOf(t, eng, a)
			g.Sim.Inject(vfs.Failing(kind, "/topics/", errors.New("injected")))
			err := trim(eng, a, start+30)
			g.Sim.Inject(nil)
			now := rig.StartOf(t, eng, a)
			if err == nil {
				t.Fatalf("%v fails without an error", kind)
			}
			if now != start && now != start+30 {
				t.Fatalf("the log starts at %d, before at %d", now, start)
			}
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(int(now), 100))
			kit.Check(t, trim(eng, a, start+30))
			eng = g.Reopen()
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, a)), rig.Numbers(int(start)+30, 100))
		}
		if n := len(g.Segments(a)); n > 60 {
			t.Error(fmt.Sprint(n, " segments are left"))
		}
	})
}

// directories returns the names in topics/.
func directories(t testing.TB, g *rig.Dir) (names []string) {
	t.Helper()
	for _, i := range kit.Must(g.FS.List(path.Join(g.Dir, "topics")))(t) {
		names = append(names, i.Name)
	}
	return names
}

// A topic that is recreated immediately inherits nothing: no records, log start, committed offset, named sequence,
// compaction point, setting or file. Consumers and producers of the old topic stay open throughout (A10).
func TestNothingOfTheOldTopicIsSeen(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		ctx := t.Context()
		seen := &rig.CleanerEvents{}
		options := func(o *stream.Options) { o.Events, o.CleanInterval = seen.Events(), time.Millisecond }
		eng := g.Open(options)
		admin := eng.Admin()
		a := rig.TP("a", 0)
		lives := 4
		var old []stream.Consumer
		for life := range lives {
			kit.Check(t, admin.CreateTopic(ctx, "a", stream.TopicConfig{SegmentBytes: 1 << 10, Partitions: 2,
				Cleanup: stream.CleanupCompact,
				Config:  map[string]string{"min.cleanable.dirty.ratio": []string{"0", "1"}[life%2]}}))
			kit.Eq(t, "log start", rig.StartOf(t, eng, a), 0)
			kit.Eq(t, "log end", rig.EndOf(t, eng, a), 0)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()})
			kit.Eq(t, "last sequence", kit.Must(p.LastSequence(ctx, a))(t), 0)
			group := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, ManualCommit: true})
			kit.Check(t, group.Assign(a))
			kit.Eq(t, "committed", rig.Committed(t, group, a), -1)
			for i := range 40 {
				rc := kit.Must(p.ProduceSync(ctx, &stream.Record{
					Topic: "a", Key: fmt.Append(nil, i%3), Value: fmt.Appendf(nil, "life %d %d", life, i), Sequence: int64(i) + 1,
					Acks: stream.AcksWritten,
				}))(t)
				kit.Eq(t, "offset", rc.Offset, int64(i))
				kit.Eq(t, "duplicate", rc.Duplicate, false)
			}
			for _, r := range rig.ReadAll(t, eng, a) {
				kit.Eq(t, "value", string(r.Value), fmt.Sprintf("life %d %d", life, r.Offset))
			}
			kit.Check(t, group.CommitOffsets(ctx, stream.Offsets{a: {Offset: 17 + int64(life), LeaderEpoch: -1}}))
			kit.Check(t, group.Close(ctx))
			kit.Check(t, trim(eng, a, 20+int64(life)))
			for _, borrow := range []bool{false, true} {
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow})
				kit.Check(t, c.Assign(a))
				kit.Must(c.Poll(ctx, 2))(t)
				old = append(old, c)
			}
			if life < lives-1 {
				kit.Check(t, admin.DeleteTopic(ctx, "a"))
				for _, name := range directories(t, g) {
					if strings.HasPrefix(name, "a-") {
						t.Errorf("%s is left", name)
					}
				}
				_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Key: []byte("k"), Sequence: 999})
				kit.Is(t, err, stream.ErrUnknownTopic)
				kit.Is(t, trim(eng, a, 0), stream.ErrUnknownTopic)
				kit.Is(t, eng.SkipCorrupt(ctx, a, 0, 5), stream.ErrUnknownTopic)
				kit.Is(t, admin.AlterTopic(ctx, "a", nil), stream.ErrUnknownTopic)
			}
			kit.Check(t, p.Close(ctx))
			if life == 2 {
				for _, c := range old {
					kit.Check(t, c.Close(ctx))
				}
				old = nil
				eng = g.Reopen(options)
				admin = eng.Admin()
			}
		}
		for _, c := range old { // consumers of deleted incarnations get an error, or read the new one from its log start
			for range 20 {
				rs, err := c.Poll(ctx, 10)
				if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
					t.Error(err)
				}
				for _, r := range rs {
					if want := fmt.Sprintf("life %d %d", lives-1, r.Offset); string(r.Value) != want {
						t.Errorf("%q where %q is due", r.Value, want)
					}
				}
			}
			kit.Check(t, c.Close(ctx))
		}
		kit.Eq(t, "damage", len(seen.Damages()), 0)
		kit.Eq(t, "failures", len(seen.Failed), 0)
	})
}

// Topics are deleted and recreated under live producers and consumers, during compaction and retention. No reader sees
// a record of an older incarnation, a duplicate, or an error other than ErrUnknownTopic. Nothing is left at the end
// (A10, B1).
func TestDeleteTopicUnderLiveReadersAndWriters(t *testing.T) {
	kit.Slow(t)
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		seen := &rig.CleanerEvents{}
		eng := g.Open(func(o *stream.Options) { o.Events, o.CleanInterval = seen.Events(), time.Millisecond })
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		lives, each := 12, 80
		if g.Disk || !kit.Long() {
			lives, each = 4, 40
		}
		make := func() {
			kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{
				SegmentBytes: 1 << 10, RetentionBytes: 6000, Cleanup: stream.CleanupCompactDelete,
				Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
			}))
		}
		var life, sent atomic.Int64
		make()
		var wg sync.WaitGroup
		var turn sync.RWMutex // locked for writing while the topic is deleted and recreated
		for writer := range 2 {
			wg.Go(func() {
				p, err := eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten})
				for i := 0; ctx.Err() == nil && err == nil; i++ {
					// One producer knows the incarnation of each record. The other's records are in flight during deletions.
					of := int64(999999)
					if writer == 0 {
						turn.RLock()
						of = life.Load()
					}
					_, serr := p.ProduceSync(ctx, &stream.Record{
						Topic: "a", Key: fmt.Append(nil, i%5), Value: fmt.Appendf(nil, "%06d", of),
					})
					if writer == 0 {
						turn.RUnlock()
					}
					if serr == nil {
						sent.Add(1)
					} else if !errors.Is(serr, stream.ErrUnknownTopic) && ctx.Err() == nil {
						err = serr
					}
				}
				rig.Report(t, err)
			})
		}
		for i := range 4 {
			wg.Go(func() {
				for ctx.Err() == nil {
					if err := followIncarnations(ctx, eng, i%2 == 0, &life); err != nil && ctx.Err() == nil {
						t.Error(err)
						return
					}
				}
			})
		}
		for range lives {
			for from := sent.Load(); sent.Load() < from+int64(each) && !t.Failed(); {
				kit.Must(eng.Admin().Topics(ctx))(t)
			}
			turn.Lock()
			kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
			life.Add(1)
			make()
			turn.Unlock()
		}
		cancel()
		wg.Wait()
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		// DeleteTopic does not wait for a compaction pass. On Windows, the files that it has open wait in topics/.
		left := slices.DeleteFunc(directories(t, g), vfs.IsRemoved)
		kit.Eq(t, "directories", len(left), 0)
		kit.Eq(t, "damage", seen.Damages(), nil)
		kit.Eq(t, "failures", seen.Failed, nil)
		g.Reopen()
		kit.Eq(t, "directories", len(directories(t, g)), 0)
	})
}

// followIncarnations reads a topic from its start. The value of each record is the incarnation in which it was sent, or
// an earlier one while it was in flight.
func followIncarnations(ctx context.Context, eng *stream.Engine, borrow bool, life *atomic.Int64) error {
	from := life.Load() - 1 // the incarnation may be about to begin
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: -1})
	if err != nil {
		return err
	}
	defer c.Close(context.Background())
	if err := c.Assign(rig.TP("a", 0)); err != nil {
		if errors.Is(err, stream.ErrUnknownTopic) {
			return nil
		}
		return err
	}
	next := int64(0)
	for range 20 {
		rs, err := c.Poll(ctx, 30)
		if errors.Is(err, stream.ErrUnknownTopic) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("poll: %w", err)
		}
		for _, r := range rs {
			var of int64
			if _, err := fmt.Sscanf(string(r.Value), "%06d", &of); err != nil {
				return fmt.Errorf("offset %d has the value %q", r.Offset, r.Value)
			}
			if of < from {
				return fmt.Errorf("offset %d is of life %d, the reader began in life %d", r.Offset, of, from+1)
			}
			if r.Offset < next && of < from+1 {
				return fmt.Errorf("offset %d after %d", r.Offset, next-1)
			}
			next = r.Offset + 1
		}
	}
	return nil
}

// A subdirectory of a file server outlives its topic. Events, the logger and Health report it until it is gone, and the
// name can be used meanwhile.
func TestHealthOfAPendingDeletion(t *testing.T) {
	var logged strings.Builder
	logging := func(o *stream.Options) { o.Logger = slog.New(slog.NewTextHandler(&logged, nil)) }
	rig.InBubble(t, logging, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx, a := t.Context(), rig.TP("a", 0)
		all := func() (list []string) {
			for _, h := range kit.Must(eng.Admin().Health(ctx))(t) {
				list = append(list, fmt.Sprint(h.TopicPartition, h.State))
			}
			return list
		}
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, a, 0, 3)
		id := kit.Must(eng.Admin().Topics(ctx))(t)[0].ID
		kit.Check(t, sim.Mkdir("/data/topics/a-0/@eaDir"))
		kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
		synctest.Wait()
		kit.Eq(t, "events", seen.Take(), "a-0 deleting")
		kit.Eq(t, "logged", strings.Contains(logged.String(), "@eaDir"), true)
		kit.Eq(t, "state", rig.Health(t, eng, a).State, stream.PartitionDeleting)
		kit.Contains(t, rig.Health(t, eng, a).Err.Error(), "@eaDir")
		_, err := eng.Admin().Health(ctx, rig.TP("a", 1))
		kit.Is(t, err, stream.ErrUnknownTopic)

		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, a, 0, 1)
		kit.Eq(t, "state", rig.Health(t, eng, a).State, stream.PartitionOK)
		kit.Eq(t, "all", all(), []string{"a-0 ok", "a-0 deleting"})

		kit.Check(t, sim.Remove(fmt.Sprintf("/data/topics/a-0.%x-delete/@eaDir", id)))
		time.Sleep(11 * time.Second)
		kit.Eq(t, "events", seen.Take(), "a-0 ok")
		kit.Eq(t, "all", all(), []string{"a-0 ok"})
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, a)), 1)
	})
}

// DeleteTopic does not wait for a throttled compaction pass, and the pass leaves no trace.
func TestDeleteTopicInTheMiddleOfAPass(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Reopen(func(o *stream.Options) { o.CleanRate = 2000 })
		a, b := rig.TP("a", 0), rig.TP("b", 0)
		config := stream.TopicConfig{
			Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}
		for life := range int64(5) {
			g.Topic("a", config)
			g.Keyed(a, 300, 10)
			kit.Advance(time.Duration(1+7*life) * time.Second)
			at := time.Now()
			kit.Check(t, g.Eng.Admin().DeleteTopic(t.Context(), "a"))
			if d := time.Since(at); d > time.Second {
				t.Errorf("DeleteTopic took %v", d)
			}
			kit.Eq(t, "directories", len(kit.Must(g.FS.List("/data/topics"))(t)), 0)
		}
		gone := time.Now()
		g.Topic("b", config)
		g.Topic("a", config)
		g.Keyed(a, 20, 10)
		kit.Advance(10 * time.Minute)
		g.Keyed(b, 300, 10)
		kit.Advance(10 * time.Minute)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)) <= 20, true)
		if n := len(rig.ReadAll(t, g.Eng, b)); n > 30 {
			t.Errorf("%d records of another topic are left", n)
		}
		synctest.Wait()
		for _, p := range g.Seen.Compactions() {
			if p.TP == a && p.To > 20 && p.At.After(gone) {
				t.Errorf("the pass %+v of a topic that is deleted has ended", p)
			}
		}
	})
}
