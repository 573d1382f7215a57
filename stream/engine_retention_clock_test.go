package stream_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// segmentsOf counts a partition's segments.
func (g *timedDir) segmentsOf(p stream.TopicPartition) int {
	g.t.Helper()
	_, n := logBytes(g.t, g.fs, "/data", p)
	return n
}

// hundred creates a topic with a hundred segments. None has expired, however long the writes took.
func (g *timedDir) hundred(retention time.Duration) stream.TopicPartition {
	g.t.Helper()
	g.topic("a", stream.TopicConfig{Retention: retention})
	for g.segmentsOrNone() < 100 {
		g.write(tp("a", 0), 5, time.Second)
	}
	return tp("a", 0)
}

func (g *timedDir) segmentsOrNone() int {
	if _, err := g.fs.Stat("/data/topics/a-0"); err != nil {
		return 0
	}
	return g.segmentsOf(tp("a", 0))
}

// A forward jump of the wall clock wipes no topic. For a day, segments that expire only because of the jump are removed
// slowly, a tenth every five minutes. Then the clock is trusted. One event reports the jump (F8).
func TestClockJumpsForward(t *testing.T) {
	for _, by := range []time.Duration{2 * time.Hour, 24 * time.Hour, 365 * 24 * time.Hour} {
		t.Run(by.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				// Without the jump, all records would expire after 36 hours.
				a := g.hundred(by / 2)
				if by > 3*24*time.Hour {
					g.alter("a", map[string]string{"retention.ms": fmt.Sprint((36 * time.Hour).Milliseconds())})
				}
				kit.Advance(time.Minute)
				before := g.segmentsOf(a)
				kit.Eq(t, "log start", startOf(t, g.eng, a), 0)
				g.off.Add(int64(by))
				from := time.Now()
				for range 4 {
					kit.Advance(4*time.Minute + 50*time.Second)
					n := g.segmentsOf(a)
					if gone := before - n; gone > before/10+1 {
						t.Fatalf("%d of %d segments have gone within %v", gone, before, time.Since(from))
					}
					before = n
					kit.Advance(10 * time.Second)
				}
				if before == 101 || before < 60 {
					t.Fatalf("%d segments are left after %v", before, time.Since(from))
				}
				kit.Eq(t, "events", len(g.seen.jumps), 1)
				if d := g.seen.jumps[0] - by; d < -time.Minute || d > time.Minute {
					t.Fatalf("the clock has jumped by %v, the event says %v", by, g.seen.jumps[0])
				}
				// Records written after the jump stay. The rest are removed within a day, regardless of the clock.
				g.write(a, 1, 0)
				kit.Advance(time.Hour)
				g.write(a, 1, 0)
				kit.Advance(24 * time.Hour)
				kit.Eq(t, "events", len(g.seen.jumps), 1)
				if n := g.segmentsOf(a); n > 8 {
					t.Errorf("%d segments are left after a day", n)
				}
			})
		})
	}
}

// A suspect clock is trusted after a day and no sooner. Another jump restarts that day (F8).
func TestClockIsTrustedAfterADay(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := g.hundred(20 * 24 * time.Hour)
		g.off.Add(int64(2 * time.Hour)) // nothing is too old for it
		kit.Advance(23 * time.Hour)
		kit.Eq(t, "log start", startOf(t, g.eng, a), 0)
		kit.Eq(t, "events", len(g.seen.jumps), 1)
		g.off.Add(int64(365 * 24 * time.Hour))
		kit.Advance(70 * time.Minute)
		if n := g.segmentsOf(a); n < 15 {
			t.Fatalf("an hour after a jump of a year %d segments are left", n)
		}
		kit.Advance(24 * time.Hour)
		if n := g.segmentsOf(a); n > 2 {
			t.Errorf("%d segments are left after a day", n)
		}
	})
}

