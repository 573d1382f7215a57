package client

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var errInterrupted = errors.New("interrupted")

// observeContext applies events to a handler's context, and returns all that the handler can see of it during and after them.
func observeContext(events []string, isLazy bool) (seen []string) {
	type key struct{}
	parent, interrupt := context.WithCancelCause(context.WithValue(context.Background(), key{}, "value"))
	defer interrupt(nil)
	next := func(deadline time.Time) (context.Context, context.CancelFunc) {
		return context.WithDeadline(parent, deadline)
	}
	if isLazy {
		deadlines := NewDeadlines(parent)
		defer deadlines.Close()
		next = deadlines.Next
	}

	began := time.Now()
	ctx, cancel := next(began.Add(time.Minute))
	contexts := []context.Context{ctx}
	for _, event := range events {
		switch event {
		case "ask":
			seen = append(seen, fmt.Sprint(ctx.Err()))
		case "derive":
			child, cancelChild := context.WithCancel(ctx)
			defer cancelChild()
			contexts = append(contexts, child)
		case "interrupt":
			interrupt(errInterrupted)
		case "overrun":
			time.Sleep(time.Hour)
		case "return":
			cancel()
			ctx, cancel = next(time.Now().Add(time.Minute))
			contexts = append(contexts, ctx)
		}
		synctest.Wait()
	}

	defer cancel()
	for _, ctx := range contexts {
		deadline, _ := ctx.Deadline()
		seen = append(seen, fmt.Sprintln(ctx.Value(key{}), context.Cause(ctx), ctx.Err(), chans.IsClosed(ctx.Done()), deadline.Sub(began)))
	}
	return seen
}

// In each order of events, a handler sees what it would see of context.WithDeadline, however late it looks.
func TestDeadlinesAreThoseOfPackageContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var extend func(events []string)
		extend = func(events []string) {
			kit.Eq(t, fmt.Sprint("after ", events), observeContext(events, true), observeContext(events, false))
			if len(events) < 5 {
				for _, event := range []string{"ask", "derive", "interrupt", "overrun", "return"} {
					extend(append(events, event))
				}
			}
		}
		extend(nil)
	})
}

func TestUnusedDeadlineIsOneAllocation(t *testing.T) {
	deadlines := NewDeadlines(t.Context())
	defer deadlines.Close()
	allocations := testing.AllocsPerRun(100, func() {
		ctx, cancel := deadlines.Next(time.Now().Add(time.Hour))
		kit.Check(t, ctx.Err()) // as QueueRun does
		cancel()
	})
	kit.Eq(t, "allocations", allocations, 1)
}
