package stream_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A panic in an event's function stops neither the engine's work nor the process.
func TestEventPanicIsRecovered(t *testing.T) {
	calls := 0
	o := &stream.Options{FS: vfs.NewMemory(), MinFree: -1}
	o.Events.StrayDirectory = func(string, string) {
		calls++
		panic("a bug in the program")
	}
	testkit.Check(t, testkit.Must(stream.Open("/d", o))(t).Close())
	testkit.Check(t, o.FS.Mkdir("/d/topics/unknown-0"))
	testkit.Check(t, testkit.Must(stream.Open("/d", o))(t).Close())
	testkit.Eq(t, "calls", calls, 1)
}
