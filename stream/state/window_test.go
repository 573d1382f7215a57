package state_test

import (
	"fmt"
	"slices"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	hourly = state.Window[int64]{Name: "hourly", Size: time.Hour, Grace: 5 * time.Minute}
	// yesterday is a midnight in the past, so that records can have any time of its day.
	yesterday = epoch.Add(-day)
)

func atMinute(minutes int) time.Time { return yesterday.Add(time.Duration(minutes) * time.Minute) }

func printWindow(_ ctxType, tx *state.Tx, w sum) error {
	out.Produce(tx, "", fmt.Sprintf("%s %s-%s %d", w.Key, clockTime(w.Start)[:5], clockTime(w.End)[:5], w.Value))
	return nil
}

// windowing sums the events in a window, and prints it when it closes.
func windowing(w state.Window[int64]) func(p *state.Processor) {
	return func(p *state.Processor) {
		events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
			w.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
			return addToSum(ctx, tx, e)
		})
		w.Handle(p, printWindow)
	}
}

// A window takes records until its end plus Grace, and closes once. A later record is copied, counted, and has its other effects.
func TestTumblingWindows(t *testing.T) {
	everywhere(t, func(r *rig) {
		p := r.start(windowing(hourly))
		r.sendAt("a", 1, atMinute(0))
		r.sendAt("a", 2, atMinute(60))
		r.sendAt("b", 4, atMinute(65).Add(-time.Millisecond))
		r.sendAt("a", 8, atMinute(59))
		r.settle()
		r.wantOut()
		p.view(func(v *state.View) {
			w, _ := hourly.Get(v, "a", atMinute(60))
			_, isOpen := hourly.Get(v, "b", atMinute(0))
			kit.Eq(r, "open", fmt.Sprint(w.Value, isOpen, len(slices.Collect(hourly.Scan(v, state.Under("a"))))), "2 false 2")
		})

		r.sendAt("b", 16, atMinute(65))
		r.sendAt("a", 32, atMinute(59))
		r.sendAt("c", 64, atMinute(1))
		r.settle()
		r.wantOut("a 00:00-01:00 9")
		p.wantSums("a:43 b:20 c:64")
		late := r.read("p.late")
		kit.Eq(r, "late", fmt.Sprint(len(late), r.metrics().Late, " ", errorHeader(late[0], "offset")), "2 2 5")
		kit.Eq(r, "reason", errorHeader(late[0], "message"),
			"it is late for window hourly: the clock is at 1999-12-31T01:05:00Z, set by events-0 offset 4")
	})
}

// A record is in each hopping window that is open, and is late once if some have closed. Add returns the oldest open one.
func TestHoppingWindows(t *testing.T) {
	onEngine(t, func(r *rig) {
		hopping := state.Window[int64]{Name: "hopping", Size: 25 * time.Minute, Step: 10 * time.Minute}
		var results []string
		r.sendAt("a", 1, atMinute(22))
		r.sendAt("a", 2, atMinute(36))
		r.sendAt("a", 4, atMinute(23))
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				results = append(results, fmt.Sprint(hopping.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })))
				return nil
			})
			hopping.Handle(p, printWindow)
		})
		time.Sleep(time.Hour)
		r.wantOut("a 00:00-00:25 1", "a 00:10-00:35 1", "a 00:20-00:45 7", "a 00:30-00:55 2")
		kit.Eq(r, "results", results, []string{"1 false", "3 false", "7 true"})
		kit.Eq(r, "late", len(r.read("p.late")), 1)
	})
}

// Sessions grow both ways, merge in the order of time, and end Gap after their last record.
func TestSessions(t *testing.T) {
	onEngine(t, func(r *rig) {
		visits := state.Window[string]{
			Name: "visits", Gap: 10 * time.Minute, Grace: 30 * time.Minute,
			Merge: func(earlier, later string) string { return earlier + "+" + later },
		}
		for _, minute := range []int{21, 5, 13, 2, 31, 80, 3, 45} {
			r.sendAt("a", int64(minute), atMinute(minute))
		}
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				visits.Add(tx, e.Key, e.Time, func(s *string) { *s += fmt.Sprintf("(%d)", e.Value.N) })
				return nil
			})
			visits.Handle(p, func(_ ctxType, tx *state.Tx, w state.Windowed[string]) error {
				out.Produce(tx, "", clockTime(w.Start)[3:5]+"-"+clockTime(w.End)[3:5]+" "+w.Value)
				return nil
			})
		})
		time.Sleep(time.Hour)
		r.wantOut("02-31 (5)+(21)(13)(2)", "31-41 (31)", "45-55 (45)", "20-30 (80)")
		streamtest.RequireValues(r, r.read("p.late"), string(eventRecord("a", 3, atMinute(3)).Value))
		kit.Eq(r, "records of the state: a position and a shape", r.metrics().Keys, 2)
	})
}

