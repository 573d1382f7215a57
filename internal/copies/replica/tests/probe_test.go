package replica_test

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// oneWriteASecond is the rule of R2 and of Google Cloud Storage, at its strictest: a write that is refused counts too.
func oneWriteASecond() func(memstore.Request) memstore.Fault {
	written := map[string]time.Time{}
	return func(r memstore.Request) (fault memstore.Fault) {
		switch {
		case r.Op != memstore.Create && r.Op != memstore.Delete:
		case time.Since(written[r.Name]) < time.Second:
			fault.Err = errors.New("status 429")
		default:
			written[r.Name] = time.Now()
		}
		return fault
	}
}

// A store that allows one write a second to a name works, and is still refused if it cannot fence. (R7)
func TestStoreThatLimitsWritesToAName(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		view.Inject(oneWriteASecond())
		m := newMachine(t, view)
		atMost(t, "seconds to open", timed(func() { m.open() }).Seconds(), 4)
		m.write("a").restartAfter(day).restartAfter(2 * day).close()
		kit.Eq(t, "probes that are left", len(store.Objects("probes/")), 0)
		kit.Eq(t, "records", restored(t, store, newest), "a")

		view.SetOverwrite(true)
		m.wantRefusal(store, stream.ErrUnsupported, "conditional writes")
	})
}
