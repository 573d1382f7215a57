package replica_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
)

// With a LockTimeout, a short outage does not let the last writer open without its successor's data. (R2)
func TestOpenWaitsForTheStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("a").close()
		newMachine(t, store).open().write("b").close()
		m.options.Remote.Lease = time.Minute
		m.options.LockTimeout = day
		view.SetDown(true)
		time.AfterFunc(time.Minute, func() { view.SetDown(false) })
		kit.Eq(t, "records", m.open().read(events), "a b")
		m.close()

		view.SetDown(true)
		for timeout, want := range map[time.Duration]time.Duration{0: 0, time.Minute: time.Minute, day: 3 * time.Minute} {
			m.options.LockTimeout = timeout
			began := time.Now()
			m.open()
			kit.Eq(t, "the wait", time.Since(began).Truncate(10*time.Second), want)
			m.kill()
		}
	})
}
