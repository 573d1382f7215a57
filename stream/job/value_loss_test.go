package job_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

type (
	coins   struct{ cents int }
	payment struct {
		To    string
		Price coins
		cache int `json:"-"`
	}
)

// Arguments, signals and messages that JSON would damage have no effect. Other values of the same type pass.
func TestDamagedValueIsRefused(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		pay := job.Kind[payment]{Name: "pay"}
		withCodec := job.Kind[payment]{Name: "pay", Codec: stream.JSONCodec[payment]()}
		r.enqueue("waits")
		start := r.squareOf(1, stream.JobID("starts"))
		uses := []func(payment) error{
			func(p payment) error { return errOf(pay.Enqueue(ctx, r.q, p, stream.JobID("pays"))) },
			func(p payment) error { return errOf(withCodec.Record(r.q, p)) },
			func(p payment) error { return job.Signal(ctx, r.q, "waits", "paid", p) },
			func(p payment) error { return job.Send(ctx, r.q, "waits", "box", "", p) },
			func(p payment) error { return job.SendOrStart(ctx, r.q, start, "box", "", p) },
		}
		for _, use := range uses {
			kit.Says(r, use(payment{Price: coins{500}}), stream.ErrInvalidRecord, "field cents")
			kit.Says(r, use(payment{To: "\xff"}), stream.ErrInvalidRecord, "not UTF-8")
		}
		kit.Is(r, errOf(r.q.Jobs().Get(ctx, "pays")), stream.ErrUnknownJob)
		kit.Is(r, errOf(r.q.Jobs().Get(ctx, "starts")), stream.ErrUnknownJob)
		for _, use := range uses {
			kit.Check(r, use(payment{To: "\ufffd", cache: 1}))
		}
	})
}

// The work behind a step's value, progress and a result is done, so a loss there is logged once, and fails nothing.
func TestLossAfterTheEffectIsLoggedOnce(t *testing.T) {
	type answer struct {
		ID       string
		metadata map[string]int
	}
	type receipt struct{ Text string }
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			got, err := job.Try(ctx, "call", job.Retry{}, func(ctxType) (answer, error) { return answer{"a", map[string]int{"n": 1}}, nil })
			if err != nil {
				return err
			}
			if err := job.Progress(ctx, receipt{"\xff"}); err != nil {
				return err
			}
			return j.Finish(ctx, payment{To: got.ID, Price: coins{500}})
		})
		r.enqueue("a")
		r.enqueue("b")
		kit.Advance(time.Second)
		kit.Eq(r, "result", kit.Must(job.ResultOf[payment](r.Context(), r.q, "b"))(r), payment{To: "a"})
		r.wantLog(1, "JSON loses", "step:call", "field metadata")
		r.wantLog(1, "JSON loses", "progress", "not UTF-8")
		r.wantLog(1, "JSON loses", "result", "field cents")
	})
}

// An integer that a float64 would round passes the arguments, a step, a signal and the result.
func TestLargeIntegerInAnInterfaceStaysExact(t *testing.T) {
	type loose = map[string]any
	const id = int64(1<<53 + 1)
	withRig(t, job.Config{}, func(r *rig) {
		kind := job.Kind[loose]{Name: "loose"}
		kind.Handle(r.q, func(ctx ctxType, j *job.Job[loose]) error {
			saved, err := job.Try(ctx, "save", job.Retry{}, func(ctxType) (any, error) { return j.Args["id"], nil })
			if err != nil {
				return err
			}
			signal, err := job.Await[any](ctx, "go", time.Hour)
			if err != nil {
				return err
			}
			return j.Finish(ctx, []any{saved, signal, j.Args["n"]})
		})
		r.start()
		ticket := kit.Must(kind.Enqueue(r.Context(), r.q, loose{"id": id, "n": 1}, stream.JobID("a")))(r)
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", id))
		result := kit.Must(job.Result[[]any](r.Context(), ticket))(r)
		kit.Eq(r, "result", [3]any(result), [3]any{id, id, 1.0})
	})
}

func TestRehearsalNamesARenamedField(t *testing.T) {
	type before struct{ ID, Total int }
	type after struct{ ID, Sum int }
	withRig(t, job.Config{}, func(r *rig) {
		kit.Must(job.Kind[before]{Name: "pay"}.Enqueue(r.Context(), r.q, before{1, 500}))(r)
		for _, codec := range []stream.Codec[after]{nil, stream.JSONCodec[after]()} {
			findings := r.rehearse(func(q *job.Queue) {
				job.Kind[after]{Name: "pay", Codec: codec}.Handle(q, func(ctxType, *job.Job[after]) error { return nil })
			})
			kit.Eq(r, "findings", len(findings), 1)
			kit.Contains(r, fmt.Sprint(findings), `"Total", which looks renamed, since "Sum" is not stored`)
		}
	})
}
