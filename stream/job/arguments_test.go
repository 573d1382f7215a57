package job_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type (
	withAmount struct{ Amount int }
	withCents  struct{ Cents int }
	withTag    struct {
		Cents int `json:"Amount"`
	}
)

var oldPay = job.Kind[withAmount]{Name: "pay"}

// runPay runs the kind of oldPay with the type A, and records the arguments.
func runPay[A any](r *rig) {
	job.Kind[A]{Name: "pay"}.Handle(r.q, func(_ ctxType, j *job.Job[A]) error {
		r.record(fmt.Sprint(j.Args))
		return nil
	})
	r.start()
}

func TestRenamedFieldFailsTheAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		mend func(r *rig)
		want string
	}{
		"rollback": {func(r *rig) { r.deploy(); runPay[withAmount](r) }, "{20}"},
		"tag":      {func(r *rig) { r.deploy(); runPay[withTag](r) }, "{20}"},
		"RunNow that names the error": {func(r *rig) {
			r.runNow(stream.JobFilter{Error: job.ErrRenamedField.Error()}, 1)
		}, "{0}"},
		"any other RunNow": {func(r *rig) {
			r.runNow(stream.JobFilter{Error: "Cents"}, 1)
			kit.Advance(time.Second)
			r.runNow(stream.JobFilter{ID: "bill"}, 1)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				kit.Must(oldPay.Enqueue(r.Context(), r.q, withAmount{20}, stream.JobID("bill")))(r)
				runPay[withCents](r)
				r.wantJob("bill", stream.JobRetrying, 1, `"Amount" is stored and "Cents" is not`)
				c.mend(r)
				kit.Advance(2 * time.Minute)
				r.wantEvents(c.want)
			})
		})
	}
}

func TestChangesThatAreNoRenameOnlyWarn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		type old struct{ Amount, Dropped, Unused int }
		type optional struct {
			Amount int
			Note   string `json:",omitempty"`
		}
		kit.Must(job.Kind[old]{Name: "pay"}.Enqueue(r.Context(), r.q, old{Amount: 1, Dropped: 2}))(r)
		foreign := stream.Record{Topic: "jobs", Value: []byte(`{"Cents":3}`), Headers: []stream.Header{{Key: stream.HeaderKind, Value: []byte("pay")}}}
		kit.Must(r.q.Producer().ProduceSync(r.Context(), &foreign))(r)
		runPay[optional](r)
		r.wantLog(2, "stored field that its arguments lack")
		r.wantEvents("{1 } {0 }")
	})
}

// A schedule may have been stored with only the header of its kind.
func TestRenamedFieldOfAScheduleIsFound(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		s := kit.Must(cron.Open(r.Context(), r.client, cron.SchedulerConfig{Name: "bills"}))(r)
		defer func() { kit.Check(r, s.Close(r.Context())) }()
		record := kit.Must(oldPay.Record(r.q, withAmount{20}, stream.JobID("tick")))(r)
		record.Headers = []stream.Header{stream.JobID("tick"), {Key: stream.HeaderKind, Value: []byte("pay")}}
		other := cron.Job{Name: "of another queue", Schedule: "@yearly", Topic: "elsewhere"}
		kit.Must(r.client.Admin().EnsureTopic(r.Context(), other.Topic, stream.TopicConfig{}))(r)
		kit.Check(r, s.Set(r.Context(), cron.Job{Name: "rent", Schedule: "@every 1m"}.WithRecord(record), other))

		kit.Eq(r, "findings of the same release", r.rehearse(func(q *job.Queue) {
			oldPay.Handle(q, func(ctxType, *job.Job[withAmount]) error { return nil })
		}), nil)
		findings := r.rehearse(func(q *job.Queue) {
			job.Kind[withCents]{Name: "pay"}.Handle(q, func(ctxType, *job.Job[withCents]) error { return nil })
		})
		kit.Eq(r, "findings", len(findings), 1)
		kit.Contains(r, findings[0].String(), `schedule "rent" of kind "pay"`, "Amount", "Cents")

		runPay[withCents](r)
		defer streamtest.Go(r, s.Run)()
		kit.Advance(70 * time.Second)
		r.wantJob("tick", stream.JobRetrying, 1, job.ErrRenamedField.Error())
		r.wantEvents("")
	})
}
