package engine_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// Records younger than min.compaction.lag.ms all stay readable. Older ones are compacted.
func TestMinCompactionLag(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact,
			Config:  map[string]string{"min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "3600000"},
		})
		for range 6 {
			g.Keyed(a, 50, 5)
			kit.Advance(9 * time.Minute)
		}
		kit.Advance(4 * time.Minute) // 58 minutes
		kit.Eq(t, "passes", len(g.Seen.Compactions()), 0)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 300)
		for i := range 5 {
			kit.Advance(9 * time.Minute)
			rs := rig.ReadAll(t, g.Eng, a)
			young := int64(50 * (i + 1)) // from there on
			n := 0
			for _, r := range rs {
				if r.Offset >= young {
					n++
				}
			}
			kit.Eq(t, "young records", int64(n), 300-young)
			if old := len(rs) - n; old > 45 {
				t.Errorf("%d of %d old records are left", old, young)
			}
		}
		// A lower lag applies immediately.
		g.Alter("a", map[string]string{"min.compaction.lag.ms": "0"})
		synctest.Wait()
		kit.Advance(time.Second)
		if n := len(rig.ReadAll(t, g.Eng, a)); n > 30 {
			t.Errorf("%d records are left", n)
		}
	})
}

// Records older than max.compaction.lag.ms are compacted at any dirty ratio, even in an idle segment that is not full.
func TestMaxCompactionLag(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a, b := rig.TP("a", 0), rig.TP("b", 0)
		for _, name := range []string{"a", "b"} {
			g.Topic(name, stream.TopicConfig{
				SegmentBytes: 1 << 20, Cleanup: stream.CleanupCompact,
				Config: map[string]string{"min.cleanable.dirty.ratio": "1", "max.compaction.lag.ms": "7200000"},
			})
		}
		g.Alter("b", nil, "max.compaction.lag.ms")
		g.Keyed(a, 100, 5)
		g.Keyed(b, 100, 5)
		kit.Advance(119 * time.Minute)
		kit.Eq(t, "passes", len(g.Seen.Compactions()), 0)
		kit.Advance(2 * time.Minute)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 5)
		for range 5 {
			g.Keyed(a, 100, 5)
			kit.Advance(119 * time.Minute)
			kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 105)
			kit.Advance(2 * time.Minute)
			kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), 5)
		}
		kit.Advance(24 * time.Hour)
		kit.Eq(t, "records without the limit", len(rig.ReadAll(t, g.Eng, b)), 100)
		for _, p := range g.Seen.Compactions() {
			kit.Eq(t, "partition", p.TP, a)
		}
		kit.Eq(t, "end", rig.EndOf(t, g.Eng, a), 600)
	})
}

// No pass starts until the dirty share of the log reaches min.cleanable.dirty.ratio.
func TestDirtyRatio(t *testing.T) {
	for _, ratio := range []float64{0.2, 0.5, 0.8} {
		t.Run(fmt.Sprint(ratio), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{
					Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
				})
				p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Acks: stream.AcksWritten})
				write := func(n, keys int) {
					for i := range n {
						kit.Must(p.ProduceSync(t.Context(), &stream.Record{
							Topic: "a", Key: fmt.Append(nil, i%keys), Value: []byte(strings.Repeat("v", 40)),
						}))(t)
					}
				}
				write(200, 100)
				kit.Advance(time.Minute)
				g.Alter("a", map[string]string{"min.cleanable.dirty.ratio": fmt.Sprint(ratio)})
				for range 4 {
					clean, dirty := g.SealedBytes(a), int64(0)
					for passes := len(g.Seen.Compactions()); len(g.Seen.Compactions()) == passes && dirty < 100_000; {
						dirty = g.SealedBytes(a) - clean
						write(5, 5)
						kit.Advance(31 * time.Second)
					}
					of := func(dirty int64) float64 { return float64(dirty) / float64(clean+dirty) }
					if of(dirty) > ratio || of(dirty+1500) < ratio {
						t.Errorf("a pass with %d new bytes beside %d: %.2f", dirty, clean, of(dirty))
					}
				}
			})
		})
	}
}

