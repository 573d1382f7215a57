package engine_test

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A forward jump of the wall clock wipes no topic. For a day, segments of earlier runs that expire only because of the jump stay. Then the
// clock is trusted. One event reports the jump (F8).
func TestClockJumpsForward(t *testing.T) {
	kit.Slow(t)
	for _, by := range []time.Duration{2 * time.Hour, 24 * time.Hour, 365 * 24 * time.Hour} {
		t.Run(by.String(), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				// Without the jump, all records would expire after 36 hours.
				a := g.WriteHundredSegments(by / 2)
				if by > 3*24*time.Hour {
					g.Alter("a", map[string]string{"retention.ms": fmt.Sprint((36 * time.Hour).Milliseconds())})
				}
				g.Reopen()
				kit.Advance(time.Minute)
				before := g.SegmentsOf(a)
				kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
				g.Off.Add(int64(by))
				kit.Advance(20 * time.Minute)
				kit.Eq(t, "segments", g.SegmentsOf(a), before)
				kit.Eq(t, "events", len(g.Seen.Jumps), 1)
				if d := g.Seen.Jumps[0] - by; d < -time.Minute || d > time.Minute {
					t.Fatalf("the clock has jumped by %v, the event says %v", by, g.Seen.Jumps[0])
				}
				// Records written after the jump stay. The rest are removed within a day, regardless of the clock.
				g.Write(a, 1, 0)
				kit.Advance(time.Hour)
				g.Write(a, 1, 0)
				kit.Advance(24 * time.Hour)
				kit.Eq(t, "events", len(g.Seen.Jumps), 1)
				if n := g.SegmentsOf(a); n > 8 {
					t.Errorf("%d segments are left after a day", n)
				}
			})
		})
	}
}

// A suspect clock is trusted after a day and no sooner. Another jump restarts that day (F8).
func TestClockIsTrustedAfterADay(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := g.WriteHundredSegments(20 * 24 * time.Hour)
		g.Reopen()
		kit.Advance(time.Minute)
		g.Off.Add(int64(2 * time.Hour)) // nothing is too old for it
		kit.Advance(23 * time.Hour)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
		kit.Eq(t, "events", len(g.Seen.Jumps), 1)
		g.Off.Add(int64(365 * 24 * time.Hour))
		kit.Advance(70 * time.Minute)
		if n := g.SegmentsOf(a); n < 15 {
			t.Fatalf("an hour after a jump of a year %d segments are left", n)
		}
		kit.Advance(24 * time.Hour)
		if n := g.SegmentsOf(a); n > 2 {
			t.Errorf("%d segments are left after a day", n)
		}
	})
}

// Records of an earlier run that expire only because of a jump stay during the first day, and are removed immediately afterwards (F8).
func TestClockIsTrustedForWhatComesLater(t *testing.T) {
	for _, after := range []time.Duration{22 * time.Hour, 26 * time.Hour} {
		t.Run(after.String(), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := g.WriteHundredSegments(1000 * time.Hour)
				g.Reopen()
				kit.Advance(time.Minute)
				g.Off.Add(int64(2 * time.Hour))
				kit.Advance(after)
				// By the clock they are two hours older than they are.
				g.Alter("a", map[string]string{"retention.ms": fmt.Sprint((after + time.Hour).Milliseconds())})
				kit.Advance(time.Second)
				n := g.SegmentsOf(a)
				if after < 24*time.Hour && n < 85 || after > 24*time.Hour && n > 2 {
					t.Errorf("%d segments are left, %v after the jump", n, after)
				}
			})
		})
	}
}

// A jump that is reverted has removed nothing. A later jump is reported again (F8).
func TestClockJumpsForthAndBack(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := g.WriteHundredSegments(48 * time.Hour)
		for i := range 3 {
			g.Off.Add(int64(30 * 24 * time.Hour))
			kit.Advance(6 * time.Minute)
			kit.Eq(t, "events", len(g.Seen.Jumps), i+1)
			g.Off.Store(0)
			kit.Advance(time.Hour)
			kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
			kit.Eq(t, "events", len(g.Seen.Jumps), i+1)
		}
	})
}

