package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// ProbeBackoff is how long CatchUp waits for a commit, before it looks whether only markers and aborted records are left.
var ProbeBackoff = kafka.Backoff{First: 3 * owner.MaxBatchAge, Longest: time.Minute}

// probePauseFactor is the least wait after such a look, as a multiple of its time. A look fetches input, which must not take much of
// a slow link from the processor.
const probePauseFactor = 10

// CatchUp waits until views see all that the inputs and the lookups have now.
func (t *Task) CatchUp(ctx context.Context) error {
	if err := t.Host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	return t.WithReason(ctx, t.AwaitInputs(ctx))
}

// WithReason adds to the error of a context what has kept the processor from its work.
func (t *Task) WithReason(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	reason := t.Explain(stream.TopicPartition{})
	if s := t.Host.Monitor.Read(); reason == "" && s.IsOwner && len(s.Program.Inputs) == 0 {
		reason = "; no instance with inputs is running"
	}
	return fmt.Errorf("%w%s", err, reason)
}

// AwaitInputs is CatchUp for a caller that has been checked, and adds the reason to an error by itself.
func (t *Task) AwaitInputs(ctx context.Context) error {
	return t.awaitInputs(ctx, false, func([]unread.Range) {})
}

// AwaitInputsAsOwner is AwaitInputs, but returns a fault.NotOwner once the instance is a standby.
func (t *Task) AwaitInputsAsOwner(ctx context.Context) error {
	return t.awaitInputs(ctx, true, func([]unread.Range) {})
}

// awaitInputs calls noteLeft with what is left to read, at first and after each advance.
func (t *Task) awaitInputs(ctx context.Context, needsOwner bool, noteLeft func([]unread.Range)) error {
	h := t.Host
	left, err := t.awaitEnds(ctx)
	noteLeft(left)
	var leastWait time.Duration
	for idleWaits := 0; err == nil && len(left) > 0; {
		limited, cancel := context.WithTimeout(ctx, max(ProbeBackoff.After(idleWaits+1), leastWait))
		var hasAdvanced, isDrained, isReplaced bool
		_ = h.Monitor.Await(limited, func(s *status.Status) bool { // an error that matters is returned below
			left, hasAdvanced = unread.Advance(left, s.Position)
			isDrained = s.IsDrained()
			isReplaced = needsOwner && s.KnowsOtherOwner()
			return hasAdvanced || isReplaced
		})
		cancel()
		if isReplaced {
			return h.NotOwner()
		}
		if hasAdvanced {
			noteLeft(left)
			idleWaits = 0
			continue
		}
		idleWaits++

		look := h.EngineDisk.Span(time.Now())
		found := unread.CheckEmpty(ctx, h, left)
		_, hasUnread := errors.AsType[unread.Error](found)
		if hasUnread {
			leastWait = probePauseFactor * look.Elapsed()
		}
		switch {
		case found == nil:
			left = nil
		case hasUnread && isDrained:
			err = fmt.Errorf("%w: %v", fault.ErrDrained, found)
		default: // the processor meets any other error too
			err = cmp.Or(h.Monitor.Read().Ended, ctx.Err())
		}
	}
	if err != nil {
		return err
	}
	return h.Shared.Monitor.AwaitLookups(ctx)
}

// awaitEnds returns what is left to read of all inputs. It waits for the state, and through outages.
func (t *Task) awaitEnds(ctx context.Context) ([]unread.Range, error) {
	h := t.Host
	isPresent := false // the state is known to be one that the log has
	for failures := 1; ; failures++ {
		loaded, err := h.Monitor.AwaitState(ctx)
		if err != nil {
			return nil, err
		}
		if loaded.IsElsewhere() {
			return nil, h.NotOwnerAt(&loaded)
		}
		var left []unread.Range
		if isPresent {
			left, err = unread.OfInputs(ctx, h, &loaded)
		} else if _, err = t.awaitPresentHistory(ctx, loaded.Checkpoint); err == nil {
			isPresent = true
			continue // with the state that is shown now
		}
		if !fault.IsOutage(err) && !fault.IsAny(err, cache.ErrEnded, stream.ErrUnknownTopic) {
			return left, err
		}
		if !chans.Sleep(ctx, instance.RetryBackoff.After(failures)) {
			return nil, fmt.Errorf("%w: %v", ctx.Err(), err)
		}
	}
}
