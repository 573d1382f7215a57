package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var (
	discard  = slog.New(slog.DiscardHandler)
	errBoom  = errors.New("boom")
	errNoACL = errors.New("access denied")
)

// script is a ProcessDriver with one input. It notes its calls, and fails them as told.
type script struct {
	errs      map[string][]error // by call, in order
	calls     []string
	committed bool
}

func (s *script) call(name string) error {
	s.calls = append(s.calls, name)
	if len(s.errs[name]) == 0 {
		return nil
	}
	err := s.errs[name][0]
	s.errs[name] = s.errs[name][1:]
	return err
}

func (s *script) Poll(context.Context, int) (int, error) {
	if s.committed {
		return 0, kafka.ErrClosed
	}
	return 1, nil
}

func (s *script) Input() Spans                            { return nil }
func (s *script) Assignment() []kafka.TopicPartition      { return nil }
func (s *script) Begin(context.Context) error             { return s.call("begin") }
func (s *script) Transform(context.Context, func()) error { return s.call("fn") }
func (s *script) SendOffsets(context.Context) error       { return nil }
func (s *script) Commit(context.Context) error            { return s.call("commit") }
func (s *script) Abort(context.Context) error             { return s.call("abort") }
func (s *script) InterceptCommit()                        { s.committed = true }
func (s *script) SeekBack()                               { _ = s.call("seek") }
func (s *script) DropInput()                              {}

func (s *script) Sleep(_ context.Context, delay time.Duration) error { return s.call(delay.String()) }

func (s *script) CloseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithCancel(ctx)
}

func newProcess(driver ProcessDriver) *Process {
	return &Process{Driver: driver, Logger: discard, Notices: new(Notices), MaxRecords: 1, TxnTimeout: time.Hour, MaxPollInterval: time.Hour}
}

func TestProcessSteps(t *testing.T) {
	type errs = map[string][]error
	unknown := kafka.OutcomeUnknown
	for name, c := range map[string]struct {
		errs errs
		want string
		err  error
	}{
		"success":   {nil, "begin fn commit committed", kafka.ErrClosed},
		"permanent": {errs{"fn": {errBoom}}, "begin fn abort aborted seek", errBoom},
		"permanent on this backend": {
			errs{"fn": {fmt.Errorf("%w: %w", kafka.ErrTxnAborted, errNoACL)}}, "begin fn abort aborted seek", errNoACL,
		},
		"a delay": {
			errs{"fn": {&kafka.Delayed{Delay: time.Hour, Err: context.DeadlineExceeded}, &kafka.Delayed{IsSnooze: true}}},
			"begin fn abort aborted seek 1h0m0s begin fn abort aborted seek 200ms begin fn commit committed", kafka.ErrClosed,
		},
		"a delay for a fatal error": {
			errs{"fn": {&kafka.Delayed{Delay: time.Hour, Err: kafka.ErrFenced}}}, "begin fn abort aborted seek", kafka.ErrFenced,
		},
		"a rejected delay": {errs{"fn": {kafka.Reject(&kafka.Delayed{Err: errBoom})}}, "begin fn abort aborted seek", errBoom},
		"begin fails": {
			errs{"begin": {kafka.ErrTimeout}}, "begin seek 100ms begin fn commit committed", kafka.ErrClosed,
		},
		"abort is repeated": {
			errs{"fn": {kafka.ErrRebalance}, "abort": {kafka.ErrTimeout}},
			"begin fn abort 100ms abort aborted seek 200ms begin fn commit committed", kafka.ErrClosed,
		},
		"commit is repeated": {
			errs{"commit": {unknown(kafka.ErrTimeout), kafka.ErrMetaFailed}},
			"begin fn commit 100ms commit 200ms commit committed", kafka.ErrClosed,
		},
		"fenced while in doubt": {
			errs{"commit": {unknown(kafka.ErrFenced)}, "abort": {kafka.ErrFenced, kafka.ErrFenced}},
			"begin fn commit abort abort unknown", kafka.ErrFenced,
		},
		"closed while in doubt": {
			errs{"commit": {unknown(errBoom)}, "100ms": {kafka.ErrClosed}, "abort": {kafka.ErrInvalidTxnState}},
			"begin fn commit 100ms abort committed", errBoom,
		},
	} {
		t.Run(name, func(t *testing.T) {
			driver := &script{errs: c.errs}
			p := newProcess(driver)
			p.Permanent = []error{errNoACL}
			p.OnTxnEnd = func(o TxnOutcome) { _ = driver.call(o.String()) }
			if err := p.Run(t.Context()); !errors.Is(err, c.err) {
				t.Errorf("Run returned %v, want %v", err, c.err)
			}
			kit.Eq(t, "calls", strings.Join(driver.calls, " "), c.want)
		})
	}
}