// Calendar days follow the clocks of their Location, also where those skip or repeat midnight, and weeks begin on Mondays.
func TestCalendarDays(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		for i, c := range []struct {
			zone, at string
			days     time.Duration
			want     string
		}{
			{"Europe/Berlin", "2026-03-29T21:59:59Z", 1, "2026-03-29T00:00:00+01:00 23h0m0s"},
			{"Europe/Berlin", "2026-10-24T22:00:00Z", 1, "2026-10-25T00:00:00+02:00 25h0m0s"},
			{"America/Sao_Paulo", "2017-10-15T03:00:00Z", 1, "2017-10-15T01:00:00-02:00 23h0m0s"},
			{"America/Sao_Paulo", "2017-10-15T02:59:59Z", 1, "2017-10-14T00:00:00-03:00 24h0m0s"},
			{"America/Havana", "2025-11-02T04:30:00Z", 1, "2025-11-02T00:00:00-04:00 25h0m0s"},
			{"Pacific/Apia", "2011-12-30T10:00:00Z", 1, "2011-12-31T00:00:00+14:00 24h0m0s"},
			{"Asia/Kolkata", "1969-12-31T18:29:59Z", 1, "1969-12-31T00:00:00+05:30 24h0m0s"},
			{"UTC", "2026-12-31T12:00:00Z", 7, "2026-12-28T00:00:00Z 168h0m0s"},
		} {
			w := state.Window[int64]{Name: fmt.Sprint(i), Size: c.days * day, Location: kit.Must(time.LoadLocation(c.zone))(r)}
			at := kit.Must(time.Parse(time.RFC3339, c.at))(r)
			p.mustUpdate(func(tx *state.Tx) {
				w.Add(tx, "k", at, func(*int64) {})
				got, _ := w.Get(tx, "k", at)
				kit.Eq(r, c.zone+" "+c.at, fmt.Sprint(got.Start.Format(time.RFC3339), " ", got.End.Sub(got.Start)), c.want)
			})
		}
	})
}

// Live events are a little out of order, so a window waits 5 s by default. A timer does not.
func TestZeroGraceIsFiveSeconds(t *testing.T) {
	for grace, want := range map[time.Duration][]string{
		0:  {"timer", "a 00:00-01:00 5"},
		-1: {"a 00:00-01:00 1", "timer"},
	} {
		t.Run(grace.String(), func(t *testing.T) {
			onEngine(t, func(r *rig) {
				timer := state.Timer[struct{}]{Name: "timer"}
				p := r.start(func(p *state.Processor) {
					windowing(state.Window[int64]{Name: "hours", Size: time.Hour, Grace: grace})(p)
					timer.Handle(p, func(_ ctxType, tx *state.Tx, _ state.Due[struct{}]) error {
						out.Produce(tx, "", "timer")
						return nil
					})
				})
				r.sendAt("a", 1, atMinute(59))
				r.settle()
				p.mustUpdate(func(tx *state.Tx) { timer.Set(tx, "", atMinute(60), struct{}{}) })
				r.sendAt("a", 2, atMinute(60).Add(5*time.Second-time.Millisecond))
				r.sendAt("a", 4, atMinute(59))
				r.sendAt("a", 8, atMinute(60).Add(5*time.Second))
				r.sendAt("a", 16, atMinute(59))
				r.settle()
				r.wantOut(want...)
			})
		})
	}
}

