package replica_test

import (
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

func (m *machine) raiseFormat() *machine {
	m.t.Helper()
	kit.Eq(m.t, "RaiseFormat", internals.Broker(m.Engine).Injection.Store().RaiseFormat(), true)
	return m
}

func (m *machine) hasFormat3(dir string) bool {
	return kit.Must(datadir.Dir{FS: m.disk, Path: dir}.HasRaisedFormat())(m.t)
}

func restoresFormat3(t *testing.T, store *memstore.Store, at time.Time) bool {
	m := newMachine(t, nil)
	kit.Check(t, m.restore(store, at))
	return m.hasFormat3(dataDir)
}

// versionsOf returns the versions of the objects with a prefix, in the order of their names and without repeats in a row.
func versionsOf(store *memstore.Store, prefix string) (versions []byte) {
	for _, o := range store.Objects(prefix) {
		versions = append(versions, store.Bytes(o.Name)[len("RNLR")])
	}
	return slices.Compact(versions)
}

// The version of a copy rises with the format of its directory, and stays through bases, takeovers and a rewind. (F18)
func TestVersionRisesWithTheFormat(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship().fill("large", 1100<<10).ship()
		kit.Eq(t, "versions before", versionsOf(store, ""), []byte{1})
		time.Sleep(time.Hour)
		before := time.Now()
		time.Sleep(time.Hour)

		m.raiseFormat().write("b").ship().fill("large", 1100<<10).ship()
		kit.Eq(t, "data objects", versionsOf(store, "data/"), []byte{1, 2})
		kit.Eq(t, "format of a restore", restoresFormat3(t, store, newest), true)
		kit.Eq(t, "format of a restore to an earlier time", restoresFormat3(t, store, before), false)

		m.write("unsent").kill()
		successor := newMachine(t, store).open().write("c").close()
		kit.Eq(t, "format of the successor", successor.hasFormat3(dataDir), true)
		m.open().close()
		kit.Eq(t, "format of the former writer", m.hasFormat3(dataDir), true)
		kit.Eq(t, "format of superseded/", m.hasFormat3(dataDir+"/superseded"), true)
		rewind(t, store, before)
		kit.Eq(t, "increments", versionsOf(store, "increments/"), []byte{1, 2})

		m.open().restartAfter(2 * day).close()
		kit.Eq(t, "format of a restore from a later base", restoresFormat3(t, store, newest), true)
	})
}

func TestStandbyFollowsTheRise(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		writer := newService(t, store, stream.Remote{}).start()
		m := writer.readyWithin(time.Second).write("a")
		standby := newService(t, store, stream.Remote{}).start()
		time.Sleep(time.Minute)
		m.raiseFormat().write("b")
		kit.Check(t, writer.end())
		kit.Eq(t, "records", standby.readyWithin(time.Minute).read(events), "a b")
		kit.Eq(t, "format", standby.hasFormat3(dataDir), true)
	})
}

// A directory whose format has risen in an earlier process begins a copy with the raised version.
func TestNewCopyOfARaisedDirectory(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, nil).open().raiseFormat().write("a").close().use(store).open().close()
		kit.Eq(t, "format of a restore", restoresFormat3(t, store, newest), true)
	})
}
