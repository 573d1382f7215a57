package consumer_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The lag of a position or committed offset before the log start counts the records that are left. It is not an error.
func TestLagBeforeTheLogStart(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := rig.TP("a", 0)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, a, 0, 6)
		time.Sleep(time.Minute)
		rig.Fill(t, eng, a, 6, 10)
		time.Sleep(time.Second)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
		kit.Eq(t, "polled", rig.Poll(t, m, 2), rig.Numbers(0, 2))
		kit.Check(t, m.Commit(t.Context()))
		for _, tc := range []struct {
			start int64
			want  stream.Lag
		}{
			{6, stream.Lag{Records: 4, Time: time.Second}},
			{10, stream.Lag{}},
		} {
			kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{a: tc.start}))
			got, err := m.Lag(t.Context())
			if err != nil {
				t.Fatalf("Lag at position 2 of a log that starts at %d: %v", tc.start, err)
			}
			want := map[stream.TopicPartition]stream.Lag{a: tc.want}
			kit.Eq(t, "lag of the consumer", got, want)
			kit.Eq(t, "lag of the group", rig.GroupOf(t, eng).Lag, want)
		}
	})
}

// Lag reports the exact number of unread records across compaction gaps, and the age of the first. Pausing does not
// affect it.
func TestLagIsExactOverHoles(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Topic("a", stream.TopicConfig{
			Partitions: 2, Cleanup: stream.CleanupCompact, Config: map[string]string{"min.cleanable.dirty.ratio": "0"},
		})
		g.WriteWith(stream.ProducerConfig{}, rig.TP("a", 0), 200, time.Second, func(i int, r *stream.Record) {
			r.Key = fmt.Append(nil, i%7*(i%3))
		})
		kit.Advance(time.Hour) // compacted
		begun := time.Now()
		if len(g.Seen.Compactions()) == 0 {
			t.Fatal("nothing was compacted")
		}
		all := rig.ReadAll(t, g.Eng, rig.TP("a", 0))
		if len(all) > 100 {
			t.Fatalf("%d records", len(all))
		}
		m := rig.NewMember(t, g.Eng, stream.ConsumerConfig{})
		lag := func(p int32) stream.Lag { return kit.Must(m.Lag(t.Context(), rig.TP("a", p)))(t)[rig.TP("a", p)] }
		for i, r := range all {
			kit.Eq(t, "lag", lag(0), stream.Lag{
				Records: int64(len(all) - i), Time: begun.Sub(r.Timestamp).Truncate(time.Millisecond),
			})
			kit.Check(t, m.Seek(rig.TP("a", 0), r.Offset))
			kit.Eq(t, "lag at the record", lag(0).Records, int64(len(all)-i))
			if i > 0 && all[i-1].Offset < r.Offset-1 {
				kit.Check(t, m.Seek(rig.TP("a", 0), r.Offset-1)) // in a gap
				kit.Eq(t, "lag in a hole", lag(0).Records, int64(len(all)-i))
			}
			m.Pause(rig.TP("a", 0))
			kit.Eq(t, "lag while it is paused", lag(0).Records, int64(len(all)-i))
			m.Resume(rig.TP("a", 0))
			kit.Eq(t, "next", kit.Must(m.Poll(t.Context(), 1))(t)[0].Offset, r.Offset)
		}
		kit.Eq(t, "at the end", lag(0), stream.Lag{})
		kit.Eq(t, "empty", lag(1), stream.Lag{})
		kit.Eq(t, "without names", len(kit.Must(m.Lag(t.Context()))(t)), 2)
		_, err := m.Lag(t.Context(), rig.TP("a", 2))
		kit.Is(t, err, stream.ErrNotAssigned)
		time.Sleep(time.Minute)
		g.WriteWithKey(rig.TP("a", 1))
		time.Sleep(90 * time.Second)
		kit.Eq(t, "later", lag(1), stream.Lag{Records: 1, Time: 90 * time.Second})
		kit.Check(t, m.Close(t.Context()))
		_, err = m.Lag(t.Context())
		kit.Is(t, err, stream.ErrClosed)
	})
}

func TestPauseKeepsRecordsBackAndResumeGivesThem(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 3)
	for n := range int32(3) {
		rig.Fill(t, eng, rig.TP("a", n), int(n), int(n)+1)
	}
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
	kit.Eq(t, "paused", c.Paused(), []stream.TopicPartition(nil))
	c.Pause(rig.TP("a", 2), rig.TP("a", 0), rig.TP("a", 2), rig.TP("b", 0))
	kit.Eq(t, "paused", c.Paused(), []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 2)})
	kit.Eq(t, "polled", rig.Poll(t, c, 10), []string{"1"})
	kit.Eq(t, "position of a paused one", kit.Must(c.Position(rig.TP("a", 0)))(t), 0)
	kit.Check(t, c.Seek(rig.TP("a", 2), 0)) // Seek does not resume what the caller paused
	kit.Eq(t, "polled", rig.Poll(t, c, 10), []string{})
	c.Resume(rig.TP("a", 2))
	kit.Eq(t, "paused", c.Paused(), []stream.TopicPartition{rig.TP("a", 0)})
	kit.Eq(t, "polled", rig.Poll(t, c, 10), []string{"2"})

	// A waiting poll is woken by Resume.
	blocked := rig.NewConsumer(t, eng, stream.ConsumerConfig{
		Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever,
	})
	blocked.Pause(blocked.Assignment()...)
	got := make(chan []stream.Record)
	go func() { rs, err := blocked.Poll(t.Context(), 1); rig.Report(t, err); got <- rs }()
	blocked.Resume(rig.TP("a", 1))
	kit.Eq(t, "resumed", rig.Values(<-got), []string{"1"})
}

// One partition that cannot be read does not stop the others; it is skipped until Seek or Resume.
func TestPartitionErrorStopsOnePartition(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		rig.Fill(t, eng, rig.TP("a", 1), 1, 2)
		for _, way := range []string{"Seek", "Resume"} {
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone})
			kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
			kit.Check(t, c.Seek(rig.TP("a", 0), 9))
			kit.Check(t, c.Seek(rig.TP("a", 1), 0))
			var got []string
			var part *stream.PartitionError
			for range 2 {
				rs, err := c.Poll(t.Context(), 10)
				if err == nil {
					got = append(got, rig.Values(rs)...)
					continue
				}
				if !errors.As(err, &part) || !errors.Is(err, stream.ErrOffsetOutOfRange) || len(rs) != 0 {
					t.Fatalf("%v, %v", rs, err)
				}
			}
			kit.Eq(t, "the good partition", got, []string{"1"})
			kit.Eq(t, "facts", []any{part.TopicPartition, part.Offset}, []any{rig.TP("a", 0), 9})
			kit.Eq(t, "paused", c.Paused(), []stream.TopicPartition{rig.TP("a", 0)})
			kit.Eq(t, "passed over", rig.Poll(t, c, 10), []string{})
			if way == "Seek" {
				kit.Check(t, c.Seek(rig.TP("a", 0), 0))
				kit.Eq(t, "after Seek", rig.Poll(t, c, 10), []string{"0"})
			} else {
				c.Resume(rig.TP("a", 0))
				_, err := c.Poll(t.Context(), 10)
				kit.Is(t, err, stream.ErrOffsetOutOfRange)
			}
		}
	})
}