// The default Grace makes no result late, whatever Grace the window that gets it has, and whichever is handled first.
func TestZeroGraceIsInTimeForARollUp(t *testing.T) {
	for _, grace := range []time.Duration{-1, 0, time.Second, time.Minute} {
		t.Run(grace.String(), func(t *testing.T) {
			onEngine(t, func(r *rig) {
				hours := state.Window[int64]{Name: "hours", Size: time.Hour}
				shifts := state.Window[int64]{Name: "shifts", Size: 2 * time.Hour, Grace: grace}
				r.sendAt("a", 1, atMinute(10))
				r.sendAt("a", 2, atMinute(119))
				r.sendAt("a", 4, atMinute(130))
				r.start(func(p *state.Processor) {
					events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
						hours.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
						return nil
					})
					hours.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
						shifts.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
						return nil
					})
					shifts.Handle(p, printWindow)
				})
				r.settle()
				r.wantOut("a 00:00-02:00 3")
			})
		})
	}
}

// The same goes for a join without a Grace.
func TestZeroGraceIsInTimeForAJoin(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.sendAt("a", 1, atMinute(10))
		r.sendAt("a", 2, atMinute(70))
		r.start(func(p *state.Processor) {
			join := state.Join[int64, int64]{Name: "j", Within: time.Minute}
			left, right := join.Handle(p, func(_ ctxType, tx *state.Tx, j state.Joined[int64, int64]) error {
				out.Produce(tx, "", fmt.Sprint(j.Left, j.Right))
				return nil
			})
			sums, counts := state.Window[int64]{Name: "sums", Size: time.Hour}, state.Window[int64]{Name: "counts", Size: time.Hour}
			sums.Handle(p, func(ctx ctxType, tx *state.Tx, w sum) error { return left.Add(ctx, tx, w.Key, w.End, w.Value) })
			counts.Handle(p, func(ctx ctxType, tx *state.Tx, w sum) error { return right.Add(ctx, tx, w.Key, w.End, w.Value) })
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				sums.Add(tx, e.Key, e.Time, func(n *int64) { *n += 10 * e.Value.N })
				counts.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
				return nil
			})
		})
		r.settle()
		r.wantOut("10 1")
	})
}

// What is due fires in the order of time, shorter windows first and timers after them, before the record that moves the clock.
func TestOrderOfWhatIsDue(t *testing.T) {
	onEngine(t, func(r *rig) {
		hours := state.Window[int64]{Name: "hours", Size: time.Hour, Grace: -1}
		all := state.Window[int64]{Name: "all", Size: time.Hour, Grace: -1}
		shifts := state.Window[int64]{Name: "shifts", Size: 2 * time.Hour, Grace: -1}
		timer := state.Timer[struct{}]{Name: "timer"}
		r.sendAt("a", 1, atMinute(10))
		r.sendAt("b", 2, atMinute(70))
		r.sendAt("a", 4, atMinute(80))
		r.sendAt("last", 0, atMinute(200))
		r.start(func(p *state.Processor) {
			timer.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[struct{}]) error {
				out.Produce(tx, "", "timer "+clockTime(tx.Now()))
				return nil
			})
			shifts.Handle(p, printWindow)
			hours.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
				shifts.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
				all.Add(tx, "all", w.Start, func(n *int64) { *n += w.Value })
				return nil
			})
			all.Handle(p, printWindow)
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				if e.Key == "last" {
					out.Produce(tx, "", "record "+clockTime(tx.Now()))
					return nil
				}
				hours.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				timer.Set(tx, "t", atMinute(120), struct{}{})
				return nil
			})
		})
		r.settle()
		r.wantOut("all 00:00-01:00 1", "all 01:00-02:00 6", "a 00:00-02:00 5", "b 00:00-02:00 2", "timer 02:00:00", "record 03:20:00")
	})
}

// Outside an input's handler there is no record to keep, so a late Add fails the call.
func TestLateAddFailsAnUpdate(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) { hourly.Handle(p, printWindow) })
		add := func(at time.Time) error {
			return p.update(func(tx *state.Tx) { hourly.Add(tx, "a", at, func(n *int64) { *n++ }) })
		}
		kit.Is(r, add(yesterday), state.ErrLate)
		kit.Check(r, add(epoch))
		time.Sleep(time.Hour + 4*time.Minute)
		kit.Check(r, add(epoch))
		time.Sleep(time.Minute)
		kit.Is(r, add(epoch), state.ErrLate)
		r.settle()
		r.wantOut("a 00:00-01:00 2")
	})
}

