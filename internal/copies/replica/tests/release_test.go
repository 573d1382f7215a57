package replica_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// Without Sync, a writer that is alone restarts within seconds during an outage, and loses nothing. (R8)
func TestRestartDuringAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		fault memstore.Fault
		limit float64
	}{"requests fail": {memstore.Fault{Err: memstore.ErrDown}, 6}, "requests hang": {memstore.Fault{Delay: time.Hour}, 16}} {
		runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
			view := store.View()
			m := newMachine(t, view).withRemote(stream.Remote{})
			m.options.LockTimeout = day
			m.open().write("a").ship()
			view.Inject(func(memstore.Request) memstore.Fault { return c.fault })
			for _, value := range []string{"b", "c"} {
				m.write(value)
				time.Sleep(2 * time.Second)
				atMost(t, "seconds to stop", timed(func() { kit.Says(t, m.Close(), stream.ErrTimeout, "next start") }).Seconds(), c.limit)
				atMost(t, "seconds to start", timed(func() { m.open() }).Seconds(), c.limit)
			}
			m.kill()
			atMost(t, "seconds to start after a kill", timed(func() { m.open() }).Seconds(), c.limit)
			view.Inject(nil)
			m.close()
			kit.Eq(t, "records", restored(t, store, newest), "a b c")
		})
	}
}

// A writer takes its time if the next one may lack its disk. (R5)
func TestCloseWaitsForTheStore(t *testing.T) {
	for name, open := range map[string]func(*machine, *memstore.Store){
		"Sync": func(m *machine, _ *memstore.Store) { m.withRemote(stream.Remote{Sync: true}).open() },
		"restored": func(m *machine, store *memstore.Store) {
			newMachine(m.t, store).open().close()
			m.open()
		},
		"standby": func(m *machine, store *memstore.Store) {
			m.open()
			newService(m.t, store, stream.Remote{}).start()
		},
	} {
		runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
			view := store.View()
			m := newMachine(t, view).withRemote(stream.Remote{})
			open(m, store)
			time.Sleep(2 * lease)
			view.SetDown(true)
			time.AfterFunc(15*time.Second, func() { view.SetDown(false) })
			m.close()
		})
	}
}

// A writer that has had a standby does not open at once without the store. (R2)
func TestWriterWithAStandbyWaitsForTheStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).withRemote(stream.Remote{}).open().write("a").ship()
		newService(t, store, stream.Remote{}).start()
		time.Sleep(2 * lease)
		m.kill()
		view.SetDown(true)
		m.options.LockTimeout = time.Minute
		kit.Eq(t, "it has waited", timed(func() { m.open() }) >= time.Minute, true)
	})
}