// Segments that are sealed during a pass are compacted right after it, without a wait for CleanInterval.
func TestSegmentsSealedDuringAPass(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Reopen(func(o *stream.Options) { o.CleanRate, o.CleanInterval = 100, 24*time.Hour })
		g.Topic("a", stream.TopicConfig{Cleanup: stream.CleanupCompact, SegmentBytes: 1024})
		g.Keyed(a, 50, 2)
		kit.Advance(time.Second)
		kit.Eq(t, "passes that have ended", len(g.Seen.Compactions()), 0)
		g.Keyed(a, 200, 2)
		kit.Advance(time.Hour)
		if n := len(rig.ReadAll(t, g.Eng, a)); n > 50 {
			t.Errorf("%d records are left for 2 keys", n)
		}
	})
}

// CleanRate sets the duration of a pass. No other work waits for the pass, and Close ends it immediately.
func TestCleanRate(t *testing.T) {
	const rate = 10_000
	slow := func(o *stream.Options) { o.CleanRate = rate }
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Reopen(slow)
		g.Topic("a", stream.TopicConfig{Cleanup: stream.CleanupCompact, SegmentBytes: 10_000})
		g.Topic("old", stream.TopicConfig{Retention: time.Minute})
		g.Alter("a", map[string]string{"min.compaction.lag.ms": "60000"})
		g.Keyed(a, 2000, 100)
		g.Write(rig.TP("old", 0), 50, 0)
		before, _ := rig.LogBytes(t, g.FS, "/data", a)
		kit.Advance(time.Minute)
		from := time.Now()
		for len(g.Seen.Compactions()) == 0 {
			// Retention, producers and readers continue meanwhile.
			kit.Advance(time.Second)
			g.Keyed(rig.TP("old", 0), 1, 1)
			if n := len(rig.ReadAll(t, g.Eng, rig.TP("old", 0))); time.Since(from) > 40*time.Second && n > 50 {
				t.Fatalf("%d records of another topic are left after %v", n, time.Since(from))
			}
			if time.Since(from) > time.Hour {
				t.Fatal("no pass has ended in an hour")
			}
		}
		p := g.Seen.Compactions()[0]
		took := p.At.Sub(from)
		least := time.Duration(float64(p.Before+p.After) / rate * float64(time.Second))
		if took < least || took > 3*least+31*time.Second {
			t.Errorf("a pass over %d of %d bytes, of which %d stayed, took %v", p.Before, before, p.After, took)
		}
		kit.Eq(t, "from", p.From, 0)
		if p.To < 1500 || p.After >= p.Before {
			t.Errorf("the event says %+v", p)
		}

		// Another pass is interrupted.
		g.Keyed(a, 2000, 100)
		kit.Advance(70 * time.Second)
		n, at := len(g.Seen.Compactions()), time.Now()
		records := len(rig.ReadAll(t, g.Eng, a))
		g.Close()
		if d := time.Since(at); d > 100*time.Millisecond {
			t.Errorf("Close took %v", d)
		}
		kit.Eq(t, "passes", len(g.Seen.Compactions()), n)
		g.Open()
		kit.Eq(t, "end", rig.EndOf(t, g.Eng, a), 4000)
		if n := len(rig.ReadAll(t, g.Eng, a)); n > records {
			t.Errorf("%d records are there, before there were %d", n, records)
		}
		kit.Advance(10 * time.Minute)
		if n := len(rig.ReadAll(t, g.Eng, a)); n > 300 {
			t.Errorf("%d records are left", n)
		}
	})
}

// Events.Compacted reports consecutive ranges, and byte counts that match the files.
func TestCompactedEvents(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		})
		next := int64(0)
		seen := 0
		for range 20 {
			g.Keyed(a, 50, 7)
			var size int64
			kit.Advance(time.Minute)
			size, _ = rig.LogBytes(t, g.FS, "/data", a)
			for _, p := range g.Seen.Compactions()[seen:] {
				kit.Eq(t, "partition", p.TP, a)
				if p.From != next || p.To <= p.From || p.To > rig.EndOf(t, g.Eng, a) {
					t.Fatalf("a pass over [%d,%d), the last ended at %d", p.From, p.To, next)
				}
				next = p.To
				if p.After > p.Before || p.After > size {
					t.Errorf("%d bytes became %d; the files have %d", p.Before, p.After, size)
				}
			}
			seen = len(g.Seen.Compactions())
		}
		if seen < 15 {
			t.Errorf("%d passes", seen)
		}
		g.Reopen()
		g.Keyed(a, 50, 7)
		kit.Advance(time.Minute)
		if p := g.Seen.Compactions()[seen]; p.From != next {
			t.Errorf("after an open a pass begins at %d, the last ended at %d", p.From, next)
		}
	})
}

