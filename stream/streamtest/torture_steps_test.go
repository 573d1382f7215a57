package streamtest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// ledger is what a shop's services know.
type ledger struct {
	charges  map[string]string // from a key to how it was paid
	refunded map[string]bool
	stock    map[string]bool // the keys of reservations
	parcels  map[string]bool
	mails    int
	serial   int
}

type orderTrial = streamtest.Trial[ledger]

// order is the workflow of a shop, with one mistake or none.
type order struct {
	*orderTrial
	mistake string
	q       *job.Queue
}

// These stand in the place of a mistake, and are none.
const withFallback, withGoroutines, withClockInAStep = "a fallback", "steps on goroutines", "the clock in a step"

var (
	purchaseKind = job.Kind[string]{Name: "order"}
	reserveKind  = job.Kind[string]{Name: "reserve"}
	refundKind   = job.Kind[string]{Name: "refund"}
	releaseKind  = job.Kind[string]{Name: "release"}
	recallKind   = job.Kind[string]{Name: "recall"}
)

func runShop(mistake string) func(*orderTrial, stream.Client) error {
	return func(t *orderTrial, c stream.Client) error {
		config := job.Config{Name: "shop", Workers: 2, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
		config.Queue.DedupWindow = 24 * time.Hour
		q, err := job.Open(t.Context(), c, config)
		if err != nil {
			return err
		}
		o := &order{t, mistake, q}
		purchaseKind.Handle(q, o.handle)
		reserveKind.Handle(q, o.reserve)
		for kind, undo := range map[*job.Kind[string]]func(l *ledger, key string){
			&refundKind:  func(l *ledger, key string) { l.refunded[key] = l.charges[key] != "" },
			&releaseKind: func(l *ledger, key string) { delete(l.stock, key) },
			&recallKind:  func(l *ledger, key string) { delete(l.parcels, key) },
		} {
			kind.Handle(q, func(_ context.Context, j *job.Job[string]) error {
				return o.change(func(l *ledger) { undo(l, j.Args) })
			})
		}

		if _, err := q.Jobs().Get(t.Context(), "7"); errors.Is(err, stream.ErrUnknownJob) {
			if _, err := purchaseKind.Enqueue(t.Context(), q, "", stream.JobID("7")); err != nil {
				return err
			}
		}
		if err := job.Send(t.Context(), q, "7", "address", "first", "home"); err != nil && !errors.Is(err, stream.ErrUnknownJob) {
			return err
		}
		return q.Run(t.Context())
	}
}

func (o *order) change(fn func(l *ledger)) error {
	return o.Do(func(l *ledger) {
		if l.charges == nil {
			*l = ledger{charges: map[string]string{}, refunded: map[string]bool{}, stock: map[string]bool{}, parcels: map[string]bool{}}
		}
		fn(l)
	})
}

// step has an effect under the step's token.
func (o *order) step(ctx context.Context, name string, effect func(l *ledger, key string)) error {
	fn := func(ctx context.Context) (bool, error) {
		return true, o.change(func(l *ledger) {
			key := job.Token(ctx, name)
			if o.mistake == "a step without a key" && name == "charge" {
				l.serial++
				key += strings.Repeat("+", l.serial-1)
			}
			effect(l, key)
		})
	}
	_, err := job.Try(ctx, name, job.Retry{}, fn)
	return err
}

func (o *order) undo(ctx context.Context, kind job.Kind[string], step string) error {
	key := job.Token(ctx, step)
	if o.mistake == "an Undo with another key" && step == "charge" {
		key = job.Token(ctx, "pay")
	}
	record, err := kind.Record(o.q, key)
	if err != nil {
		return err
	}
	return job.Undo(ctx, step, record)
}

func (o *order) reserve(ctx context.Context, _ *job.Job[string]) error {
	return cmp.Or(o.undo(ctx, releaseKind, "hold"), o.step(ctx, "hold", func(l *ledger, key string) { l.stock[key] = true }))
}

func (o *order) pay(ctx context.Context) error {
	charge := func(l *ledger, key string) { l.charges[key] = "paid" }
	switch o.mistake {
	case "a missing Undo":
		return o.step(ctx, "charge", charge)
	case "an Undo after its step":
		if err := o.step(ctx, "charge", charge); err != nil {
			return err
		}
		return o.undo(ctx, refundKind, "charge")
	}
	err := cmp.Or(o.undo(ctx, refundKind, "charge"), o.step(ctx, "charge", charge))
	_, hasFailed := errors.AsType[*job.StepError](err)
	switch {
	case hasFailed && o.mistake == withFallback:
		return cmp.Or(o.undo(ctx, refundKind, "card"), o.step(ctx, "card", charge))
	case hasFailed && o.mistake == "a failure that is ignored":
		return nil
	}
	return err
}

func (o *order) handle(ctx context.Context, j *job.Job[string]) error {
	child, err := reserveKind.Record(o.q, "")
	if err != nil {
		return err
	}
	outcomes, err := job.All[struct{}](ctx, "reserve", child)
	if err != nil {
		return err
	}
	if outcomes[0].Err != nil && o.mistake != "a child's error that is ignored" {
		return job.Abort(outcomes[0].Err)
	}
	if err := o.pay(ctx); err != nil {
		return err
	}

	nothing := func(*ledger, string) {}
	switch o.mistake {
	case "a mistake after a long sleep":
		err = cmp.Or(job.Sleep(ctx, "grace", 2*time.Hour), o.step(ctx, "mail", func(l *ledger, _ string) { l.mails++ }))
	case "a branch on the clock":
		if time.Now().Hour() < 12 {
			err = o.step(ctx, "express", nothing)
		}
	case withGoroutines:
		var other error
		var running sync.WaitGroup
		running.Go(func() { other = o.step(ctx, "label", nothing) })
		running.Go(func() { err = o.step(ctx, "invoice", nothing) })
		running.Wait()
		err = cmp.Or(err, other)
	case withClockInAStep:
		hour, hourErr := job.Try(ctx, "hour", job.Retry{}, func(context.Context) (int, error) { return time.Now().Hour(), nil })
		err = hourErr
		if err == nil && hour < 12 {
			err = job.Sleep(ctx, "pack", time.Second)
		}
	case "a name that is not stable":
		err = o.step(ctx, fmt.Sprint("note ", j.Attempt), nothing)
	case "an effect between steps":
		err = o.change(func(l *ledger) { l.mails++ })
	}
	if err != nil {
		return err
	}
	if _, err := job.Receive[string](ctx, "address", "address", time.Minute); errors.Is(err, job.ErrNoSignal) {
		return job.Abort(err)
	} else if err != nil {
		return err
	}
	return cmp.Or(o.undo(ctx, recallKind, "ship"), o.step(ctx, "ship", func(l *ledger, key string) { l.parcels[key] = true }))
}

func checkShop(t *orderTrial, _ stream.Client, l *ledger) {
	t.Resume()
	paid := 0
	for key := range l.charges {
		if !l.refunded[key] {
			paid++
		}
	}
	if paid != len(l.parcels) || paid != len(l.stock) || paid > 1 || l.mails > 1 {
		t.Errorf("%d payments, %d reservations, %d parcels and %d mails", paid, len(l.stock), len(l.parcels), l.mails)
	}
}

func TestTortureStepFaultsFindMistakes(t *testing.T) {
	kit.Slow(t)
	for mistake, want := range map[string][]string{
		"a missing Undo":                  {`fault: a cancel of the workflow during step "charge"`, "1 payments, 0 reservations"},
		"an Undo after its step":          {`fault: a cancel of the workflow during step "charge"`, "1 payments, 0 reservations"},
		"an Undo with another key":        {`fault: a cancel of the workflow during step "charge"`, "1 payments, 0 reservations"},
		"an effect between steps":         {`fault: one failure of step "charge" of kind "order", and a replay`, "2 mails"},
		"a step without a key":            {`fault: a power cut between the effect and the note of step "charge"`, "2 payments"},
		"a mistake after a long sleep":    {`the note of step "mail"`, "2 mails"},
		"a branch on the clock":           {`after step "express"`, "a replay 13h37m11s", "asks for other calls", `"receive:address"`},
		"a name that is not stable":       {`fault: a power cut between the effect and the note of step "note 1"`, `"step:note 2"`},
		"a failure that is ignored":       {`fault: a lasting failure of step "charge"`, "0 payments, 1 reservations, 1 parcels"},
		"a child's error that is ignored": {`fault: a lasting failure of step "hold" of kind "reserve"`, "1 payments, 0 reservations"},
	} {
		t.Run(mistake, func(t *testing.T) {
			report := streamtest.TortureReport(t, 1, 0, runShop(mistake), checkShop, streamtest.WithStepFaults())
			kit.Contains(t, report, append(want, "replay: RUNNEL_TORTURE_SEED=")...)

			// The line that it prints repeats the fault in one run.
			_, line, _ := strings.Cut(report, "\nreplay: RUNNEL")
			for assignment := range strings.FieldsSeq("RUNNEL" + line) {
				if name, value, ok := strings.Cut(assignment, "="); ok {
					t.Setenv(name, value)
				}
			}
			again := streamtest.TortureReport(t, 1, 0, runShop(mistake), checkShop, streamtest.WithStepFaults())
			kit.Contains(t, again, append(want, "run 1 of 1 failed")...)
		})
	}
}

// A round has 82 runs: for each program five at each step, one at each wait, and five with crashes.
func TestTortureStepFaultsRaiseNoAlarm(t *testing.T) {
	kit.Slow(t)
	for _, program := range []string{withFallback, withGoroutines, withClockInAStep} {
		t.Run(program, func(t *testing.T) {
			for range kit.Rounds(1, 5) {
				streamtest.Torture(t, 5, runShop(program), checkShop, streamtest.WithStepFaults())
			}
		})
	}
}

func TestTortureStepFaultsNeedAStep(t *testing.T) {
	report := streamtest.TortureReport(t, 1, 0, func(*orderTrial, stream.Client) error { return nil }, nil, streamtest.WithStepFaults())
	kit.Contains(t, report, "has seen no step")
}

func TestTortureRefusesAStepFaultThatNeverComes(t *testing.T) {
	t.Setenv("RUNNEL_TORTURE_FAULT", "cancel/order/step/typo")
	kit.Contains(t, streamtest.TortureReport(t, 1, 0, runShop(""), checkShop, streamtest.WithStepFaults()), `has not reached step "typo"`)
}

// Each round of a cart notes an undo, and begins the next with Finish. That passes, since a subscription looks the same.
func TestTortureStepFaultsNameTheUndosOfEarlierRounds(t *testing.T) {
	const variable = "RUNNEL_TEST_CART"
	if os.Getenv(variable) == "" {
		for _, result := range []string{"PASS", "FAIL"} {
			cmd := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$") // without -v
			cmd.Env = append(os.Environ(), variable+"="+result)
			output, _ := cmd.CombinedOutput()
			out := string(output)
			kit.Contains(t, out, result, `a cancel in a later round of kind "cart" leaves noted undos behind, such as "release"`)
			kit.Eq(t, "lines", strings.Count(out, "leaves noted undos"), 1)
		}
		return
	}

	streamtest.Torture(t, 1, func(t *orderTrial, c stream.Client) error {
		q, err := job.Open(t.Context(), c, job.Config{Name: "shop", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		releaseKind.Handle(q, func(context.Context, *job.Job[string]) error { return nil })
		// A list notes no undos, and a ticket has only one round.
		for name, rounds := range map[string]int{"cart": 3, "list": 3, "ticket": 1} {
			kind := job.Kind[int]{Name: name}
			kind.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
				release, err := releaseKind.Record(q, job.Token(ctx, "reserve"))
				if err == nil && name != "list" {
					err = job.Undo(ctx, "release", release)
				}
				if err != nil || j.Args == rounds {
					return err
				}
				next, err := kind.Record(q, j.Args+1, stream.JobID(j.ID))
				if err != nil {
					return err
				}
				return j.Finish(ctx, nil, next)
			})
			if _, err := kind.Enqueue(t.Context(), q, 1, stream.JobID(name)); err != nil {
				return err
			}
		}
		return q.Run(t.Context())
	}, func(t *orderTrial, _ stream.Client, _ *ledger) {
		if os.Getenv(variable) == "FAIL" {
			t.Errorf("planted")
		}
	}, streamtest.WithStepFaults())
}
