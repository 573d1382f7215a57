package engine_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A panic in an event's function stops neither the engine's work nor the process.
func TestEventPanicIsRecovered(t *testing.T) {
	calls := 0
	o := internals.OnFS(vfs.NewMemory(), stream.Options{MinFree: -1})
	o.Events.StrayDirectory = func(string, string) {
		calls++
		panic("a bug in the program")
	}
	kit.Check(t, kit.Must(stream.Open("/d", o))(t).Close())
	kit.Check(t, hidden.Of(o).FS.Mkdir("/d/topics/unknown-0"))
	kit.Check(t, kit.Must(stream.Open("/d", o))(t).Close())
	kit.Eq(t, "calls", calls, 1)
}
