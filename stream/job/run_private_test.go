package job_test

import (
	"errors"
	"math"
	"math/big"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// card marks the keys and values that must not reach the log.
const card = "4111111111111111"

// decimalCodec has the errors of package strconv, which quote their input.
type decimalCodec struct{}

func (decimalCodec) Append(dst []byte, n int8) ([]byte, error) {
	return strconv.AppendInt(dst, int64(n), 10), nil
}

func (decimalCodec) Decode(src []byte) (int8, error) {
	if src[0] == '!' {
		panic(string(src))
	}
	n, err := strconv.ParseInt(string(src), 10, 8)
	return int8(n), err
}

// unwritable quotes its value in the error of its marshaler.
type unwritable struct{}

func (unwritable) MarshalText() ([]byte, error) { return nil, errors.New("unknown " + card) }

// fussy has fields whose decoders quote their input.
type fussy struct {
	Small   int8
	At      time.Time
	Address netip.Addr
	Big     *big.Int
	Quoted  int `json:",string"`
	ByName  map[string]struct{ N int }
	ByNum   map[int8]int
}

// Each text fails to decode into a fussy, or loses a part, in a way of its own.
var unfitForFussy = []string{
	`{"Small":` + card + `}`, `{"Small":"` + card + `"}`, `{"At":"` + card + `"}`, `{"Address":"` + card + `"}`,
	`{"Big":"x` + card + `"}`, `{"Quoted":"x` + card + `"}`, `{"ByName":{"` + card + `":{"N":"x"}}}`,
	`{"ByName":{"` + card + `":{"M":1}}}`, `{"ByNum":{"` + card + `":1}}`, `{"` + card + `":1}`, `{"Small":1}` + card, card,
}

func (r *rig) wantNoCardLogged(lines ...string) {
	r.Helper()
	r.wantLog(0, card)
	r.mu.Lock()
	defer r.mu.Unlock()
	kit.Contains(r, r.log.String(), lines...)
}

// Arguments that do not decode reach no log, of a worker or of its keeper. The job keeps the whole error of its own codec.
func TestLogHasNoArguments(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		typed := job.Kind[fussy]{Name: "typed", MaxAttempts: 1}
		coded := job.Kind[int8]{Name: "coded", Codec: decimalCodec{}}
		typed.Handle(r.q, func(ctxType, *job.Job[fussy]) error { return nil })
		coded.Handle(r.q, func(ctxType, *job.Job[int8]) error { return nil })
		enqueue := func(record stream.Record, value string) {
			record.Key, record.Value = []byte(card), []byte(value)
			p := kit.Must(r.client.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
			defer p.Close(r.Context())
			kit.Must(p.ProduceSync(r.Context(), &record))(r)
		}
		for _, value := range unfitForFussy {
			enqueue(kit.Must(typed.Record(r.q, fussy{}))(r), value)
		}
		enqueue(kit.Must(coded.Record(r.q, 0, stream.JobID("coded")))(r), card)
		enqueue(kit.Must(coded.Record(r.q, 0))(r), "!"+card)
		r.start()
		r.wantJob("coded", stream.JobDead, 1, card)
		r.wantNoCardLogged("do not decode", "kind=coded", "panicked")
	})
}

// Neither does the log get what a workflow saves, receives or enqueues, when its handler returns the errors of those calls.
func TestLogHasNoValuesOfAWorkflow(t *testing.T) {
	type hidden struct {
		Name   string
		number string
	}
	step := func(value any) func(ctxType, *textJob) error {
		return func(ctx ctxType, _ *textJob) error {
			return errOf(job.Try(ctx, "step", job.Retry{}, func(ctxType) (any, error) { return value, nil }))
		}
	}
	handlers := map[string]func(ctxType, *textJob) error{
		"no JSON":   step(map[string]float64{card: math.NaN()}),
		"marshaler": step(unwritable{}),
		"not text":  step(map[string]string{card: card + "\xff"}),
		"lost":      step(map[string]hidden{card: {card, card}}),
		"large":     step(strings.Repeat(card, 70_000)),
		"result":    func(ctx ctxType, j *textJob) error { return j.Finish(ctx, map[string]hidden{card: {card, card}}) },
		"progress":  func(ctx ctxType, _ *textJob) error { return job.Progress(ctx, map[string]any{card: math.Inf(1)}) },
		"signal":    func(ctx ctxType, _ *textJob) error { return errOf(job.Await[map[string]int8](ctx, "paid", day)) },
		"array":     func(ctx ctxType, _ *textJob) error { return errOf(job.Await[map[string][2]int](ctx, "paid", day)) },
		"message":   func(ctx ctxType, _ *textJob) error { return errOf(job.Receive[time.Time](ctx, "first", "inbox", day)) },
		"unread":    func(ctx ctxType, _ *textJob) error { return job.Sleep(ctx, "nap", time.Minute) },
		"long":      func(ctxType, *textJob) error { return errors.New(strings.Repeat("x", 1_300_000)) },
	}
	withRig(t, job.Config{}, func(r *rig) {
		ctx := r.Context()
		for id := range handlers {
			r.enqueue(id)
		}
		kit.Check(r, job.Signal(ctx, r.q, "signal", "paid", map[string]string{card: card}))
		kit.Check(r, job.Signal(ctx, r.q, "array", "paid", map[string][]int{card: {1}}))
		kit.Check(r, job.Send(ctx, r.q, "message", "inbox", card, card))
		kit.Check(r, job.Signal(ctx, r.q, "unread", "paid", card))
		kit.Check(r, job.Send(ctx, r.q, "unread", "inbox", card, card))
		r.run(func(ctx ctxType, j *textJob) error { return handlers[j.Args](ctx, j) })
		kit.Advance(2 * time.Minute)
		r.wantNoCardLogged("id=\"no JSON\"", "id=large", "id=signal", "id=array", "id=message", "without reading a signal", "id=long")
		r.wantLog(0, strings.Repeat("x", 3000))
	})
}

// A queue that is full names no key, also not to a handler that returns its error.
func TestLogHasNoKeyOfAFullQueue(t *testing.T) {
	for _, bound := range []stream.QueueConfig{{MaxOpenJobs: 4}, {MaxOpenJobsPerKey: 4}} {
		config := job.Config{Queue: bound, Producer: stream.ProducerConfig{FailWhenFull: true}}
		withRig(t, config, func(r *rig) {
			keyed := job.Kind[int]{Name: "keyed", Key: func(int) string { return card }}
			var err error
			for i := 0; err == nil && i < 100; i++ {
				_, err = keyed.Enqueue(r.Context(), r.q, i)
				kit.Advance(time.Second)
			}
			kit.Is(r, err, stream.ErrFull)
			kit.Eq(r, err.Error(), strings.Contains(err.Error(), card), false)
			r.wantNoCardLogged()
		})
	}
}
