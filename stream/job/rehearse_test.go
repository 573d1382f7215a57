package job_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// release is a handler that makes the calls of a script, such as "step:a sleep:b". "int:" is a step with another type, "both:" has
// two steps on goroutines, and "outer:" a step inside another.
func (r *rig) release(script string) func(ctxType, *textJob) error {
	return func(ctx ctxType, j *textJob) error {
		for call := range strings.FieldsSeq(script) {
			var err error
			switch verb, name, _ := strings.Cut(call, ":"); verb {
			case "step":
				_, err = r.try(context.WithoutCancel(ctx), name, job.Retry{}, failFirst(0))
			case "fails":
				_, err = r.try(context.WithoutCancel(ctx), name, job.Retry{}, failFirst(1000))
			case "int":
				_, err = job.Try(ctx, name, job.Retry{}, func(ctxType) (int, error) { return 0, nil })
			case "outer":
				_, err = r.try(ctx, name, job.Retry{}, func(ctx ctxType, _ int) error { return errOf(r.step(ctx, "inner")) })
			case "both":
				var other error
				var running sync.WaitGroup
				running.Go(func() { _, other = r.step(ctx, name+"1") })
				running.Go(func() { _, err = r.step(ctx, name+"2") })
				running.Wait()
				err = cmp.Or(err, other)
			case "sleep":
				err = job.Sleep(ctx, name, day)
			case "all":
				_, err = job.All[int](ctx, name, r.squareOf(2))
			case "texts":
				_, err = job.All[string](ctx, name)
			case "effect":
				r.record(name)
			case "context":
				err = ctx.Err()
			case "panic":
				panic(name)
			case "die":
				err = errBroken
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// rehearse returns the findings of a new instance, which has the handlers that register gives it.
func (r *rig) rehearse(register func(q *job.Queue)) (findings []job.Finding) {
	q := kit.Must(job.Open(r.Context(), r.client, r.config))(r)
	register(q)
	for finding, err := range q.Rehearse(r.Context()) {
		kit.Check(r, err)
		findings = append(findings, finding)
	}
	kit.Check(r, q.Close(r.Context()))
	return findings
}

func TestRehearsalFindsWhatAReleaseBreaks(t *testing.T) {
	type release struct{ script, call, text string }
	for old, releases := range map[string][]release{
		"step:pay outer:pack both:b all:c step:ship sleep:rest": {
			{script: "step:pay outer:pack both:b all:c step:ship sleep:rest effect:late step:new"},
			{script: "step:pay both:b all:c sleep:rest effect:late"},
			{"step:pay outer:pack both:b all:c step:reserve step:ship sleep:rest", "step:reserve", `as far as "sleep:rest"`},
			{"step:pay outer:pack both:b all:c step:ship sleep:renamed", "sleep:renamed", "is new"},
			{"int:pay outer:pack both:b all:c step:ship sleep:rest", "step:pay", "wrong type"},
			{"step:pay outer:pack both:b texts:c step:ship sleep:rest", "all:c", "wrong type"},
			{"step:pay", "step:pack", "succeeds without"},
			{"step:pay panic:oops", "step:pack", "oops"},
			{script: "step:pay context:"},
		},
		"step:pay fails:ship": {
			{script: "step:pay step:ship effect:late"},
			{"step:pay step:reserve step:ship", "step:reserve", "is new"},
		},
		"step:pay die:": {{script: "step:pay effect:late step:new"}},
		"die:":          {{script: "effect:early step:new"}},
	} {
		t.Run(old, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.enqueue("a")
				r.run(r.release(old))
				before := r.timeline("a")
				r.deploy()
				r.events = nil
				for _, c := range releases {
					findings := r.rehearse(func(q *job.Queue) { flow.Handle(q, r.release(c.script)) })
					if c.call == "" {
						kit.Eq(r, "findings for "+c.script, fmt.Sprint(findings), "[]")
					} else if len(findings) != 1 || findings[0].Call != c.call || !strings.Contains(findings[0].String(), c.text) {
						r.Errorf("%s has the findings %+v, want one at %s with %q", c.script, findings, c.call, c.text)
					}
				}
				r.wantEvents("")
				kit.Eq(r, "timeline", r.timeline("a"), before)
			})
		})
	}
}

func TestRehearsalChecksKindsAndArguments(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("text")
		kit.Must(square.Enqueue(r.Context(), r.q, 2, stream.JobID("number"), stream.NotBefore(time.Now().Add(day))))(r)
		kit.Must(job.Kind[struct{ Amount int }]{Name: "pay"}.Enqueue(r.Context(), r.q, struct{ Amount int }{5}))(r)
		findings := r.rehearse(func(q *job.Queue) {
			job.Kind[struct{ Cents int }]{Name: "pay"}.Handle(q, func(ctxType, *job.Job[struct{ Cents int }]) error { return nil })
			job.Kind[int]{Name: flow.Name}.Handle(q, func(ctxType, *job.Job[int]) error { panic("it has no saved call") })
		})
		kit.Eq(r, "findings", len(findings), 3)
		kit.Eq(r, "jobs", findings[0].Job.ID+" "+findings[1].Job.ID, "text number")
		kit.Is(r, findings[0].Err, job.ErrWrongType)
		kit.Is(r, findings[1].Err, job.ErrUnknownKind)
		kit.Says(r, findings[2].Err, job.ErrWrongType, "Amount")
	})
}

