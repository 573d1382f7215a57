package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func (r *rig) backend() internals.Backend { return kit.Must(internals.BackendOfJobs(r.q.Jobs()))(r) }

func (r *rig) eventsOf(j stream.Job) (events []stream.JobEvent) {
	for e, err := range r.q.Jobs().Timeline(r.Context(), j) {
		kit.Check(r, err)
		events = append(events, e)
	}
	return events
}

// timeline returns the kind, the name and the outcome of each event.
func (r *rig) timeline(id string) (lines []string) {
	for _, e := range r.eventsOf(r.get(id)) {
		lines = append(lines, strings.Join(strings.Fields(e.Kind+" "+e.Name+" "+e.Outcome), " "))
	}
	return lines
}

func (r *rig) repair(id string, repair operator.Repair) error {
	j := r.get(id)
	repair.At = ledger.Place{Topic: j.Topic, Partition: j.Partition, Offset: j.Offset}
	return errOf(r.backend().RepairJob(r.Context(), "jobs", repair))
}

func (r *rig) rewind(id, step string) error { return r.q.Jobs().Rewind(r.Context(), r.get(id), step) }

func (r *rig) wantRefusal(err error, text string) {
	r.Helper()
	if !errors.Is(err, stream.ErrInvalidConfig) || !strings.Contains(err.Error(), text) {
		r.Fatalf("got %v, want a refusal with %q", err, text)
	}
}

func TestTimelineTellsWhatHasHappened(t *testing.T) {
	for _, keepsValues := range []bool{false, true} {
		t.Run(fmt.Sprint("values ", keepsValues), func(t *testing.T) {
			withRig(t, job.Config{Queue: stream.QueueConfig{KeepValues: keepsValues}}, func(r *rig) {
				began := time.Now()
				r.enqueue("order")
				r.run(func(ctx ctxType, j *textJob) error {
					return cmp.Or(
						errOf(r.try(ctx, "zebra", job.Retry{}, failFirst(1))),
						errOf(job.All[int](ctx, "all", r.squareOf(2, stream.JobID("child")), r.squareOf(-1))),
						errOf(job.Await[string](ctx, "go", 0)),
						errOf(r.try(ctx, "apple", job.Retry{}, func(ctxType, int) error {
							time.Sleep(10 * time.Second)
							return nil
						})),
					)
				})
				kit.Eq(r, "while it retries", r.timeline("order"), []string{"step zebra waiting", "attempt failed"})
				kit.Advance(2 * time.Minute)
				kit.Check(r, job.Signal(r.Context(), r.q, "order", "go", "secret"))
				kit.Advance(time.Second)
				start := []string{"step zebra succeeded", "attempt failed", "all all succeeded", "await go succeeded", "signal go"}
				children := []string{"child all/00000 succeeded", "child all/00001 dead"}
				kit.Eq(r, "while it runs", r.timeline("order"), slices.Concat(start, []string{"attempt running", "step apple running"}, children))

				kit.Advance(time.Minute)
				r.powerCut()
				kit.Eq(r, "at its end", r.timeline("order"), slices.Concat(start, []string{"step apple succeeded", "attempt succeeded"}, children))
				events := r.eventsOf(r.get("order"))
				step, failure, slow := events[0], events[1], events[5]
				kit.Eq(r, "the step", fmt.Sprint(step.Count, step.Time.Sub(began).Round(time.Minute), step.End.Sub(began).Round(time.Minute)), "2 0s 1m0s")
				kit.Eq(r, "the failure", failure.Error, `step "zebra", attempt 1: broken`)
				kit.Eq(r, "it names a worker in another process", failure.Worker != "", r.client != r.eng)
				kit.Eq(r, "time of the slow step", slow.End.Sub(slow.Time).Round(time.Second), 10*time.Second)
				kit.Eq(r, "error of the child", events[8].Error, "broken")
				kit.Eq(r, "value of the signal", string(events[3].Value) == `"secret"`, keepsValues)
				kit.Eq(r, "it has a value", slices.ContainsFunc(events, func(e stream.JobEvent) bool { return e.Value != nil }), keepsValues)

				kit.Eq(r, "the child", r.timeline("child"), []string{"parent all/00000", "attempt succeeded"})
				kit.Eq(r, "its parent", r.eventsOf(r.get("child"))[0].Offset, r.get("order").Offset)
				other := r.get("order")
				other.ID = "other"
				for _, err := range r.q.Jobs().Timeline(r.Context(), other) {
					kit.Is(r, err, stream.ErrUnknownJob)
				}
			})
		})
	}
}

// Each event that makes a job wait says until when. A step that has succeeded since has no next attempt.
func TestTimelineTellsWhenAWaitEnds(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		began := time.Now()
		wantWaits := func(id string, want ...string) {
			r.Helper()
			var waits []string
			for _, e := range r.eventsOf(r.get(id)) {
				if !e.Until.IsZero() {
					waits = append(waits, fmt.Sprint(e.Kind, " ", e.Outcome, " ", e.Until.Sub(began).Round(time.Minute)))
				}
			}
			kit.Eq(r, "waits of "+id, waits, want)
		}
		for _, id := range []string{"snooze", "failure", "sleep", "step"} {
			r.enqueue(id)
		}
		r.run(func(ctx ctxType, j *textJob) error {
			switch j.ID {
			case "snooze":
				return stream.Snooze(time.Hour)
			case "failure":
				return stream.RetryAfter(2*time.Hour, errBroken)
			case "sleep":
				return job.Sleep(ctx, "rest", 3*time.Hour)
			}
			return errOf(r.try(ctx, "step", job.Retry{}, failFirst(1)))
		})
		wantWaits("snooze", "attempt snoozed 1h0m0s")
		wantWaits("failure", "attempt failed 2h0m0s")
		wantWaits("sleep", "sleep waiting 3h0m0s")
		wantWaits("step", "step waiting 1m0s", "attempt failed 1m0s")

		kit.Must(r.q.Jobs().Reschedule(r.Context(), stream.JobFilter{ID: "snooze"}, began.Add(4*time.Hour)))(r)
		wantWaits("snooze", "attempt snoozed 1h0m0s", "change rescheduled 4h0m0s")
		kit.Advance(time.Minute)
		wantWaits("step", "attempt failed 1m0s")
	})
}

