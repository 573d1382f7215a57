package state_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The largest key and value are stored, even together in a window, and one byte more names its limit.
func TestLimits(t *testing.T) {
	everywhere(t, func(r *rig) {
		texts := state.Table[string]{Name: "texts", Codec: stream.StringCodec()}
		window := state.Window[string]{Name: strings.Repeat("w", 255), Size: day, Codec: stream.StringCodec()}
		key, value := strings.Repeat("\x00", state.MaxKey), strings.Repeat("v", state.MaxValue)
		p := r.start(func(*state.Processor) {})
		p.mustUpdate(func(tx *state.Tx) { window.Add(tx, key, tx.Now(), func(s *string) { *s = value }) })

		for limit, write := range map[string]func(tx *state.Tx){
			"MaxKey":   func(tx *state.Tx) { texts.Put(tx, key+"k", "") },
			"MaxValue": func(tx *state.Tx) { texts.Put(tx, "k", value+"v") },
			"MaxWrites": func(tx *state.Tx) {
				for i := range state.MaxWrites/state.MaxValue + 1 {
					out.Produce(tx, fmt.Sprint(i), value)
				}
			},
		} {
			kit.Says(r, p.update(write), stream.ErrRecordTooLarge, "state."+limit)
		}
		p.view(func(v *state.View) {
			_, isFound := texts.Get(v, key+"k")
			stored, _ := window.Get(v, key, time.Now())
			kit.Eq(r, "found", fmt.Sprint(isFound, len(stored.Value)), fmt.Sprint(false, state.MaxValue))
		})
		r.wantOut()
	})
}

// Bad input is set aside with its place and the reason, has no effect, and can be sent again. Its neighbours count.
func TestDeadLetters(t *testing.T) {
	everywhere(t, func(r *rig) {
		future := eventRecord("future", 1, epoch.Add(2*time.Hour))
		oldTimestamp := eventRecord("ahead", 1, epoch)
		oldTimestamp.Timestamp = epoch.Add(-2 * time.Hour)
		rejected := eventRecord("rejected", 13, time.Time{})
		rejected.Headers = []stream.Header{{Key: "trace", Value: []byte("7")}, {Key: "__dlq.errors.message", Value: []byte("earlier")}}
		streamtest.ProduceRecords(r, r.eng, "events",
			eventRecord("a", 1, time.Time{}), stream.Record{Key: []byte("junk"), Value: []byte("{")}, future, oldTimestamp, rejected,
			eventRecord(strings.Repeat("k", state.MaxKey+1), 1, time.Time{}), eventRecord("a", 2, time.Time{}))
		var accepts atomic.Bool
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				out.Produce(tx, "", e.Key)
				_ = addToSum(ctx, tx, e)
				if e.Value.N == 13 && !accepts.Load() {
					return fmt.Errorf("checking: %w", stream.Reject(errBroken))
				}
				return nil
			})
		})
		r.settle()
		p.wantSums("a:3")
		r.wantOut("a", "a")

		dead := r.read("p.dead")
		reasons := []string{"does not decode", "after the wall clock", "after its Timestamp", "checking: broken", "state.MaxKey"}
		kit.Eq(r, "dead letters", fmt.Sprint(len(dead), r.metrics().Dead), fmt.Sprint(len(reasons), len(reasons)))
		for i, reason := range reasons {
			kit.Contains(r, errorHeader(dead[i], "message"), reason)
			place := errorHeader(dead[i], "topic") + "-" + errorHeader(dead[i], "partition") + " " + errorHeader(dead[i], "offset")
			kit.Eq(r, "place", place, fmt.Sprint("events-0 ", i+1))
		}
		kit.Eq(r, "its own header", dead[3].Headers[0], rejected.Headers[0])
		kit.Eq(r, "the clock has not run ahead", r.metrics().Clock.Before(epoch.Add(time.Minute)), true)

		accepts.Store(true)
		streamtest.ProduceRecords(r, r.eng, "events", stream.Record{Key: dead[3].Key, Value: dead[3].Value, Headers: dead[3].Headers})
		r.settle()
		p.wantSums("a:3 rejected:13")
	})
}

// A record that is too large for the topic of dead letters leaves its place there, and stops nothing.
func TestDeadLetterTooLarge(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure("p.dead", stream.TopicConfig{Config: map[string]string{"max.message.bytes": "2000"}})
		r.sendMany(50, 1)
		streamtest.Produce(r, r.eng, "events", strings.Repeat("x", 3000), "small")
		r.sendMany(50, 1)
		p := r.start(summing)
		r.settle()
		p.wantSums("k0:100")
		dead := r.read("p.dead")
		streamtest.RequireValues(r, dead, "", "small")
		kit.Eq(r, "headers", errorHeader(dead[0], "offset")+errorHeader(dead[0], "omitted")+errorHeader(dead[1], "omitted"), "50true")
	})
}