func TestRehearsalChecksUndos(t *testing.T) {
	withRig(t, job.Config{Topic: stream.TopicConfig{Partitions: 3}}, func(r *rig) {
		handler := func(ctx ctxType, j *textJob) error {
			switch j.ID {
			case "parent": // it has only the undo of its child
				return cmp.Or(errOf(job.All[struct{}](ctx, "all", r.child("child"))), job.Sleep(ctx, "rest", day))
			case "child":
				return r.undo(ctx, "first", "a")
			case "dead":
				return cmp.Or(r.undo(ctx, "first", "a"), stream.Reject(errBroken))
			case "long": // only its oldest undo does not fit, and that is beyond the first page
				squares := slices.Repeat([]stream.Record{r.squareOf(2)}, 600)
				return cmp.Or(r.undo(ctx, "first", "a"), job.Undo(ctx, "many", squares...), job.Sleep(ctx, "rest", day))
			case "cancelled": // a dead undo holds back the other
				return cmp.Or(r.undo(ctx, "first", "a"), job.Undo(ctx, "second", r.squareOf(-1)), job.Abort(errBroken))
			}
			return cmp.Or(r.undo(ctx, "first", "a", "b"), job.Sleep(ctx, "rest", day))
		}
		ids := []string{"cancelled", "dead", "long", "open", "parent"}
		for _, id := range ids {
			r.enqueue(id)
		}
		r.handleRefunds()
		r.run(handler) // this old instance runs beside each rehearsal
		kit.Advance(time.Second)

		for _, c := range []struct {
			handleUndo func(q *job.Queue)
			want       error
		}{
			{func(q *job.Queue) { refund.Handle(q, func(ctxType, *textJob) error { panic("it runs") }) }, nil},
			{func(*job.Queue) {}, job.ErrUnknownKind},
			{func(q *job.Queue) {
				job.Kind[int]{Name: refund.Name}.Handle(q, func(ctxType, *job.Job[int]) error { return nil })
			}, job.ErrWrongType},
		} {
			var found []string
			for _, finding := range r.rehearse(func(q *job.Queue) {
				flow.Handle(q, handler)
				square.Handle(q, func(ctxType, *job.Job[int]) error { return nil })
				c.handleUndo(q)
			}) {
				kit.Says(r, finding.Err, c.want, `its undo "first" of kind "refund"`)
				kit.Eq(r, "call", finding.Call, "undo:first")
				found = append(found, finding.Job.ID)
			}
			slices.Sort(found)
			if c.want != nil {
				kit.Eq(r, "jobs with a finding", found, []string{"long", "open", "parent"})
			}
		}
		r.wantLog(2, "cannot run an undo", "id=dead", "dead or has ended")
		r.wantLog(2, "cannot run an undo", "id=cancelled", "dead or has ended")
	})
}

// A program that refuses to start on any finding must start, whether or not the program that runs its undos is up.
func TestRehearsalOnlyLogsTheUndosOfAnotherProgram(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		handlerWith := func(undo job.Kind[string]) func(ctxType, *textJob) error {
			return func(ctx ctxType, j *textJob) error {
				if j.ID == "parent" {
					return cmp.Or(errOf(job.All[struct{}](ctx, "all", r.child("child"))), job.Sleep(ctx, "rest", day))
				}
				if err := job.Undo(ctx, "first", kit.Must(undo.Record(r.q, "a"))(r)); err != nil || j.ID == "child" {
					return err
				}
				return job.Sleep(ctx, "rest", day)
			}
		}
		findings := func(undo job.Kind[string]) int {
			kit.Advance(time.Second)
			return len(r.rehearse(func(q *job.Queue) { flow.Handle(q, handlerWith(undo)) }))
		}
		r.enqueue("open")
		r.enqueue("parent")
		r.run(handlerWith(refund))
		kit.Eq(r, "findings while the other is down", findings(refund), 0)
		r.wantLog(2, "cannot run an undo", "leaves that kind to another program")
		kit.Eq(r, "findings of a release that renames the kind", findings(job.Kind[string]{Name: "release"}), 2)

		kit.Must(r.q.Jobs().Cancel(r.Context(), stream.JobFilter{ID: "open"}))(r) // no replay notes an undo any more
		r.deploy()
		r.handleRefunds()
		r.start()
		kit.Eq(r, "findings while the other runs", findings(refund), 0)
		r.wantLog(1, "cannot run an undo", "id=parent", "another program handles that kind")
	})
}