// Records that expire only because of a jump are removed slowly during the first day, and immediately afterwards (F8).
func TestClockIsTrustedForWhatComesLater(t *testing.T) {
	for _, after := range []time.Duration{22 * time.Hour, 26 * time.Hour} {
		t.Run(after.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				a := g.hundred(1000 * time.Hour)
				kit.Advance(time.Minute)
				g.off.Add(int64(2 * time.Hour))
				kit.Advance(after)
				// By the clock they are two hours older than they are.
				g.alter("a", map[string]string{"retention.ms": fmt.Sprint((after + time.Hour).Milliseconds())})
				kit.Advance(time.Second)
				n := g.segmentsOf(a)
				if after < 24*time.Hour && n < 85 || after > 24*time.Hour && n > 2 {
					t.Errorf("%d segments are left, %v after the jump", n, after)
				}
			})
		})
	}
}

// Once a jump is reverted, it removes nothing more. A later jump is reported again (F8).
func TestClockJumpsForthAndBack(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := g.hundred(48 * time.Hour)
		for i := range 3 {
			before := startOf(t, g.eng, a)
			g.off.Add(int64(30 * 24 * time.Hour))
			kit.Advance(6 * time.Minute)
			kit.Eq(t, "events", len(g.seen.jumps), i+1)
			start := startOf(t, g.eng, a)
			if start == before && i == 0 {
				t.Error("nothing has gone")
			}
			g.off.Store(0)
			kit.Advance(time.Hour)
			kit.Eq(t, "log start", startOf(t, g.eng, a), start)
			kit.Eq(t, "events", len(g.seen.jumps), i+1)
		}
		if n := g.segmentsOf(a); n < 45 {
			t.Errorf("%d segments are left", n)
		}
	})
}

// A backward jump is harmless. Records get the new time, nothing expires early by the new clock, and new records still
// expire (F8).
func TestClockJumpsBack(t *testing.T) {
	for _, by := range []time.Duration{time.Hour, 24 * time.Hour, 365 * 24 * time.Hour} {
		t.Run(by.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				a := tp("a", 0)
				g.topic("a", stream.TopicConfig{Retention: 3 * time.Hour})
				g.write(a, 30, time.Minute)
				g.off.Add(-int64(by))
				g.write(a, 30, time.Minute)
				rs := readAll(t, g.eng, a)
				kit.Eq(t, "records", len(rs), 60)
				if d := rs[29].Timestamp.Sub(rs[30].Timestamp) - by + time.Minute; d < -time.Second || d > time.Second {
					t.Errorf("the clock went back by %v, times are %v and %v", by, rs[29].Timestamp, rs[30].Timestamp)
				}
				kit.Eq(t, "events", len(g.seen.jumps), 0)
				at := kit.Must(g.eng.Admin().OffsetsForTime(t.Context(), rs[30].Timestamp, a))(t)[a].Offset
				if rs[at].Timestamp.Before(rs[30].Timestamp) || at > 30 {
					t.Errorf("the time of offset 30 is found at %d", at)
				}
				// Old records and their files now have future times, so they expire later.
				kit.Advance(4 * time.Hour)
				g.write(a, 3, time.Minute)
				kit.Advance(4 * time.Hour)
				if start := startOf(t, g.eng, a); by > 8*time.Hour && start != 0 || by < 8*time.Hour && start < 60 {
					t.Errorf("the log starts at %d", start)
				}
				if by > 8*time.Hour {
					g.off.Store(0)
					kit.Advance(26 * time.Hour)
					if start := startOf(t, g.eng, a); start < 60 {
						t.Errorf("the clock is right again, and the log starts at %d", start)
					}
				}
				g.crash(true, 3)
				g.write(a, 3, time.Minute)
				kit.Advance(4 * time.Hour)
				kit.Eq(t, "bounds", g.bounds(a)[1], 66)
			})
		})
	}
}