// A backward jump is harmless. Records get the new time, nothing expires early by the new clock, and new records still
// expire (F8).
func TestClockJumpsBack(t *testing.T) {
	kit.Slow(t)
	for _, by := range []time.Duration{time.Hour, 24 * time.Hour, 365 * 24 * time.Hour} {
		t.Run(by.String(), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{Retention: 3 * time.Hour})
				g.Write(a, 30, time.Minute)
				g.Off.Add(-int64(by))
				g.Write(a, 30, time.Minute)
				rs := rig.ReadAll(t, g.Eng, a)
				kit.Eq(t, "records", len(rs), 60)
				if d := rs[29].Timestamp.Sub(rs[30].Timestamp) - by + time.Minute; d < -time.Second || d > time.Second {
					t.Errorf("the clock went back by %v, times are %v and %v", by, rs[29].Timestamp, rs[30].Timestamp)
				}
				kit.Eq(t, "events", len(g.Seen.Jumps), 0)
				at := kit.Must(g.Eng.Admin().OffsetsForTime(t.Context(), rs[30].Timestamp, a))(t)[a].Offset
				if rs[at].Timestamp.Before(rs[30].Timestamp) || at > 30 {
					t.Errorf("the time of offset 30 is found at %d", at)
				}
				// Old records and their files now have future times, so they expire later.
				kit.Advance(4 * time.Hour)
				g.Write(a, 3, time.Minute)
				kit.Advance(4 * time.Hour)
				if start := rig.StartOf(t, g.Eng, a); by > 8*time.Hour && start != 0 || by < 8*time.Hour && start < 60 {
					t.Errorf("the log starts at %d", start)
				}
				if by > 8*time.Hour {
					g.Off.Store(0)
					kit.Advance(26 * time.Hour)
					if start := rig.StartOf(t, g.Eng, a); start < 60 {
						t.Errorf("the clock is right again, and the log starts at %d", start)
					}
				}
				g.Crash(true, 3)
				g.Write(a, 3, time.Minute)
				kit.Advance(4 * time.Hour)
				kit.Eq(t, "bounds", g.Bounds(a)[1], 66)
			})
		})
	}
}

// Downtime counts as a jump, so a clock that jumps while the engine is closed wipes nothing either (F8).
func TestClockJumpsWhileClosed(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := g.WriteHundredSegments(48 * time.Hour)
		kit.Advance(time.Minute)
		g.Close()
		g.Off.Add(int64(365 * 24 * time.Hour))
		g.Open()
		kit.Advance(4 * time.Minute)
		if n := g.SegmentsOf(a); n < 85 {
			t.Fatalf("%d segments are left", n)
		}
		kit.Eq(t, "events", len(g.Seen.Jumps), 1)
		// The clock is still suspect after a reopen.
		for range 20 {
			g.Reopen()
			kit.Advance(10 * time.Second)
		}
		if n := g.SegmentsOf(a); n < 70 {
			t.Errorf("%d segments are left, some minutes later and opened again and again", n)
		}
		// The time may really have passed, so a tenth goes every five minutes.
		for range 4 {
			before := g.SegmentsOf(a)
			kit.Advance(5*time.Minute + 30*time.Second)
			if gone := before - g.SegmentsOf(a); gone == 0 || gone > before/10+1 {
				t.Fatalf("%d of %d segments have gone", gone, before)
			}
		}
	})
}

// Retention works in an engine that is open, and closed, for only minutes at a time. It does not distrust the clock
// (F8, A11).
func TestRetentionInShortRuns(t *testing.T) {
	kit.Slow(t)
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := g.WriteHundredSegments(48 * time.Hour)
		kit.Advance(time.Minute)
		for range 12 * 5 { // days
			g.Close()
			time.Sleep(2 * time.Hour)
			g.Open()
			kit.Advance(4 * time.Minute)
		}
		if n := g.SegmentsOf(a); n > 10 {
			t.Errorf("after five days %d segments are left, retention is two", n)
		}
		kit.Eq(t, "events", len(g.Seen.Jumps), 0)
	})
}

// In an engine that runs eight hours a day, a few records expire as if it ran all day (F8, A11).
func TestRetentionInOfficeHours(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: 48 * time.Hour})
		g.Write(a, 3, 0)
		day := func() {
			g.Close()
			time.Sleep(16 * time.Hour)
			g.Open()
			kit.Advance(8 * time.Hour)
		}
		day()
		kit.Eq(t, "bounds after a day", g.Bounds(a), [2]int64{0, 3})
		for range 4 {
			day()
		}
		kit.Eq(t, "bounds after five days", g.Bounds(a), [2]int64{3, 3})
		kit.Eq(t, "events", len(g.Seen.Jumps), 0)
	})
}