func TestLongTimelineKeepsItsFirstAndLastEvents(t *testing.T) {
	withDaysRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: -1}}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Attempt < 1000 {
				return stream.RetryAfter(0, errBroken)
			}
			return j.Finish(ctx, "done")
		})
		r.wantResult("a", "done")
		events := r.eventsOf(r.get("a"))
		gap := slices.IndexFunc(events, func(e stream.JobEvent) bool { return e.Kind == "gap" })
		kit.Eq(r, "first, last and all attempts", []int{events[0].Count, events[len(events)-1].Count, len(events) - 1 + events[gap].Count},
			[]int{1, 1000, 1000})
		kit.Eq(r, "events", len(events), 251)
	})
}

func TestRewindRepeatsStepsUnderNewTokens(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		var tokens sync.Map
		r.enqueue("a")
		handler := func(ctx ctxType, j *textJob) error {
			for _, name := range []string{"one", "two", "three"} {
				if _, err := r.try(ctx, name, job.Retry{}, func(ctx ctxType, calls int) error {
					if _, isKnown := tokens.LoadOrStore(job.Token(ctx, name), true); isKnown {
						r.Errorf("step %s has a token again", name)
					}
					if name == "three" && calls == 1 {
						return stream.Reject(errBroken)
					}
					return nil
				}); err != nil {
					return err
				}
			}
			return job.Sleep(ctx, "rest", time.Hour)
		}
		r.run(handler)
		r.wantJob("a", stream.JobDead, 1, "three")
		r.wantRefusal(r.rewind("a", "four"), `no step "four"`)
		kit.Check(r, r.rewind("a", "two"))
		kit.Advance(time.Second)
		r.deploy()
		kit.Check(r, r.rewind("a", "three"))
		r.powerCut()
		r.run(handler)
		kit.Eq(r, "timeline", r.timeline("a"), []string{
			"step one succeeded", "step two dropped", "step three dropped", "attempt dead", "change two rewound",
			"step two succeeded", "step three dropped", "sleep rest dropped", "change three rewound", "step three succeeded", "sleep rest waiting",
		})
		r.wantEvents("one two three two three three")

		kit.Check(r, r.repair("a", operator.Repair{Kind: operator.EndSleep, Name: "rest"}))
		r.wantJob("a", stream.JobFinished, 1, "")
		kit.Is(r, r.rewind("a", "one"), stream.ErrUnknownJob)
	})
}

func TestRewindIsRefusedWhereItWouldDoHarm(t *testing.T) {
	withRig(t, job.Config{Workers: 2}, func(r *rig) {
		for _, id := range []string{"children", "message", "undo", "running", "taken"} {
			r.enqueue(id)
		}
		r.post("message", "", "a")
		r.run(func(ctx ctxType, j *textJob) error {
			_, err := r.step(ctx, "first")
			switch j.Args {
			case "children":
				_, err = job.All[int](ctx, "all", r.squareOf(2))
			case "message":
				_, err = job.Receive[string](ctx, "receive", "box", 0)
			case "undo":
				err = cmp.Or(r.undo(ctx, "refund", job.Token(ctx, "charge")), errOf(r.step(ctx, "check")), errOf(r.step(ctx, "charge")))
			case "running":
				<-ctx.Done()
			case "taken":
				return stream.Reject(errBroken)
			}
			return cmp.Or(err, errOf(r.step(ctx, "last")), job.Sleep(ctx, "rest", time.Hour))
		})
		r.wantRefusal(r.rewind("children", "first"), "children")
		r.wantRefusal(r.rewind("message", "first"), "message")
		r.wantRefusal(r.rewind("undo", "first"), `Undo "refund"`)
		r.wantRefusal(r.rewind("undo", "check"), `Undo "refund" precedes`)
		r.wantRefusal(r.rewind("undo", "charge"), `Undo "refund" precedes`)
		r.wantRefusal(r.rewind("running", "first"), "the job is in work")
		dead := r.get("taken")
		kit.Must(flow.Enqueue(r.Context(), r.q, "new", stream.JobID("taken")))(r)
		r.wantRefusal(r.q.Jobs().Rewind(r.Context(), dead, "first"), "a later job")
		for _, id := range []string{"children", "message", "undo"} {
			kit.Check(r, r.rewind(id, "last"))
		}
		r.cancel(stream.JobFilter{ID: "running"}, 1)
	})
}

func TestWrongSignalCanBeRemoved(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepValues: true}}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			answer, err := job.Await[string](ctx, "go", 0)
			if err != nil {
				return err
			}
			return j.Finish(ctx, answer)
		})
		removal := operator.Repair{Kind: operator.RemoveSignal, Name: "go"}
		r.wantRefusal(r.repair("a", removal), "no signal")
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", 7))
		r.wantJob("a", stream.JobRetrying, 1, "wrong type")
		kit.Check(r, r.repair("a", removal))
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", "yes"))
		r.wantResult("a", "yes")
		var values []string
		for _, e := range r.eventsOf(r.get("a")) {
			if e.Kind == "signal" {
				values = append(values, string(e.Value))
			}
		}
		kit.Eq(r, "values of the signals", values, []string{"", `"yes"`})
	})
}
