package task

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// erasePatience is how long Erase waits for a processor that gets no further with its input.
const erasePatience = time.Minute

// AwaitInputsForErasure waits until the handlers have had all records that the inputs have now, and so cannot write an erased key for
// them any more. If it gives up, the error says what is left.
func (t *Task) AwaitInputsForErasure(ctx context.Context) error {
	limited, giveUp := context.WithCancel(ctx)
	defer giveUp()
	patience := time.AfterFunc(erasePatience, giveUp)
	defer patience.Stop()

	program, err := t.Host.Monitor.AwaitProgram(limited)
	if err != nil {
		return err
	}
	if len(program.Inputs) == 0 {
		return t.checkInputsOfService(limited)
	}
	var left []unread.Range
	err = t.awaitInputs(limited, true, func(ranges []unread.Range) {
		left = ranges
		patience.Reset(erasePatience)
	})
	switch {
	case err == nil, errors.Is(err, fault.ErrDrained): // after a drain, no handler runs again
		return nil
	case limited.Err() == nil:
		return err
	}
	return fmt.Errorf("%s, and there was no progress for %v%s", describeLeft(left), erasePatience, t.Explain(stream.TopicPartition{}))
}

// checkInputsOfService is AwaitInputsForErasure for an owner without inputs. It does not wait, since no other instance handles any.
func (t *Task) checkInputsOfService(ctx context.Context) error {
	if s := t.Host.Monitor.Read(); s.IsDrained() {
		return nil
	}
	left, err := t.awaitEnds(ctx)
	if err == nil {
		err = unread.CheckEmpty(ctx, t.Host, left)
	}
	if _, hasUnread := errors.AsType[unread.Error](err); hasUnread {
		return fmt.Errorf("%s, and no instance with inputs is running", describeLeft(left))
	} else if err != nil {
		return fmt.Errorf("the inputs cannot be read: %w", err)
	}
	return nil
}

func describeLeft(left []unread.Range) string {
	if len(left) == 0 {
		return "the inputs or the lookups cannot be read"
	}
	text := fmt.Sprintf("offsets %d to %d of %s are left", left[0].From, left[0].End-1, left[0].In)
	if len(left) > 1 {
		text += fmt.Sprintf(", and some in %d more partitions", len(left)-1)
	}
	return text
}

// AwaitPurge waits until the files of the task's caches no longer have the values that an erasure has deleted.
func (t *Task) AwaitPurge(ctx context.Context, erasure int64) error {
	return t.Host.Monitor.Await(ctx, func(s *status.Status) bool {
		return (s.State != nil && s.Purged >= erasure) || (s.IsElsewhere() && !s.HasFiles)
	})
}

// CheckErased returns a fault.NotOwner if the shard of another instance has not erased these keys, or has one of them again. Its
// caches can have old values of a key that the log no longer has.
func (t *Task) CheckErased(ctx context.Context, keys []string) error {
	last, err := t.Host.Source.Last(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(last.Checkpoint.Erased, form.ErasureTag(keys)) {
		return t.Host.NotOwner()
	}
	isErased := matcherOf(keys)
	live := map[string]bool{}
	err = t.Host.Source.ReadAll(ctx, func(records []stream.Record) error {
		for _, r := range records {
			if r.Value == nil {
				delete(live, string(r.Key))
			} else if isErased(r.Key) {
				live[string(r.Key)] = true
			}
		}
		return nil
	})
	if err == nil && len(live) > 0 {
		return t.Host.NotOwner()
	}
	return err
}

// CountValues reads the state topic up to an offset, and counts the values of some keys. Replaced and aborted ones count too.
func (t *Task) CountValues(ctx context.Context, keys []string, end int64) (count int64, _ error) {
	isErased := matcherOf(keys)
	consumer, err := t.Host.Source.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Isolation: stream.ReadUncommitted, Reuse: true, MaxWait: poll.LongestWait,
	})
	if err != nil {
		return 0, err
	}
	defer poll.Close(consumer)
	if err := consumer.Assign(t.Host.Source.Partition()); err != nil {
		return 0, err
	}

	read := internals.CatchUp{Admin: t.Host.Admin, Consumer: consumer, IsTailing: true}
	read.Visit = func(records []stream.Record) error {
		for _, r := range records {
			if r.Value != nil && r.Offset < end && isErased(r.Key) {
				count++
			}
		}
		return nil
	}
	err = read.To(ctx, stream.Offsets{t.Host.Source.Partition(): {Offset: end}})
	return count, err
}

// matcherOf returns a function that reports whether an erasure of keys covers a record of the state topic.
func matcherOf(keys []string) func(stored []byte) bool {
	isErased := map[string]bool{}
	for _, key := range keys {
		isErased[key] = true
	}
	return func(stored []byte) bool {
		key, ok := form.UserKey(string(stored))
		return ok && isUnder(key, isErased)
	}
}

// isUnder reports whether a key, or its first parts, are among keys.
func isUnder(key string, keys map[string]bool) bool {
	for !keys[key] {
		last := strings.LastIndex(key, form.Separator)
		if last < 0 {
			return false
		}
		key = key[:last]
	}
	return true
}