// A handler that fails or panics holds the input and is named, while View and Update go on. No attempt but the last has an effect.
func TestStuckRecord(t *testing.T) {
	everywhere(t, func(r *rig) {
		var attempts atomic.Int64
		r.send("a", 1)
		r.send("bad", 1)
		r.send("b", 1)
		lists := state.Input[map[string]int64]{Topic: "events"}
		p := r.start(func(p *state.Processor) {
			lists.Handle(p, func(_ ctxType, tx *state.Tx, e state.Record[map[string]int64]) error {
				e.Value["N"] *= 2 // the next attempt must not see that
				sums.Put(tx, e.Key, e.Value["N"])
				out.Produce(tx, "", e.Key)
				if _, isMended := sums.Get(tx, "mended"); e.Key != "bad" || isMended {
					return nil
				}
				if attempts.Add(1)%2 == 0 {
					panic("boom")
				}
				return errBroken
			})
		})
		time.Sleep(5 * time.Minute)
		p.wantSums("a:2")
		m := r.metrics()
		kit.Eq(r, "stuck", fmt.Sprint(m.Stuck, " ", m.Lag, " ", m.StuckErr != nil), "events-0 offset 1 2 true")
		kit.Contains(r, r.log.String(), `on="events-0 offset 1"`, "panic=boom", "error=broken")
		if n := attempts.Load(); n < 10 || n > 25 {
			r.Fatalf("%d attempts in 5 minutes", n)
		}

		p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "mended", 0) })
		r.settle()
		p.wantSums("a:2 b:2 bad:2 mended:0")
		r.wantOut("a", "bad", "b")
		kit.Eq(r, "stuck", r.metrics().Stuck, "")
	})
}

// With MaxAttempts, a record, a window and a timer become dead letters, each with its content.
func TestMaxAttempts(t *testing.T) {
	onEngine(t, func(r *rig) {
		window := state.Window[int64]{Name: "minute", Size: time.Minute}
		timer := state.Timer[string]{Name: "alarm"}
		attempts := 0
		fail := func(tx *state.Tx) error {
			attempts++
			sums.Put(tx, "failed", 1)
			return errBroken
		}
		r.config.MaxAttempts = 3
		r.send("bad", 0)
		r.send("a", 5)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				if e.Key == "bad" {
					return fail(tx)
				}
				window.Add(tx, e.Key, e.Time, func(n *int64) { *n += e.Value.N })
				timer.Set(tx, e.Key, epoch.Add(2*time.Minute), "ring")
				return nil
			})
			window.Handle(p, func(_ ctxType, tx *state.Tx, _ sum) error { return fail(tx) })
			timer.Handle(p, func(_ ctxType, tx *state.Tx, _ state.Due[string]) error { return fail(tx) })
		})
		time.Sleep(time.Hour)
		r.settle()
		p.wantSums("")
		dead := r.read("p.dead")
		streamtest.RequireValues(r, dead, `{"N":0}`, "5", `"ring"`)
		kit.Eq(r, "attempts", attempts, 9)
		kit.Eq(r, "reason", errorHeader(dead[0], "message"), "after 3 attempts: broken")
		kit.Eq(r, "window", errorHeader(dead[1], "window")+" "+errorHeader(dead[1], "end"), "minute 2000-01-01T00:01:00Z")
		kit.Eq(r, "timer", errorHeader(dead[2], "timer")+" "+string(dead[2].Key), "alarm a")
	})
}

// A record that its topic refuses fails only the call that has produced it, among thousands in one transaction.
func TestRefusedOutput(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.sendMany(1500, 1)
		r.send("bad", 1)
		r.sendMany(1500, 1)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				if e.Key == "bad" {
					tx.Produce(stream.Record{Topic: "missing", Value: []byte("x")})
				}
				return addToSum(ctx, tx, e)
			})
		})
		time.Sleep(10 * time.Minute)
		p.wantSums("k0:1500")
		kit.Eq(r, "stuck", r.metrics().Stuck, "events-0 offset 1500")
		kit.Is(r, r.metrics().StuckErr, stream.ErrUnknownTopic)

		together(16, func(i int) {
			err := p.update(func(tx *state.Tx) {
				n, _ := sums.Get(tx, "updates")
				sums.Put(tx, "updates", n+1)
				if i%8 == 3 {
					out.Produce(tx, "", strings.Repeat("x", 2<<20))
				}
			})
			if (err != nil) != (i%8 == 3) {
				r.Errorf("Update %d: %v", i, err)
			}
		})
		r.ensure("missing", stream.TopicConfig{})
		r.settle()
		p.wantSums("bad:1 k0:3000 updates:14")
		streamtest.RequireValues(r, r.read("missing"), "x")
	})
}