// Downtime counts as a jump, so a clock that jumps while the engine is closed wipes nothing either (F8).
func TestClockJumpsWhileClosed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := g.hundred(48 * time.Hour)
		kit.Advance(time.Minute)
		g.close()
		g.off.Add(int64(365 * 24 * time.Hour))
		g.open()
		kit.Advance(4 * time.Minute)
		if n := g.segmentsOf(a); n < 85 {
			t.Fatalf("%d segments are left", n)
		}
		kit.Eq(t, "events", len(g.seen.jumps), 1)
		// The clock is still suspect after a reopen.
		for range 20 {
			g.reopen()
			kit.Advance(10 * time.Second)
		}
		if n := g.segmentsOf(a); n < 70 {
			t.Errorf("%d segments are left, some minutes later and opened again and again", n)
		}
	})
}

// Retention works in an engine that is open, and closed, for only minutes at a time. It does not distrust the clock
// (F8, A11).
func TestRetentionInShortRuns(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := g.hundred(48 * time.Hour)
		kit.Advance(time.Minute)
		for range 12 * 5 { // days
			g.close()
			time.Sleep(2 * time.Hour)
			g.open()
			kit.Advance(4 * time.Minute)
		}
		if n := g.segmentsOf(a); n > 10 {
			t.Errorf("after five days %d segments are left, retention is two", n)
		}
		kit.Eq(t, "events", len(g.seen.jumps), 0)
	})
}

// In an engine that runs eight hours a day, a few records expire as if it ran all day (F8, A11).
func TestRetentionInOfficeHours(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, g *timedDir) {
		a := tp("a", 0)
		g.topic("a", stream.TopicConfig{Retention: 48 * time.Hour})
		g.write(a, 3, 0)
		day := func() {
			g.close()
			time.Sleep(16 * time.Hour)
			g.open()
			kit.Advance(8 * time.Hour)
		}
		day()
		kit.Eq(t, "bounds after a day", g.bounds(a), [2]int64{0, 3})
		for range 4 {
			day()
		}
		kit.Eq(t, "bounds after five days", g.bounds(a), [2]int64{3, 3})
		kit.Eq(t, "events", len(g.seen.jumps), 0)
	})
}

// A clock that was a year ahead for a few minutes is trusted once corrected, in the same run or the next. New records
// then expire on time and no sooner (F8, A11).
func TestRetentionAfterTheClockIsRightAgain(t *testing.T) {
	for name, right := range map[string]func(g *timedDir){
		"while open": func(g *timedDir) { g.off.Store(0) },
		"while closed": func(g *timedDir) {
			g.close()
			g.off.Store(0)
			g.open()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, g *timedDir) {
				a := tp("a", 0)
				g.topic("a", stream.TopicConfig{Retention: 2 * time.Hour})
				kit.Advance(time.Minute)
				g.off.Store(int64(365 * 24 * time.Hour))
				kit.Advance(10 * time.Minute)
				right(g)
				g.write(a, 3, 0)
				kit.Advance(110 * time.Minute)
				kit.Eq(t, "bounds before two hours are over", g.bounds(a), [2]int64{0, 3})
				kit.Advance(30 * time.Minute)
				kit.Eq(t, "bounds behind two hours", g.bounds(a), [2]int64{3, 3})
			})
		})
	}
}

// holes reads a partition from its start and returns the reported damage and the number of records.
func (g *timedDir) holes(p stream.TopicPartition) (n int, damage []*stream.CorruptError) {
	g.t.Helper()
	c := newConsumer(g.t, g.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	kit.Check(g.t, c.Assign(p))
	for range 100 {
		rs, err := c.Poll(g.t.Context(), 0)
		n += len(rs)
		if err == nil && len(rs) == 0 {
			kit.Check(g.t, c.Close(g.t.Context()))
			return n, damage
		}
		var d *stream.CorruptError
		if errors.As(err, &d) {
			damage = append(damage, d)
			err = c.Seek(p, d.To)
		}
		kit.Check(g.t, err)
	}
	g.t.Fatal("a hundred polls did not come to the end")
	return
}
