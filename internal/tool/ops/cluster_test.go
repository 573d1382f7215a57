package ops

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// olderKeeper refuses the reading calls that release 4 lacks. Package upgrade has the real one.
type olderKeeper struct{ internals.Backend }

func (olderKeeper) JobTimeline(context.Context, string, ledger.Place, string) ([]timeline.Entry, error) {
	return nil, stream.ErrUnsupported
}

func (k olderKeeper) ListJobs(ctx context.Context, queue string, f stream.JobFilter) iter.Seq2[stream.Job, error] {
	if f.IDPrefix != "" {
		return func(yield func(stream.Job, error) bool) { yield(stream.Job{}, stream.ErrUnsupported) }
	}
	return k.Backend.ListJobs(ctx, queue, f)
}

func runOnBackend[Request, Result any](t *testing.T, b backendClient, op Op[Request, Result], req Request) (results []Result, _ error) {
	err := op.fn(t.Context(), b, req, Out[Result]{new(noteList), func(r Result) error {
		results = append(results, r)
		return nil
	}})
	return results, err
}

// With an older keeper, a job can still be found by the beginning of its id, and be run or cancelled. The rest says why it fails.
func TestOlderKeeper(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, e, "t", 1)
		q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{}))(t)
		for _, id := range []string{"order-1", "mail-1"} {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Headers: []stream.Header{stream.JobID(id)}}))(t)
		}
		kit.Check(t, q.Reject(ctx, nil, kit.Must(q.Receive(ctx, 1))(t)...))
		b := kit.Must(backendOf(e))(t)
		b.Backend = olderKeeper{b.Backend}

		found := kit.Must(runOnBackend(t, b, FindJobs, FindRequest{"order"}))(t)
		kit.Eq(t, "found", len(found), 1)
		job := OneJob{Group: "q", ID: found[0].ID}
		_, err := runOnBackend(t, b, ShowTimeline, job)
		kit.Eq(t, "timeline", errors.Is(err, errOlderKeeper), true)
		for _, req := range []RepairRequest{{Action: ActionEndSleep}, {Action: ActionCancelTree}, {Action: ActionCancel, SkipsUndo: true}} {
			req.OneJob = job
			_, err := runOnBackend(t, b, RepairJob, req)
			kit.Eq(t, string(req.Action), errors.Is(err, errOlderKeeper), true)
		}
		for _, action := range []Action{ActionRun, ActionCancel} {
			kit.Eq(t, string(action), kit.Must(runOnBackend(t, b, RepairJob, RepairRequest{OneJob: job, Action: action}))(t)[0].Jobs, 1)
		}
	})
}

// keeperWithoutUndoList refuses the call for undos, which release 5 lacks.
type keeperWithoutUndoList struct{ internals.Backend }

func (keeperWithoutUndoList) PageUndos(context.Context, string, query.UndoCursor) (query.UndoPage, error) {
	return query.UndoPage{}, stream.ErrUnsupported
}

func TestCancelSaysWhatBecomesOfTheUndosOfADeadChild(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, e, "t", 1)
		q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		streamtest.ProduceRecords(t, e, "t", stream.Record{Headers: []stream.Header{stream.JobID("order")}})
		parent := kit.Must(q.Receive(ctx, 1))(t)[0]
		kit.Check(t, parent.Save(ctx, "parts", nil, stream.Record{Topic: "t", Headers: []stream.Header{stream.Child("a")}}))
		kit.Check(t, q.Reject(ctx, nil, kit.Must(q.Receive(ctx, 1))(t)...))
		kit.Advance(time.Second)

		b := kit.Must(backendOf(e))(t)
		effects := func() string {
			req := RepairRequest{OneJob: OneJob{Group: "q", ID: "order"}, Action: ActionCancel}
			return fmt.Sprint(kit.Must(runOnBackend(t, b, PlanRepairJob, req))(t)[0].Effects)
		}
		kit.Contains(t, effects(), "If a child succeeds afterwards, its undos run.")
		b.Backend = keeperWithoutUndoList{b.Backend}
		kit.Contains(t, effects(), "If a child succeeds afterwards, its undos do not run")
	})
}
