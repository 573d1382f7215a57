package replica_test

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// untilPurge is the time from the first Open to the first base.
const untilPurge = 23 * time.Hour

// slowData delays the upload of each data object of at least this size by 20 seconds.
func slowData(size int) func(memstore.Request) memstore.Fault {
	return func(r memstore.Request) (f memstore.Fault) {
		if r.Op == memstore.Create && strings.HasPrefix(r.Name, "data/") && r.Size >= size {
			f.Delay = 20 * time.Second
		}
		return f
	}
}

// A base leaves the state as it is, whatever happens while it is uploaded. (R1, R3)
func TestChangesDuringABase(t *testing.T) {
	for name, c := range map[string]struct {
		rule   func(memstore.Request) memstore.Fault
		change func(m *machine)
	}{
		"a file is replaced": {slowData(0), func(m *machine) { kit.Check(m.t, m.Admin().DeleteTopic(ctx, events)) }},
		"all metadata is sent again": {slowData(0), func(m *machine) {
			m.disk.Inject(func(vfs.Op) error { return errors.New("disk error") })
			kit.Eq(m.t, "a write fails", m.Admin().SetOffsets(ctx, "group", stream.Offsets{{Topic: events}: {}}) != nil, true)
			m.disk.Inject(nil)
			time.Sleep(10 * time.Second)
		}},
		"the uploads fail": {refuse(memstore.Create, "data/"), func(*machine) { time.Sleep(5 * time.Minute) }},
	} {
		runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
			view := store.View()
			m := newMachine(t, view).open().write("a").ship()
			view.Inject(c.rule)
			m.options.Remote.Interval = time.Second
			c.change(m.restartAfter(day))
			m.write("b").ship()
			kit.Eq(t, "bases before", len(store.Objects("bases/")), 1)
			view.Inject(nil)
			time.Sleep(5 * time.Minute)
			kit.Eq(t, "bases afterwards", len(store.Objects("bases/")), 2)
			kit.Eq(t, "records", restored(t, store, newest), m.read(events))
		})
	}
}

// The metadata of a base is not ahead of its logs. (R1)
func TestBaseWaitsForACapture(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store)
		m.options.Remote.Interval = time.Hour
		m.open().close()
		time.Sleep(untilPurge - time.Minute)
		m.open()
		time.Sleep(time.Second)
		m.write("a")
		time.Sleep(10 * time.Minute)

		successor := newMachine(t, nil)
		kit.Check(t, successor.restore(store, newest))
		kit.Eq(t, "topics", len(kit.Must(successor.open().Admin().Topics(ctx))(t)), 0)
	})
}

// A compacted segment that is on its way while a base begins survives the collection up to that base. (R3)
func TestBaseDuringAnUploadAhead(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view)
		m.options.Remote.Keep = time.Hour
		purgeAt := time.Now().Add(untilPurge)
		kit.Check(t, m.open().Admin().CreateTopic(ctx, "accounts", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		m.ship()
		for _, key := range []int{1, 1, 2} {
			m.produce(stream.Record{Topic: "accounts", Key: fmt.Append(nil, key), Value: noise(600 << 10)})
		}
		m.close()
		time.Sleep(time.Until(purgeAt) - time.Minute)
		m.options.Remote.Interval = time.Second
		m.open()
		time.Sleep(55 * time.Second)
		view.Inject(slowData(1 << 20))
		kit.Must(m.Compact(ctx, "accounts"))(t)
		m.restartAfter(2 * time.Hour)
		kit.Eq(t, "an old increment stays", store.Bytes(increment(2)) != nil, false)
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

// A purge that cannot get bytes which the disk lacks is repeated, since it would leave their object in the store. (R8)
func TestPurgeFailsWithItsReads(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("kept").restartAfter(untilPurge - time.Hour)
		kit.Check(t, m.disk.FlipBit(dataDir+"/topics/events-0/00000000000000000000.log", 68))
		view.Inject(refuse(memstore.Get, "increments/"))
		time.Sleep(time.Hour + 5*time.Minute)
		kit.Says(t, m.Metrics().Remote.Err, fs.ErrPermission, "get")
	})
}

// No base is built without its snapshot of the metadata. (R3)
func TestBaseFailsWithItsSnapshot(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		view.Inject(refuse(memstore.Create, "data/"))
		newMachine(t, view).open().restartAfter(day)
		time.Sleep(5 * time.Minute)
		kit.Eq(t, "bases", len(store.Objects("bases/")), 1)
	})
}