// The last window closes by itself after Idle, by the wall time since the last record. A negative Idle turns that off.
func TestIdle(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}
		r.config.Idle = -1
		p := r.start(windowing(minutes))
		r.sendAt("a", 1, atMinute(0))
		time.Sleep(3 * time.Minute)
		r.wantOut()
		p.stop()

		r.config.Idle = 2 * time.Minute
		r.start(windowing(minutes))
		time.Sleep(110 * time.Second)
		r.wantOut() // the producers may have been down too
		time.Sleep(20 * time.Second)
		r.wantOut("a 00:00-00:01 1")

		r.sendAt("a", 2, atMinute(10))
		time.Sleep(110 * time.Second)
		r.sendAt("a", 4, atMinute(10)) // in time, since the clock has not gone on
		time.Sleep(110 * time.Second)
		r.wantOut("a 00:00-00:01 1")
		time.Sleep(20 * time.Second)
		r.wantOut("a 00:00-00:01 1", "a 00:10-00:11 6")

		time.Sleep(3 * time.Minute)
		r.sendAt("a", 8, atMinute(13)) // the clock has gone on to 00:15, though nothing was due
		r.settle()
		kit.Eq(r, "late", r.metrics().Late, 1)
	})
}

// Records that have waited for a processor that was down are not late, and unreadable ones do not keep a window open.
func TestDowntimeMakesNothingLate(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		streamtest.CreateTopic(r, r.eng, "events", 2)
		p := r.start(windowing(hourly))
		r.send("a", 1)
		r.settle()
		p.stop()
		for i := range int32(6) {
			time.Sleep(29 * time.Minute)
			r.sendTo(nil, i%2, eventRecord("a", 1, time.Time{}))
		}
		time.Sleep(10 * day)
		r.start(windowing(hourly))
		for range 40 {
			time.Sleep(30 * time.Second)
			streamtest.Produce(r, r.eng, "events", "junk")
		}
		r.wantOut("a 00:00-01:00 3", "a 01:00-02:00 2", "a 02:00-03:00 2")
		kit.Eq(r, "late", r.metrics().Late, 0)
	})
}

// Partitions with a backlog are merged by time, however unequal they are, so none makes another late.
func TestBacklogsAreMerged(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}
		r.fill(0, 60, 9000, 3000, 0)
		r.start(windowing(minutes))
		r.settle()
		closed := r.read("out")
		kit.Eq(r, "closed and late", fmt.Sprint(len(closed), r.metrics().Late), "59 0")
		for _, window := range closed {
			kit.Contains(r, string(window.Value), " 201")
		}
	})
}

// A partition behind an open transaction holds the clock and is named. Other records go on until something is due before them.
func TestOpenTransactionHoldsTheClock(t *testing.T) {
	everywhere(t, func(r *rig) {
		streamtest.CreateTopic(r, r.eng, "events", 2)
		p := r.start(windowing(hourly))
		open := r.begin()
		r.sendTo(open, 0, eventRecord("a", 1, atMinute(10)))
		r.sendTo(nil, 1, eventRecord("a", 2, atMinute(20)))
		r.sendTo(nil, 1, eventRecord("b", 4, atMinute(200)))
		time.Sleep(2 * time.Minute)
		p.wantSums("a:2")
		r.wantOut()
		kit.Eq(r, "holding", fmt.Sprint(r.metrics().Holding), "[events-0]")
		kit.Contains(r, r.log.String(), "holds the processor's clock", "partition=events-0")

		kit.Check(r, open.Commit(r.Context()))
		r.settle()
		r.wantOut("a 00:00-01:00 3")
		kit.Eq(r, "holding", len(r.metrics().Holding), 0)
	})
}

// An offline partition holds the clock, so that its producers can deliver what they have kept.
func TestOfflinePartitionHoldsTheClock(t *testing.T) {
	onEngine(t, func(r *rig) {
		streamtest.CreateTopic(r, r.eng, "events", 2)
		r.start(windowing(hourly))
		r.sendTo(nil, 0, eventRecord("a", 1, epoch))
		r.settle()
		lift := streamtest.TakeOffline(r, r.eng, "events", 1)
		time.Sleep(70 * time.Minute)
		r.wantOut()
		kit.Eq(r, "holding", fmt.Sprint(r.metrics().Holding), "[events-1]")

		lift()
		time.Sleep(10 * time.Second)
		r.sendTo(nil, 1, eventRecord("a", 2, epoch))
		time.Sleep(2 * time.Hour)
		r.wantOut("a 00:00-01:00 3")
	})
}