// A clock that was a year ahead for a few minutes is trusted once corrected, in the same run or the next. New records
// then expire on time and no sooner (F8, A11).
func TestRetentionAfterTheClockIsRightAgain(t *testing.T) {
	for name, right := range map[string]func(g *rig.TimedDir){
		"while open": func(g *rig.TimedDir) { g.Off.Store(0) },
		"while closed": func(g *rig.TimedDir) {
			g.Close()
			g.Off.Store(0)
			g.Open()
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{Retention: 2 * time.Hour})
				kit.Advance(time.Minute)
				g.Off.Store(int64(365 * 24 * time.Hour))
				kit.Advance(10 * time.Minute)
				right(g)
				g.Write(a, 3, 0)
				kit.Advance(110 * time.Minute)
				kit.Eq(t, "bounds before two hours are over", g.Bounds(a), [2]int64{0, 3})
				kit.Advance(30 * time.Minute)
				kit.Eq(t, "bounds behind two hours", g.Bounds(a), [2]int64{3, 3})
			})
		})
	}
}

// bootIn1970 restarts the engine with a clock that has not been set. Setting g.Off to 0 then acts as NTP.
func bootIn1970(g *rig.TimedDir, change ...func(*stream.Options)) {
	g.Close()
	g.Off.Store(int64(time.Until(time.Unix(10, 0))))
	g.Open(change...)
}

// Records that the running engine has appended before a jump keep their age, however the run ends (F8).
func TestRecordsKeepTheirAgeAcrossAJump(t *testing.T) {
	const day = 24 * time.Hour
	for name, next := range map[string]func(*rig.TimedDir){
		"it goes on": func(*rig.TimedDir) {},
		"a close":    func(g *rig.TimedDir) { g.Reopen(slowCleaner) },
		"a power cut": func(g *rig.TimedDir) {
			kit.Advance(11 * time.Minute)
			g.Crash(true, 1, slowCleaner)
		},
		"a wrong jump that is taken back while closed": func(g *rig.TimedDir) {
			kit.Advance(11 * time.Minute)
			g.Off.Store(int64(365 * day))
			g.Close()
			g.Off.Store(0)
			g.Open(slowCleaner)
		},
		"a clock that flaps": func(g *rig.TimedDir) {
			for range 5 {
				g.Off.Store(int64(2 * time.Hour))
				kit.Advance(11 * time.Minute)
				g.Off.Store(0)
				kit.Advance(11 * time.Minute)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				bootIn1970(g, slowCleaner)
				g.Topic("a", stream.TopicConfig{Retention: 5 * day})
				began := time.Now()
				startAt := func(age time.Duration) int64 {
					kit.Advance(age - time.Since(began))
					return g.Bounds(a)[0]
				}
				g.Write(a, 30, 0)
				kit.Advance(day)
				g.Write(a, 30, 0)
				g.Off.Store(0)
				next(g)
				kit.Eq(t, "log start before the first are due", startAt(5*day-time.Hour), 0)
				if start := startAt(5*day + 3*time.Hour); start < 20 || start > 30 {
					t.Errorf("the log starts at %d when the first 30 records are due", start)
				}
				kit.Eq(t, "log start when all are due", startAt(6*day+3*time.Hour), 60)
			})
		})
	}
}

// slowCleaner saves rounds in a test that lasts for days.
func slowCleaner(o *stream.Options) { o.CleanInterval = 10 * time.Minute }

// They keep it also in a segment that an earlier run has begun, and in one that compaction has rewritten before the jump (F8).
func TestAgeIsKeptInSharedAndRewrittenSegments(t *testing.T) {
	const day = 24 * time.Hour
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		shared, rewritten := rig.TP("shared", 0), rig.TP("rewritten", 0)
		g.Topic("shared", stream.TopicConfig{Retention: 5 * day})
		g.Write(shared, 1, 0)
		g.Close()
		time.Sleep(4 * day)
		bootIn1970(g, slowCleaner)
		g.Write(shared, 1, 0)
		g.Topic("rewritten", stream.TopicConfig{Retention: 5 * day, Cleanup: stream.CleanupCompactDelete})
		g.WriteWith(stream.ProducerConfig{}, rewritten, 40, 0, func(i int, r *stream.Record) { r.Key = fmt.Append(nil, i/2) })
		kit.Must(g.Eng.Compact(t.Context(), "rewritten"))(t)
		g.Off.Store(0)
		kit.Advance(4 * day)
		kit.Eq(t, "records in the shared segment", len(rig.ReadAll(t, g.Eng, shared)), 2)
		kit.Eq(t, "rewritten records", len(rig.ReadAll(t, g.Eng, rewritten)), 20)
	})
}

