package owner

import (
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// MaxAttempts gives up on a record only for failures that may be the record's own.
func TestWhichFailuresGiveUp(t *testing.T) {
	for _, c := range []struct {
		cause     error
		attempts  int
		isGivenUp bool
	}{
		{errors.New("bad record"), 2, true},
		{stream.ErrDiskFull, 2, false},
		{fault.ErrUndecodable, 2, false},
		{fault.ErrRenamedField, 2, false},
		{cache.ErrEnded, 2, false},
		{&fault.Postponed{Cause: errors.New("the registry is down")}, 0, false},
	} {
		f := failures{host: newTestHost()}
		f.host.Config.MaxAttempts = 2
		input := &record{Record: &stream.Record{}, partition: &partition{}}
		f.noteFailure(input, c.cause)
		kit.Eq(t, fmt.Sprint(c.cause, ": given up at once"), f.stuck.isGivenUp, false)
		f.noteFailure(input, c.cause)
		kit.Eq(t, fmt.Sprint(c.cause, ": attempts"), f.stuck.attempts, c.attempts)
		kit.Eq(t, fmt.Sprint(c.cause, ": given up"), f.stuck.isGivenUp, c.isGivenUp)
	}
}
