package job

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A second try could enqueue the next records twice.
func TestStoreWithAnUnknownOutcomeIsNotRepeated(t *testing.T) {
	calls := 0
	err := new(attempt).whenThereIsRoom(func() error {
		calls++
		return errors.Join(stream.ErrDiskFull, stream.ErrOutcomeUnknown)
	})
	kit.Eq(t, "the error is returned", errors.Is(err, stream.ErrOutcomeUnknown), true)
	kit.Eq(t, "calls", calls, 1)
}

func TestStoreWaitsForTheEndOfTheLastTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := &handlerRun{ctx: t.Context(), queue: &Queue{logger: slog.New(slog.DiscardHandler)}, delivery: &stream.Delivery{}}
		results := []error{stream.ErrDiskFull, kafka.ErrConcurrentTxns, nil}
		kit.Check(t, run.attempt().whenThereIsRoom(func() (err error) {
			err, results = results[0], results[1:]
			return err
		}))
	})
}

// fullAtFirst is an attempt whose disk has no room for the first call of Continue.
type fullAtFirst struct {
	jobCopy
	calls int
}

func (f *fullAtFirst) Continue(context.Context, jobtable.Round) error {
	if f.calls++; f.calls == 1 {
		return stream.ErrDiskFull
	}
	return nil
}

func TestContinueWaitsForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &stream.Delivery{}
		full := &fullAtFirst{}
		hidden.Of(d).Bind(d, "jobs", full)
		kit.Check(t, (&Job[int]{Delivery: d}).Continue(t.Context(), 1))
		kit.Eq(t, "calls", full.calls, 2)
	})
}