// During compaction and writes, a live reader sees every last value and never sees a key revert to an older one.
func TestReadersWhileTheTopicIsCompacted(t *testing.T) {
	kit.Slow(t)
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		seen := &rig.CleanerEvents{}
		total := kit.Size(600, 3000)
		if g.Disk {
			total = 600
		}
		passed := make(chan struct{})
		var once sync.Once
		events := seen.Events()
		kept := events.Compacted
		events.Compacted = func(tp stream.TopicPartition, from, to, before, after int64) {
			kept(tp, from, to, before, after)
			once.Do(func() { close(passed) })
		}
		eng := g.Open(func(o *stream.Options) { o.CleanInterval, o.Events = time.Millisecond, events })
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
			SegmentBytes: 1 << 10, Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		}))
		done := make(chan struct{})
		ends := make(chan error, 5)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() {
			defer close(done)
			p, err := eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten})
			for n := 0; n < total && err == nil; n += 6 {
				var rs []stream.Record
				for i := n; i < n+6; i++ {
					rs = append(rs, stream.Record{Topic: "a", Key: fmt.Append(nil, i%10), Value: fmt.Appendf(nil, "%06d", i)})
				}
				_, err = p.ProduceAll(ctx, rs, nil)
			}
			<-passed
			ends <- errors.Join(err, p.Close(ctx))
		}()
		for i := range 4 {
			go func() { ends <- readCompacted(ctx, eng, i%2 == 0, done) }()
		}
		for range 5 {
			kit.Check(t, <-ends)
		}
		for _, d := range seen.Damages() {
			t.Error(d)
		}
	})
}

// readCompacted repeatedly reads a topic to its end until done. Each record's value is its offset.
func readCompacted(ctx context.Context, eng *stream.Engine, borrow bool, done <-chan struct{}) error {
	for last := false; ; {
		select {
		case <-done:
			last = true
		default:
		}
		c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: -1,
		})
		if err != nil {
			return err
		}
		keys := map[string]int64{}
		next := int64(0)
		for {
			rs, err := c.Poll(ctx, 37)
			if err != nil {
				return fmt.Errorf("poll at %d: %w", next, err)
			}
			if len(rs) == 0 {
				break
			}
			for _, r := range rs {
				if r.Offset < next || string(r.Value) != fmt.Sprintf("%06d", r.Offset) || string(r.Key) != fmt.Sprint(r.Offset%10) {
					return fmt.Errorf("offset %d after %d has key %q and value %q", r.Offset, next, r.Key, r.Value)
				}
				next = r.Offset + 1
				keys[string(r.Key)] = r.Offset
			}
		}
		if err := c.Close(ctx); err != nil {
			return err
		}
		if last {
			for o := next - 10; o < next; o++ {
				if is := keys[fmt.Sprint(o%10)]; is != o {
					return fmt.Errorf("key %d was last at %d, not at %d", o%10, is, o)
				}
			}
			return nil
		}
	}
}

