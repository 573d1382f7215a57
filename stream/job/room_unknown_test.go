package job

import (
	"errors"
	"testing"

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
