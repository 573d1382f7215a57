package usercode

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// ErrBlocked is the error of a Close that has given up on a callback.
var ErrBlocked = fmt.Errorf("%w: a callback has not returned in time", kafka.ErrTimeout)

// CloseAll closes clients concurrently, so that the callback of one client cannot use up the time of the others. It returns their
// errors, and also ErrBlocked if it stops waiting for a client that is stuck in a callback after ctx has ended.
//
// A client for which inside returns true is closed on the calling goroutine, because only there can it tell that it must not wait
// for the running callback.
func CloseAll[T any](
	ctx context.Context, clients []T, inside func(T) bool, closeOne func(T, context.Context) error,
) error {
	return closeEach(ctx, clients, inside, closeOne, false)
}

// CloseInTurn is like CloseAll, for clients whose callbacks may share state. It closes them one after the other, but starts the
// next if a client takes longer than Patience. If ctx has ended by then, it closes all remaining clients concurrently.
func CloseInTurn[T any](
	ctx context.Context, clients []T, inside func(T) bool, closeOne func(T, context.Context) error,
) error {
	return closeEach(ctx, clients, inside, closeOne, true)
}

func closeEach[T any](
	ctx context.Context, clients []T, inside func(T) bool, closeOne func(T, context.Context) error, inTurn bool,
) error {
	var mu sync.Mutex
	var errs []error
	note := func(err error) {
		mu.Lock()
		defer mu.Unlock()
		errs = append(errs, err)
	}
	var running sync.WaitGroup
	var own []T
	for _, c := range clients {
		if inside(c) {
			own = append(own, c)
			continue
		}
		running.Add(1)
		closed := Go(func() {
			defer running.Done()
			note(closeOne(c, ctx))
		})
		if inTurn && !AwaitFor(Patience, closed) && ctx.Err() != nil {
			inTurn = false // there is no time to wait that long for each of the remaining clients
		}
	}
	for _, c := range own {
		note(closeOne(c, ctx))
	}
	// Each client may take Patience for its own callbacks, and should have the chance to report them itself.
	done := Go(running.Wait)
	if !Await(ctx, done) && !AwaitFor(Patience, done) {
		note(ErrBlocked)
	}
	mu.Lock()
	defer mu.Unlock()
	return errors.Join(errs...)
}