// Readers see a tombstone until delete.retention.ms has passed. Then it is removed (A12).
func TestTombstonesGo(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, a := t.Context(), rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact, DeleteRetention: time.Hour,
			Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		})
		p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{})
		put := func(key string, value []byte) {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Key: []byte(key), Value: value}))(t)
		}
		// others fill the segment, so that it is compacted.
		others := func() {
			for i := range 40 {
				put(fmt.Sprint("other ", i%3), []byte("0123456789"))
			}
			kit.Advance(31 * time.Second)
		}
		find := func(key string) (values []string) {
			for _, r := range rig.ReadAll(t, g.Eng, a) {
				if string(r.Key) == key {
					values = append(values, fmt.Sprintf("%s %t", r.Value, r.Value == nil))
				}
			}
			return values
		}
		put("gone", []byte("value"))
		put("empty", []byte("value"))
		put("empty", []byte{})
		others()
		kit.Eq(t, "value", find("gone"), []string{"value false"})
		put("gone", nil)
		others()
		kit.Eq(t, "tombstone", find("gone"), []string{" true"})
		for range 5 {
			kit.Advance(10 * time.Minute)
			others()
			kit.Eq(t, "tombstone", find("gone"), []string{" true"})
		}
		g.Reopen()
		p = rig.NewProducer(t, g.Eng, stream.ProducerConfig{})
		kit.Advance(20 * time.Minute)
		others()
		others()
		kit.Eq(t, "tombstone", find("gone"), nil)
		kit.Eq(t, "an empty value", find("empty"), []string{" false"})
	})
}

// A compacted topic promptly refuses records without a key, and only those, with every send method including the typed
// ones. It accepts empty keys.
func TestCompactedTopicWantsKeys(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx := t.Context()
		for i, policy := range []stream.Cleanup{stream.CleanupCompact, stream.CleanupCompactDelete} {
			name := fmt.Sprint("topic-", i)
			g.Topic(name, stream.TopicConfig{Cleanup: policy})
			p := rig.NewProducer(t, g.Eng, stream.ProducerConfig{})
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: name, Value: []byte("v")})
			kit.Is(t, err, stream.ErrInvalidRecord)
			got := make(chan error, 1)
			p.Produce(ctx, &stream.Record{Topic: name, Value: []byte("v")}, func(_ stream.Receipt, err error) { got <- err })
			kit.Is(t, <-got, stream.ErrInvalidRecord)
			p.Produce(ctx, &stream.Record{Topic: name, Acks: stream.AcksNone}, func(_ stream.Receipt, err error) { got <- err })
			kit.Is(t, <-got, stream.ErrInvalidRecord)
			out, err := p.ProduceAll(ctx, []stream.Record{
				{Topic: name, Key: []byte("k")}, {Topic: name}, {Topic: name, Key: []byte{}},
			}, nil)
			kit.Is(t, err, stream.ErrInvalidRecord)
			kit.Eq(t, "results", []error{out[0].Err, out[2].Err}, []error{nil, nil})
			kit.Is(t, out[1].Err, stream.ErrInvalidRecord)
			typed := stream.NewTypedProducer(p, nullableCodec{}, nullableCodec{}) // its keys are never nil
			kit.Must(typed.ProduceSync(ctx,
				&stream.TypedRecord[string, string]{Topic: name, Key: "no key", Value: "value"}))(t)
			kit.Must(typed.Tombstone(ctx, name, "no key"))(t)
			named := rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: "n"})
			_, err = named.ProduceSync(ctx, &stream.Record{Topic: name, Sequence: 1})
			kit.Is(t, err, stream.ErrInvalidRecord)
			kit.Eq(t, "last sequence", kit.Must(named.LastSequence(ctx, rig.TP(name, 0)))(t), 0)
			kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: name, Key: []byte("k"), Sequence: 1}))(t)
			kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, rig.TP(name, 0))), 5)
			// This applies as soon as the policy changes.
			g.Alter(name, map[string]string{"cleanup.policy": "delete"})
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: name}))(t)
			g.Alter(name, nil, "cleanup.policy")
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: name}))(t)
			g.Alter(name, map[string]string{"cleanup.policy": "compact"})
			_, err = p.ProduceSync(ctx, &stream.Record{Topic: name})
			kit.Is(t, err, stream.ErrInvalidRecord)
			kit.Check(t, errors.Join(p.Close(ctx), named.Close(ctx)))
		}
	})
}