// A cluster that is down, or keeps giving a strange answer, does not keep Process from returning an error.
func TestProcessDoesNotWaitInVainForACluster(t *testing.T) {
	down := slices.Repeat([]error{kafka.ErrTimeout}, 10)
	strange := slices.Repeat([]error{kafka.OutcomeUnknown(errBoom)}, 10)
	for want, errs := range map[string]map[string][]error{
		"begin fn seek":               {"fn": {errBoom}, "abort": down},
		"begin fn commit abort abort": {"commit": strange, "abort": strange},
	} {
		driver := &script{errs: errs}
		p := newProcess(driver)
		p.IsOnCluster = true
		if err := p.Run(t.Context()); !errors.Is(err, errBoom) {
			t.Errorf("Run returned %v, want %v", err, errBoom)
		}
		if got := strings.Join(driver.calls, " "); got != want {
			t.Errorf("calls: %s, want %s", got, want)
		}
	}
}

// lateScript's first call of the function sends, and returns nil when its context ends.
type lateScript struct{ script }

func (s *lateScript) Transform(ctx context.Context, onSend func()) error {
	onSend()
	if !slices.Contains(s.calls, "fn") {
		<-ctx.Done()
	}
	return s.call("fn")
}

// Kafka would still commit for some seconds after the timeout, but the function may have stopped early.
func TestProcessNeverCommitsAfterItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		driver := new(lateScript)
		kit.Is(t, newProcess(driver).Run(t.Context()), kafka.ErrClosed)
		kit.Eq(t, "calls", strings.Join(driver.calls, " "), "begin fn abort seek 100ms begin fn commit")
	})
}

// An error of the function's own ends Process, also if it comes after the timeout.
func TestProcessReturnsALateError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		driver := &lateScript{script{errs: map[string][]error{"fn": {errBoom}}}}
		kit.Is(t, newProcess(driver).Run(t.Context()), errBoom)
	})
}

// lateBatchScript is a lateScript whose input is as large as Process allows. It notes that size.
type lateBatchScript struct{ lateScript }

func (s *lateBatchScript) Poll(_ context.Context, max int) (int, error) {
	if s.committed {
		return 0, kafka.ErrClosed
	}
	return max, s.call(fmt.Sprint("poll:", max))
}

// The timeout may have caused a later error, so Process tries again with fewer records. The error stands only if it is
// fatal, or if it comes from a single record and does not name the context.
func TestProcessTriesAgainAfterALateError(t *testing.T) {
	const retry = "begin fn abort seek 100ms"
	for name, c := range map[string]struct {
		records int
		failure error
		want    string
		err     error
	}{
		"many records":           {8, errBoom, "poll:8 " + retry + " poll:2 begin fn commit", kafka.ErrClosed},
		"two records":            {2, errBoom, "poll:2 " + retry + " poll:1 begin fn commit", kafka.ErrClosed},
		"a cancelled context":    {1, context.Canceled, "poll:1 " + retry + " poll:1 begin fn commit", kafka.ErrClosed},
		"a context that expired": {1, context.DeadlineExceeded, "poll:1 " + retry + " poll:1 begin fn commit", kafka.ErrClosed},
		"a fatal error":          {8, kafka.ErrFenced, "poll:8 begin fn abort seek", kafka.ErrFenced},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				driver := new(lateBatchScript)
				driver.errs = map[string][]error{"fn": {c.failure}}
				p := newProcess(driver)
				p.MaxRecords = c.records
				kit.Is(t, p.Run(t.Context()), c.err)
				kit.Eq(t, "calls", strings.Join(driver.calls, " "), c.want)
			})
		})
	}
}

// keepingScript keeps the function's context, as a function does that starts work in the background.
type keepingScript struct {
	script
	ctx context.Context
}

func (s *keepingScript) Transform(ctx context.Context, _ func()) error {
	s.ctx = ctx
	return nil
}

func TestContextOfTheFunctionOutlastsProcess(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	driver := new(keepingScript)
	kit.Is(t, newProcess(driver).Run(ctx), kafka.ErrClosed)
	kit.Check(t, driver.ctx.Err())
	cancel()
	kit.Is(t, driver.ctx.Err(), context.Canceled)
}