// Stored state of another type fails the call even if the handler goes on or rejects, and never makes a dead letter.
func TestUndecodableState(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.MaxAttempts = 2
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				_ = addToSum(ctx, tx, e)
				if tx.Err() != nil {
					return stream.Reject(tx.Err())
				}
				return nil
			})
		})
		p.mustUpdate(func(tx *state.Tx) { state.Table[string]{Name: "sums"}.Put(tx, "a", "text") })
		r.send("a", 1)
		time.Sleep(time.Minute)
		kit.Says(r, r.metrics().StuckErr, state.ErrUndecodable, `table sums, ⟦key "a"⟧`)
		kit.Is(r, p.View(r.Context(), func(v *state.View) error {
			sums.Get(v, "a")
			return nil
		}), state.ErrUndecodable)

		p.mustUpdate(func(tx *state.Tx) { sums.Delete(tx, "a") })
		r.settle()
		p.wantSums("a:1")
		kit.Eq(r, "dead letters", len(r.read("p.dead")), 0)
	})
}

// A handler that does not return is reported, and views go on.
func TestHandlerThatHangs(t *testing.T) {
	onEngine(t, func(r *rig) {
		release := make(chan struct{})
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				<-release
				return addToSum(ctx, tx, e)
			})
		})
		r.send("a", 1)
		time.Sleep(20 * time.Minute) // longer than a member may go without a poll
		p.wantSums("")
		kit.Eq(r, "stuck", r.metrics().Stuck, "events-0 offset 0")
		close(release)
		r.settle()
		p.wantSums("a:1")
		kit.Eq(r, "elections", r.log.Count("is the processor's owner"), 1)
	})
}

// A job that a handler produces runs once, and only if the call counts.
func TestProducesJobs(t *testing.T) {
	onEngine(t, func(r *rig) {
		notify := job.Kind[string]{Name: "notify"}
		q := kit.Must(job.Open(r.Context(), r.eng, job.Config{Name: "jobs"}))(r)
		var notified []string
		notify.Handle(q, func(_ ctxType, j *job.Job[string]) error {
			notified = append(notified, j.Args)
			return nil
		})
		streamtest.Go(r, q.Run)
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				record, err := notify.Record(q, e.Key)
				tx.Produce(record)
				if e.Key == "bad" {
					return stream.Reject(nil)
				}
				return err
			})
		})
		r.settle()
		defer streamtest.FenceNextTxn(r, r.eng)()
		r.send("bad", 1)
		r.send("a", 1)
		r.settle()
		streamtest.WaitCaughtUp(r, r.eng, "jobs")
		kit.Eq(r, "jobs", notified, []string{"a"})
	})
}

// A Tx that outlives its call changes nothing, and says so.
func TestTxAfterItsCall(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(*state.Processor) {})
		var kept *state.Tx
		p.mustUpdate(func(tx *state.Tx) { kept = tx })
		sums.Put(kept, "late", 1)
		p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 1) })
		p.wantSums("a:1")
		kit.Eq(r, "lines", r.log.Count("used after its function had returned"), 1)

		err := p.update(func(tx *state.Tx) { tx.Produce(stream.Record{Topic: stateTopic, Key: []byte("k")}) })
		kit.Is(r, err, stream.ErrInvalidTopic)
	})
}

var notice = job.Kind[string]{Name: "notice", Topic: "jobs"}

// notifying produces two equal jobs for each record, with its headers, and one for each alarm and each minute. An event's N is the
// second for which it sets the alarm.
func (r *rig) notifying(p *state.Processor) {
	minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}
	produce := func(tx *state.Tx, headers ...stream.Header) error {
		record := kit.Must(notice.Record(nil, "text"))(r)
		record.Headers = append(record.Headers, headers...)
		tx.Produce(record)
		return nil
	}
	events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
		alarm.Set(tx, e.Key, epoch.Add(time.Duration(e.Value.N)*time.Second), "")
		minutes.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
		return errors.Join(produce(tx, e.Headers...), produce(tx, e.Headers...))
	})
	alarm.Handle(p, func(_ ctxType, tx *state.Tx, _ state.Due[string]) error { return produce(tx) })
	minutes.Handle(p, func(_ ctxType, tx *state.Tx, _ sum) error { return produce(tx) })
}

// wantTokens checks that there are n jobs with n tokens, and returns those.
func (r *rig) wantTokens(n int) (tokens []string) {
	r.Helper()
	for _, record := range r.read(notice.Topic) {
		tokens = append(tokens, (&stream.Delivery{Record: record}).Token())
	}
	kit.Eq(r, "jobs", len(tokens), n)
	slices.Sort(tokens)
	kit.Eq(r, "distinct tokens", len(slices.Compact(slices.Clone(tokens))), n)
	return tokens
}