// A processor that feeds its own input commits and reads that before a window closes, also in a replay.
func TestOwnOutputIsNotLate(t *testing.T) {
	everywhere(t, func(r *rig) {
		minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}
		doubled := state.Input[event]{Topic: "doubled", Time: events.Time}
		for i := range 30 {
			r.sendAt("a", 1, yesterday.Add(time.Duration(i)*7*time.Second))
		}
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				state.Output[event]{Topic: "doubled"}.Produce(tx, e.Key, event{2, e.Time})
				return nil
			})
			doubled.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				minutes.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				return nil
			})
			minutes.Handle(p, printWindow)
		})
		r.settle()
		r.wantOut("a 00:00-00:01 18", "a 00:01-00:02 18", "a 00:02-00:03 16")
	})
}

// A window keeps its shape while one is open. Its Grace may change, and no window closes twice for that.
func TestDeployChangesAWindow(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Idle = -1
		p := r.start(windowing(hourly))
		r.sendAt("a", 1, atMinute(0))
		r.sendAt("a", 2, atMinute(70))
		r.settle()
		p.stop()

		changed := hourly
		changed.Size = 30 * time.Minute
		kit.Says(r, r.start(windowing(changed)).wait(), stream.ErrInvalidConfig, "windows with Size 3600000 ms, Step 3600000 ms are open")

		changed = hourly
		changed.Grace = 2 * time.Hour
		r.start(windowing(changed))
		r.sendAt("a", 4, atMinute(1))
		r.sendAt("b", 0, atMinute(130))
		r.sendAt("a", 8, atMinute(71))
		r.sendAt("b", 0, atMinute(240))
		r.settle()
		r.wantOut("a 00:00-01:00 1", "a 01:00-02:00 10")
		kit.Eq(r, "late", r.metrics().Late, 1)
	})
}

// Each mistake in a window's settings is named.
func TestInvalidWindows(t *testing.T) {
	onEngine(t, func(r *rig) {
		type window = state.Window[int64]
		p := r.start(func(*state.Processor) {})
		for mistake, w := range map[string]window{
			"neither a Size nor a Gap": {},
			"negative":                 {Size: -time.Hour},
			"whole milliseconds":       {Size: 60},
			"a Gap together":           {Size: time.Hour, Gap: time.Hour},
			"no Merge":                 {Gap: time.Hour},
			"a Step above":             {Size: time.Minute, Step: time.Hour},
			"10000 times":              {Size: day, Step: time.Second},
			"whole days":               {Size: 7 * time.Hour, Location: time.UTC},
			"Months together":          {Size: time.Hour, Months: 1},
			"Months below 0":           {Months: -1},
		} {
			w.Name = "w"
			kit.Says(r, p.update(func(tx *state.Tx) { w.Add(tx, "k", epoch, func(*int64) {}) }), stream.ErrInvalidConfig, mistake)
			kit.Says(r, r.start(func(p *state.Processor) { w.Handle(p, nil) }).wait(), stream.ErrInvalidConfig, mistake)
		}
	})
}

// After a deploy that lowers Grace, the windows that are overdue close in their order, so an hour can still add to its day.
func TestDeployLowersGrace(t *testing.T) {
	onEngine(t, func(r *rig) {
		program := func(grace time.Duration) func(p *state.Processor) {
			hours := state.Window[int64]{Name: "hours", Size: time.Hour, Grace: grace}
			shifts := state.Window[int64]{Name: "shifts", Size: 2 * time.Hour, Grace: grace}
			return func(p *state.Processor) {
				events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
					hours.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
					return nil
				})
				hours.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
					shifts.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
					return nil
				})
				shifts.Handle(p, printWindow)
			}
		}
		p := r.start(program(2 * time.Hour))
		r.sendAt("a", 1, atMinute(10))
		r.sendAt("a", 2, atMinute(70))
		r.sendAt("a", 4, atMinute(150))
		r.settle()
		p.stop()
		r.start(program(5 * time.Minute))
		r.settle()
		r.wantOut("a 00:00-02:00 3")
	})
}

