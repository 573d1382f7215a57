package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
)

// Unreported keeps the failures of a producer's records that had no callback, until Flush or Close returns them. It is safe for
// concurrent use.
type Unreported struct {
	mu struct {
		sync.Mutex
		first error
		count int
	}
}

// Add notes the failure of one record. It logs the first since the last Take, because a server may not call Flush or Close for months.
func (u *Unreported) Add(logger *slog.Logger, err error) {
	u.mu.Lock()
	u.mu.count++
	isFirst := u.mu.count == 1
	if isFirst {
		u.mu.first = err
	}
	u.mu.Unlock()
	if isFirst {
		logger.Error("a record without a callback has failed; Flush or Close will say how many more have", "error", err)
	}
}

// Take returns an error that wraps the first failure since the last call, or nil.
func (u *Unreported) Take() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	first, count := u.mu.first, u.mu.count
	u.mu.first, u.mu.count = nil, 0
	switch count {
	case 0:
		return nil
	case 1:
		return fmt.Errorf("a record without a callback has failed: %w", first)
	}
	return fmt.Errorf("%d records without a callback have failed, the first with: %w", count, first)
}

// refusal is the cause of a context from WithRefusal.
type refusal struct{ error }

// WithRefusal returns a context with which Produce sends nothing, and fails the record with err. A wrapper of a producer so reports its own
// failure like any other: in order with the other callbacks, to the transaction, or to Flush.
func WithRefusal(ctx context.Context, err error) context.Context {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	cancel(refusal{err})
	return ctx
}

// Refusal returns the error of a context from WithRefusal, and otherwise nil.
func Refusal(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	refused, _ := errors.AsType[refusal](context.Cause(ctx))
	return refused.error
}
