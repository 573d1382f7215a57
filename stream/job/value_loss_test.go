package job_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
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

// The work behind progress, a result and a library's value in a step is done, so a loss there is logged once, and fails nothing.
func TestLossAfterTheEffectIsLoggedOnce(t *testing.T) {
	type answer struct {
		ID   string
		From *url.URL
	}
	type receipt struct{ Text string }
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			got, err := job.Try(ctx, "call", job.Retry{}, func(ctxType) (answer, error) {
				return answer{"a", &url.URL{User: url.User("ann")}}, nil
			})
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
		r.wantLog(1, "JSON loses", "step:call", "field username")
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

// A handler must not go on with less than its step has returned.
func TestStepFailsIfItsOwnTypeLosesAField(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "charge", job.Retry{}, value(payment{To: "ann", Price: coins{500}})))
		})
		r.enqueue("a")
		kit.Advance(time.Second)
		r.wantJob("a", stream.JobDead, 1, "field cents")
	})
}

// color has no decoder.
type color int

func (color) MarshalText() ([]byte, error) { return []byte("red"), nil }

// What a job will decode must decode. A result may be for another program.
func TestValueWithoutADecoderIsRefused(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		r.enqueue("a")
		for _, err := range []error{
			errOf(job.Kind[color]{Name: "paint"}.Enqueue(ctx, r.q, 1)),
			errOf(job.Kind[fmt.Stringer]{Name: "paint", Codec: stream.JSONCodec[fmt.Stringer]()}.Enqueue(ctx, r.q, time.Second)),
			job.Signal(ctx, r.q, "a", "paint", color(1)),
			job.Send(ctx, r.q, "a", "box", "", color(1)),
		} {
			kit.Says(r, err, stream.ErrInvalidRecord, "does not decode again")
		}
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, color(1)) })
		r.wantResult("a", "red")
	})
}

// A signed body passes the arguments, a step, a signal, a message and the result.
func TestRawMessageKeepsItsBytes(t *testing.T) {
	type hook struct{ Body json.RawMessage }
	sent := hook{[]byte("{\n  \"url\": \"/?a&b\"\n}")}
	withRig(t, job.Config{}, func(r *rig) {
		kind := job.Kind[hook]{Name: "hook"}
		kind.Handle(r.q, func(ctx ctxType, j *job.Job[hook]) error {
			saved, stepErr := job.Try(ctx, "save", job.Retry{}, value(j.Args))
			signal, signalErr := job.Await[hook](ctx, "go", time.Hour)
			message, messageErr := job.Receive[hook](ctx, "item", "box", time.Hour)
			if err := cmp.Or(stepErr, signalErr, messageErr, job.Sleep(ctx, "pause", time.Minute)); err != nil {
				return err
			}
			return j.Finish(ctx, []hook{saved, signal, message})
		})
		ticket := kit.Must(kind.Enqueue(r.Context(), r.q, sent, stream.JobID("a")))(r)
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", sent))
		kit.Check(r, job.Send(r.Context(), r.q, "a", "box", "", sent))
		r.start()
		kit.Eq(r, "result", kit.Must(job.Result[[]hook](r.Context(), ticket))(r), []hook{sent, sent, sent})
	})
}

// A sender that repeats a stored signal may have another encoder.
func TestSignalWithOtherEscapesIsARepeat(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		kit.Check(r, r.q.Jobs().Signal(r.Context(), "a", "go", kit.Must(json.Marshal("a&b"))(r)))
		kit.Check(r, job.Signal(r.Context(), r.q, "a", "go", "a&b"))
		kit.Is(r, job.Signal(r.Context(), r.q, "a", "go", "a&c"), stream.ErrSignalRefused)
	})
}
