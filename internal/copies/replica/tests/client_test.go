package replica_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// A store that hangs and ignores its contexts fails Open, shows in the metrics, and gets a bounded number of calls. (R7, R8)
func TestStoreThatIgnoresItsContext(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view)
		m.options.Remote.Lease = time.Minute
		m.open().write("a").ship()
		before := view.Requests()
		pause := view.PauseAt(before+1, memstore.Before)
		defer pause.Resume()
		m.write("b")
		time.Sleep(20 * time.Minute)
		kit.Says(t, m.Metrics().Remote.Err, stream.ErrStorage, "no answer")
		kit.Eq(t, "the calls are bounded", view.Requests()-before < 40, true)
		kit.Says(t, newMachine(t, view).tryOpen(), stream.ErrStorage, "no answer")

		pause.Resume()
		kit.Check(t, m.ship().Metrics().Remote.Err)
		kit.Eq(t, "records", restored(t, store, newest), "a b")
	})
}