// A group whose committed offset is in a compaction gap resumes after the gap. Gaps do not affect commits or positions
// (E3).
func TestCommitsInHoles(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, a := t.Context(), rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		})
		g.WriteWith(stream.ProducerConfig{}, a, 100, 0, func(i int, r *stream.Record) { r.Key = fmt.Append(nil, i%4) })
		kit.Advance(time.Minute)
		all := rig.ReadAll(t, g.Eng, a)
		if all[0].Offset == 0 || len(all) > 30 {
			t.Fatalf("%d records from %d on", len(all), all[0].Offset)
		}
		for from := int64(0); from <= 100; from++ {
			c := rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{
				Group: "g", Reset: stream.ResetNone, ManualCommit: true, MaxWait: -1,
			})
			kit.Check(t, c.Assign(a))
			kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{a: {Offset: from, LeaderEpoch: -1}}))
			kit.Check(t, c.Close(ctx))
			c = rig.NewConsumer(t, g.Eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetNone, ManualCommit: true, MaxWait: -1})
			kit.Check(t, c.Assign(a))
			kit.Eq(t, "committed", rig.Committed(t, c, a), from)
			i := slices.IndexFunc(all, func(r stream.Record) bool { return r.Offset >= from })
			rs := kit.Must(c.Poll(ctx, 1))(t)
			if i < 0 {
				kit.Eq(t, "records", len(rs), 0)
				continue
			}
			kit.Eq(t, "offset", rs[0].Offset, all[i].Offset)
			kit.Eq(t, "position", kit.Must(c.Position(a))(t), all[i].Offset+1)
			kit.Check(t, c.CommitRecords(ctx, rs...))
			kit.Eq(t, "committed", rig.Committed(t, c, a), all[i].Offset+1)
			kit.Check(t, c.Close(ctx))
		}
		kit.Eq(t, "start", rig.StartOf(t, g.Eng, a), 0)
		at := kit.Must(g.Eng.Admin().OffsetsForTime(ctx, time.UnixMilli(0), a))(t)
		kit.Eq(t, "offset of a time", at[a].Offset, all[0].Offset)
	})
}

// Changing the cleanup policy back and forth during passes never loses the last value of a key (A12).
func TestPolicyChangesInTheMiddleOfAPass(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Reopen(func(o *stream.Options) { o.CleanRate, o.CleanInterval = 4<<10, time.Second })
		g.Topic("a", stream.TopicConfig{
			Partitions: 2, Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		})
		c := newCompactedTopic(g, r, "a", 2)
		policies := []map[string]string{
			{"cleanup.policy": "delete"}, {"cleanup.policy": "compact"},
			{"cleanup.policy": "compact,delete", "retention.ms": "100000000"}, {"cleanup.policy": "delete", "retention.ms": "-1"},
		}
		for i := range 60 {
			c.change(60, 20)
			kit.Advance(time.Duration(r.IntN(9000)) * time.Millisecond)
			set := maps.Clone(policies[r.IntN(len(policies))])
			g.Alter("a", set)
			if i%10 == 9 {
				c.check(fmt.Sprintf("change %d to %v", i, set))
				g.Crash(r.IntN(2) == 0, r.Uint64(), func(o *stream.Options) { o.CleanRate, o.CleanInterval = 4<<10, time.Second })
				c.lost()
				c.check(fmt.Sprintf("change %d, crashed", i))
			}
		}
		if len(g.Seen.Compactions()) == 0 {
			t.Error("no pass came to an end")
		}
		// A topic that is not compacted any more is left alone.
		g.Alter("a", map[string]string{"cleanup.policy": "delete"})
		kit.Advance(time.Minute)
		n := len(g.Seen.Compactions())
		c.change(200, 20)
		kit.Advance(time.Hour)
		kit.Eq(t, "passes", len(g.Seen.Compactions()), n)
		c.check("at the end")
	})
}

// A running pass removes nothing more once compaction is turned off for the topic (A12).
func TestPassOfATopicThatIsNotCompactedAnyMore(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Reopen(func(o *stream.Options) { o.CleanRate = 1000 })
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact,
			Config:  map[string]string{"min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "60000"},
		})
		g.Keyed(a, 300, 5)
		kit.Advance(61 * time.Second)
		for seconds := range 60 { // the pass takes about a minute
			kit.Advance(time.Second)
			if seconds < 40 {
				continue
			}
			g.Alter("a", map[string]string{"cleanup.policy": "delete"})
			is := len(rig.ReadAll(t, g.Eng, a))
			kit.Advance(time.Hour)
			kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, a)), is)
			if is < 20 {
				t.Fatalf("%d records: the pass had ended before", is)
			}
			return
		}
	})
}
