package engine_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The module stream/otel of release 3 imports internal/kafka, and a program may combine it with any later
// engine. So these names keep their package and their types, and the public errors stay made of them.
func TestReleasedOtelModuleFindsItsInternalNames(t *testing.T) {
	wrapped := func(err error) error { return fmt.Errorf("mail: %w", err) }
	kind, _ := errors.AsType[*kafka.Error](wrapped(stream.ErrLeaseLost))
	kit.Eq(t, "kind", kind.Error(), stream.ErrLeaseLost.Error())
	kit.Eq(t, "rejection", kafka.IsRejection(wrapped(stream.Reject(nil))), true)

	for err, isSnooze := range map[error]bool{stream.Snooze(time.Hour): true, stream.RetryAfter(time.Hour, nil): false} {
		delayed, _ := errors.AsType[*kafka.Delayed](wrapped(err))
		kit.Eq[time.Duration](t, "delay", delayed.Delay, time.Hour)
		kit.Eq[bool](t, "snooze", delayed.IsSnooze, isSnooze)
	}
}

// The public functions tell the same, also of other errors.
func TestInspectingErrors(t *testing.T) {
	type facts struct {
		kind                      error
		rejection, snooze, delays bool
		delay                     time.Duration
	}
	for err, want := range map[error]facts{
		nil:                             {},
		errors.New("mail"):              {},
		stream.Reject(stream.ErrClosed): {kind: stream.ErrClosed, rejection: true},
		fmt.Errorf("mail: %w", stream.Snooze(time.Hour)): {snooze: true, delays: true, delay: time.Hour},
		stream.RetryAfter(0, stream.ErrTimeout):          {kind: stream.ErrTimeout, delays: true},
	} {
		got := facts{kind: stream.KindOf(err), rejection: stream.IsRejection(err), snooze: stream.IsSnooze(err)}
		got.delay, got.delays = stream.DelayOf(err)
		if got != want {
			t.Errorf("%v: got %+v, want %+v", err, got, want)
		}
	}
}