// Delete removes the windows of one key, so it is the way past one whose handler cannot succeed.
func TestDeleteWindows(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) { hourly.Handle(p, printWindow) })
		p.mustUpdate(func(tx *state.Tx) {
			state.Window[string]{Name: "hourly", Size: time.Hour}.Add(tx, "a", epoch, func(s *string) { *s = "text" })
			hourly.Add(tx, state.Key("a", "b"), epoch, func(n *int64) { *n++ })
		})
		time.Sleep(2 * time.Hour)
		kit.Is(r, r.metrics().StuckErr, state.ErrUndecodable)
		p.mustUpdate(func(tx *state.Tx) { hourly.Delete(tx, "a") })
		r.settle()
		r.wantOut("a\x00b 00:00-01:00 1")
	})
}

// A producer whose clock is fast makes no other record late, and records that are rejected keep no window open.
func TestWrongProducers(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				if e.Key == "bad" {
					return stream.Reject(nil)
				}
				hourly.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				return nil
			})
			hourly.Handle(p, printWindow)
		})
		time.Sleep(30 * time.Minute)
		fast := eventRecord("fast", 1, time.Time{})
		fast.Timestamp = time.Now().Add(59 * time.Minute)
		streamtest.ProduceRecords(r, r.eng, "events", fast)
		r.send("a", 2)
		for range 80 {
			time.Sleep(30 * time.Second)
			r.sendAt("bad", 0, epoch)
		}
		r.wantOut("a 00:00-01:00 2")
	})
}

// A full disk is no idle time: producers get Idle to send what they have kept.
func TestFullDiskClosesNoWindow(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(windowing(hourly))
		r.sendAt("a", 1, epoch)
		time.Sleep(55 * time.Minute)
		lift := streamtest.FillDisk(r, r.eng)
		time.Sleep(15 * time.Minute)
		lift()
		time.Sleep(30 * time.Second)
		r.sendAt("a", 2, epoch.Add(56*time.Minute))
		time.Sleep(time.Hour)
		r.wantOut("a 00:00-01:00 3")
	})
}

// A window that would close before those that add to it is refused at their first result, when a deploy can still mend that.
func TestLongerWindowNeedsTheGrace(t *testing.T) {
	onEngine(t, func(r *rig) {
		program := func(grace time.Duration) func(p *state.Processor) {
			shifts := state.Window[int64]{Name: "shifts", Size: 2 * time.Hour, Grace: grace}
			return func(p *state.Processor) {
				hourly.Handle(p, func(_ ctxType, tx *state.Tx, w sum) error {
					shifts.Add(tx, w.Key, w.Start, func(n *int64) { *n += w.Value })
					return nil
				})
				shifts.Handle(p, printWindow)
			}
		}
		p := r.start(program(0))
		p.mustUpdate(func(tx *state.Tx) {
			hourly.Add(tx, "a", epoch, func(n *int64) { *n = 1 })
			hourly.Add(tx, "a", epoch.Add(time.Hour), func(n *int64) { *n = 2 })
		})
		time.Sleep(3 * time.Hour)
		kit.Says(r, r.metrics().StuckErr, stream.ErrInvalidConfig, "window shifts gets the results of window hourly")
		p.stop()
		r.start(program(hourly.Grace))
		r.settle()
		r.wantOut("a 00:00-02:00 3")
	})
}

// A feed that has paused and goes on in order is late only until it has reached the clock, and a timer that is gone does not hurry that.
func TestFeedResumesAfterAPause(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			ringing(p)
			windowing(state.Window[int64]{Name: "minutes", Size: time.Minute})(p)
		})
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", tx.Now().Add(time.Second), "rings") })
		time.Sleep(time.Minute)
		for i := range 60 {
			r.sendAt("a", 1, yesterday.Add(time.Duration(i)*30*time.Second))
			time.Sleep(30 * time.Second)
			if i == 0 {
				time.Sleep(10 * time.Minute)
			}
		}
		kit.Eq(r, "late records", r.metrics().Late, 19)
	})
}