// They keep it also if their partition has failed and been reopened before the jump (F8).
func TestAgeIsKeptInAReopenedLog(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		bootIn1970(g, slowCleaner)
		g.Topic("a", stream.TopicConfig{Retention: 5 * 24 * time.Hour})
		g.Write(a, 30, 0)
		lift := kit.Must(kit.Must(internals.Broker(g.Eng).Catalog.Partition(a))(t).TakeOffline(syscall.EIO))(t)
		lift()
		g.Seen.Failed = nil
		g.Off.Store(0)
		kit.Advance(3 * 24 * time.Hour)
		kit.Eq(t, "bounds", g.Bounds(a), [2]int64{0, 30})
	})
}

// Records of an earlier run stay for a day after a jump that the running engine has seen, also across restarts and power cuts (F8).
func TestClockIsSetAfterTheBoot(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		var log kit.Log
		bootIn1970(g)
		a := g.WriteHundredSegments(7 * 24 * time.Hour)
		early := g.Bounds(a)[1]
		g.Reopen(func(o *stream.Options) { o.Logger = log.Logger() })
		kit.Advance(time.Minute)
		g.Off.Store(0)
		g.Write(a, 60, time.Minute)
		kit.Eq(t, "log start after an hour", g.Bounds(a)[0], 0)
		kit.Eq(t, "warnings", log.Count("keeping segments"), 1)
		g.Crash(true, 1)
		kit.Advance(time.Hour)
		g.Reopen()
		kit.Advance(21 * time.Hour)
		kit.Eq(t, "log start after 23 hours", g.Bounds(a)[0], 0)
		kit.Advance(3 * time.Hour)
		kit.Eq(t, "log start after a day", g.Bounds(a)[0], early)
	})
}

// During that day, such records still make room (F8).
func TestClockJumpKeepsNothingWithoutSpace(t *testing.T) {
	for name, limit := range map[string]func(*rig.TimedDir){
		"retention.bytes": func(g *rig.TimedDir) { g.Alter("a", map[string]string{"retention.bytes": "20000"}) },
		"the disk":        func(g *rig.TimedDir) { g.Sim().ReportFree(1 << 20) },
	} {
		t.Run(name, func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				bootIn1970(g)
				a := g.WriteHundredSegments(7 * 24 * time.Hour)
				g.Reopen(func(o *stream.Options) { o.MinFree = 1 << 20 })
				kit.Advance(time.Minute)
				g.Off.Store(0)
				kit.Advance(time.Hour)
				kit.Eq(t, "log start", g.Bounds(a)[0], 0)
				limit(g)
				kit.Advance(time.Hour)
				if n := g.SegmentsOf(a); n < 10 || n > 40 {
					t.Errorf("%d segments are left", n)
				}
			})
		})
	}
}

// Retention works on a device whose clock jumps after each boot, and that never runs for a day (F8, A11).
func TestClockIsSetAfterEachBoot(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{Retention: 36 * time.Hour})
		for range 4 {
			g.Close()
			time.Sleep(22 * time.Hour)
			bootIn1970(g)
			g.Write(a, 25, 5*time.Second)
			g.Off.Store(0)
			g.Write(a, 25, 5*time.Minute)
		}
		if start := g.Bounds(a)[0]; start < 90 || start > 125 {
			t.Errorf("the log starts at %d, and the last two days begin at 100", start)
		}
	})
}

// A jump in the middle of the cleaner's round does not wipe the partitions that come later in it (F8).
func TestClockJumpsDuringARound(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		bootIn1970(g, func(o *stream.Options) {
			o.Events.Expired = func(stream.TopicPartition, int, int64, int64) { g.Off.Store(0) }
		})
		g.Topic("a", stream.TopicConfig{Retention: time.Hour})
		g.Topic("b", stream.TopicConfig{Retention: 48 * time.Hour})
		g.Write(rig.TP("a", 0), 3, 0)
		g.Write(rig.TP("b", 0), 3, 0)
		kit.Advance(2 * time.Hour)
		kit.Eq(t, "events", len(g.Seen.Jumps), 1)
		kit.Eq(t, "bounds", g.Bounds(rig.TP("b", 0)), [2]int64{0, 3})
	})
}