// The jobs of records, timers and windows keep their tokens when a lost machine handles those again. Another installation gives others.
func TestJobsKeepTheirTokensAfterALostMachine(t *testing.T) {
	var all []string
	for _, isRemote := range []bool{false, false, true} {
		synctest.Test(t, func(t *testing.T) {
			server := streamtest.Kafka(t, streamtest.WithRemote(stream.Remote{}))
			r := &rig{T: t, eng: server.Engine, client: server.Engine, config: state.Config{Name: "p"}}
			if isRemote {
				r.broker = server
			}
			r.ensure(notice.Topic, stream.TopicConfig{})
			r.client = r.connect()
			r.start(r.notifying).stop()
			kit.Advance(time.Until(epoch.Add(2 * time.Minute)))
			r.sendAt("a", 30, epoch)
			r.sendAt("b", 30, epoch)
			r.sendAt("a", 1000, epoch.Add(2*time.Minute))
			kit.Check(t, r.eng.WaitRemote(t.Context()))
			p := r.start(r.notifying)
			kit.Advance(900 * time.Millisecond)
			before := r.wantTokens(3*2 + 2 + 2)
			p.stop()

			r.eng = streamtest.LoseDisk(t, r.eng)
			r.wantTokens(0)
			r.client = r.connect()
			r.start(r.notifying)
			kit.Advance(20 * time.Second)
			kit.Eq(t, "tokens", r.wantTokens(len(before)), before)
			all = append(all, before...)
		})
	}
	kit.Eq(t, "tokens of all installations", len(slices.Compact(slices.Sorted(slices.Values(all)))), len(all))
}

// Jobs share no token that was copied, and none of a timer that fires for the same time again, even after a restart.
func TestJobsShareNoToken(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(notice.Topic, stream.TopicConfig{})
		copied := stream.Header{Key: "runnel.outbox", Value: []byte(strings.Repeat("A", 26))}
		p := r.start(r.notifying)
		restart := func() {
			kit.Advance(time.Second)
			p.stop()
			p = r.start(r.notifying)
		}
		for i := range 3 { // before the clock has begun
			p.mustUpdate(func(tx *state.Tx) {
				alarm.Set(tx, "update", epoch, "")
				record := kit.Must(notice.Record(nil, "text"))(r)
				record.Headers = append(record.Headers, copied)
				tx.Produce(record)
			})
			kit.Advance(time.Second)
			if i == 1 {
				restart()
			}
		}
		r.wantTokens(3 * 2)

		row := eventRecord("a", 2, time.Time{})
		row.Headers = []stream.Header{copied}
		streamtest.ProduceRecords(r, r.eng, events.Topic, row)
		r.send("a", 2)
		restart()
		r.send("a", 2)
		r.settle()
		kit.Advance(time.Second)
		r.wantTokens(3*2 + 3*3)
	})
}

// A timer that sets itself for the same time again gives further jobs.
func TestJobsOfATimerThatRepeatsItsTime(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(notice.Topic, stream.TopicConfig{})
		p := r.start(func(p *state.Processor) {
			alarm.Handle(p, func(_ ctxType, tx *state.Tx, due state.Due[string]) error {
				if len(due.Value) < 2 {
					alarm.Set(tx, due.Key, due.At, due.Value+"x")
				}
				tx.Produce(kit.Must(notice.Record(nil, "text"))(r))
				return nil
			})
		})
		p.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, "a", epoch.Add(time.Minute), "") })
		kit.Advance(2 * time.Minute)
		r.wantTokens(3)
	})
}

// A handler that copies the headers of a next record to its output passes no token on.
func TestHandlerSeesNoDerivedToken(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				out.Produce(tx, "", fmt.Sprint(len(e.Headers)))
				return nil
			})
		})
		next := eventRecord("a", 1, time.Time{})
		next.Headers = []stream.Header{{Key: "runnel.outbox", Value: []byte(strings.Repeat("A", 32))}, {Key: "own"}}
		r.ensure(out.Topic, stream.TopicConfig{})
		streamtest.ProduceRecords(r, r.eng, events.Topic, next)
		r.settle()
		r.wantOut("1")
	})
}

// A handler's delay holds. RetryAfter uses an attempt, and Snooze does not.
func TestHandlerAsksForADelay(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.MaxAttempts = 2
		var calls atomic.Int32
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				switch calls.Add(1) {
				case 1, 2:
					return stream.Snooze(time.Minute)
				case 3:
					return stream.RetryAfter(time.Minute, errBroken)
				}
				return addToSum(ctx, tx, e)
			})
		})
		r.send("a", 1)
		kit.Advance(179 * time.Second)
		kit.Eq(r, "calls", calls.Load(), 3)
		kit.Advance(10 * time.Second)
		p.wantSums("a:1")
	})
}
