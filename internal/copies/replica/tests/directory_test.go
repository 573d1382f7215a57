package replica_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// wantRefusal checks that Open fails, and changes neither the store nor the directory.
func (m *machine) wantRefusal(store *memstore.Store, kind error, text string) {
	m.t.Helper()
	objects, files := store.Objects(""), m.files(dataDir)
	kit.Says(m.t, m.tryOpen(), kind, text)
	kit.Eq(m.t, "objects", store.Objects(""), objects)
	kit.Eq(m.t, "files", m.files(dataDir), files)
}

// openAtOnce is open for a machine that need not wait for a lease.
func (m *machine) openAtOnce() *machine {
	m.t.Helper()
	began := time.Now()
	m.open()
	kit.Eq(m.t, "Open has waited", time.Since(began) > time.Minute, false)
	return m
}

// moveTo lets the machine begin a new copy in an empty store.
func (m *machine) moveTo(store remote.Store) *machine {
	m.use(store).options.Remote.Move = true
	return m
}

// superseded returns the values of the topic events in the data that Open has moved aside.
func (m *machine) superseded() string {
	aside := newMachine(m.t, nil)
	aside.disk = m.disk.Crash()
	kit.Check(m.t, aside.disk.Rename(dataDir, "/outer"))
	kit.Check(m.t, aside.disk.Rename("/outer/superseded", dataDir))
	return aside.open().read(events)
}

// Open restores an empty directory, and shows its progress. (R6)
func TestOpenRestoresAnEmptyDirectory(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store)
		m.options.Remote.MustExist = true
		m.wantRefusal(store, stream.ErrInvalidConfig, "MustExist")
		kit.Says(t, m.restore(store, newest), stream.ErrInvalidConfig, "no remote copy")

		newMachine(t, store).open().write("a").close()
		var logged bytes.Buffer
		var last stream.BackupProgress
		m.options.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		m.options.Remote.Progress = func(p stream.BackupProgress) { last = p }
		kit.Eq(t, "records", m.openAtOnce().read(events), "a")
		m.close()
		kit.Eq(t, "the progress is complete", last.Done > 0 && last.Done == last.Total, true)
		kit.Eq(t, "it is logged", strings.Contains(logged.String(), "restoring from the remote copy"), true)
	})
}

// Open goes on with a directory that has all of the copy. (R2)
func TestOpenKeepsADirectory(t *testing.T) {
	runWithStore(t, "a restore of the newest state", func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").close()
		m := newMachine(t, store)
		kit.Check(t, m.restore(store, newest))
		m.openAtOnce().write("b").close()
		kit.Eq(t, "superseded files", m.files(dataDir+"/superseded"), nil)
		kit.Eq(t, "records", restored(t, store, newest), "a b")
	})
	runWithStore(t, "the writer's own", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship().write("b")
		m.kill()
		m.openAtOnce().close()
		m.use(nil).open().write("c").close()
		m.use(store).openAtOnce().close()
		kit.Eq(t, "records", restored(t, store, newest), "a b c")
	})
	runWithStore(t, "the writer's own, while the store is down", func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("a").close()
		view.SetDown(true)
		newMachine(t, view).wantRefusal(store, stream.ErrStorage, "cannot be reached")
		m.options.Remote.Sync = true
		m.wantRefusal(store, stream.ErrStorage, "cannot be reached")
		m.use(view).openAtOnce().write("b")
		view.SetDown(false)
		m.ship()
		kit.Eq(t, "records", restored(t, store, newest), "a b")
	})
	runWithStore(t, "any, if the store is empty", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, memstore.New()).open().write("a").close().moveTo(store)
		m.options.Remote.MustExist = true
		m.openAtOnce().close()
		kit.Eq(t, "records", restored(t, store, newest), "a")
	})
}

// Open moves the data aside that the copy has left behind. (R7)
func TestOpenSupersedesADirectory(t *testing.T) {
	kit.Slow(t)
	runWithStore(t, "a former writer's", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a")
		for _, shared := range []string{"a", "a b"} {
			m.close().use(nil).open().write("lost").close()
			newMachine(t, store).open().write("b").close()
			kit.Eq(t, "records", m.use(store).open().read(events), shared+" b")
			kit.Eq(t, "superseded records", m.superseded(), shared+" lost")
		}
	})
	runWithStore(t, "interrupted", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship()
		m.kill()
		newMachine(t, store).open().write("b").close()
		m.disk.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && path.Base(op.Name) == datadir.Meta {
				return errors.New("disk error")
			}
			return nil
		})
		kit.Says(t, m.tryOpen(), stream.ErrStorage, "disk error")
		m.disk = m.disk.Cut(vfs.Cut{})
		m.use(nil).wantRefusal(store, stream.ErrCorrupt, "was being moved")
		kit.Eq(t, "records", m.use(store).open().read(events), "a b")
		kit.Eq(t, "superseded records", m.superseded(), "a")
	})
	runWithStore(t, "only if the copy lacks some of it", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship()
		store = store.Clone() // it loses the release
		m.write("lost").close()
		newMachine(t, store).open().write("b").close()
		m.use(store).open().write("c").close()
		newMachine(t, store).open().write("d").close()

		var images []*vfs.Sim
		m.disk.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpRemove && strings.Contains(op.Name, datadir.Topics) {
				images = append(images, m.disk.Crash(), m.disk.Cut(vfs.Cut{}))
			}
		})
		m.use(store.Clone()).open().close()
		for _, m.disk = range images {
			kit.Eq(t, "records", m.use(store.Clone()).open().read(events), "a b c d")
			kit.Eq(t, "superseded records", m.close().superseded(), "a lost")
		}
		kit.Eq(t, "superseded records", m.superseded(), "a lost")
		kit.Eq(t, "there are images", len(images) > 0, true)
	})
	runWithStore(t, "set back", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship()
		snapshot := m.disk.Crash()
		m.write("b").close()
		m.disk = snapshot
		kit.Eq(t, "records", m.open().read(events), "a b")
		kit.Eq(t, "superseded records", m.superseded(), "a")
	})
}

// Open refuses a directory with another history than the copy's. (R7)
func TestOpenRefusesADirectory(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").ship()
		then := time.Now()
		m.restartAfter(time.Minute).write("b").close()
		kit.Says(t, m.restore(store, newest), stream.ErrInvalidConfig, "holds a data directory")

		other := newMachine(t, nil).open().write("other").close()
		other.use(store).wantRefusal(store, stream.ErrInvalidConfig, "another engine")

		earlier := newMachine(t, store)
		kit.Check(t, earlier.restore(store, then))
		earlier.wantRefusal(store, stream.ErrInvalidConfig, "earlier time")
		empty := memstore.New()
		earlier.use(empty).wantRefusal(empty, stream.ErrInvalidConfig, "Remote.Move")
		kit.Eq(t, "records with a new prefix", earlier.moveTo(empty).open().read(events), "a")

		kit.Check(t, m.disk.Remove(dataDir+"/RUNNEL"))
		m.wantRefusal(store, stream.ErrCorrupt, "RUNNEL is missing")
	})
}

// A directory that has moved to another prefix is not replaced by its former copy. (R7)
func TestOpenRefusesAFormerPrefix(t *testing.T) {
	withStore(t, func(t *testing.T, former *memstore.Store) {
		present := memstore.New()
		writer := newMachine(t, former).open().write("a").close().moveTo(present).open().write("b").close()
		successor := newMachine(t, present).open().close()
		copied := newMachine(t, nil)
		kit.Check(t, copied.restore(present, newest))
		for _, m := range []*machine{writer, successor, copied} {
			m.use(former).wantRefusal(former, stream.ErrInvalidConfig, "another store or prefix")
			kit.Eq(t, "records", m.use(present.Clone()).open().read(events), "a b")
		}
	})
}

// A read of RUNNEL that fails does not make a directory look empty. (R7)
func TestOpenWithAFailingRead(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		other := newMachine(t, nil).open().write("other").close().use(store)
		newMachine(t, store).open().write("a").close()
		files := other.files(dataDir)
		for n := range 10 {
			other.disk.Inject(func(op vfs.Op) error {
				if path.Base(op.Name) != datadir.FileRunnel {
					return nil
				}
				n--
				if n == -1 {
					return errors.New("read error")
				}
				return nil
			})
			kit.Eq(t, "Open fails", other.tryOpen() != nil, true)
			other.disk.Inject(nil)
			kit.Eq(t, "files", other.files(dataDir), files)
		}
	})
}

// Files of the user survive, also where they have the name of a part. (R7)
func TestOtherFilesInTheDirectory(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").close()
		for name, opens := range map[string]bool{"notes": true, "topics/notes": false, "meta/notes": false, "topics": false} {
			m := newMachine(t, store.Clone())
			name = path.Join(dataDir, name)
			kit.Check(t, datadir.MkdirAll(m.disk, path.Dir(name)))
			kit.Check(t, datadir.CreateSynced(m.disk, name, []byte("mine")))
			kit.Says(t, m.restore(store, newest), stream.ErrInvalidConfig, "is not empty")
			kit.Eq(t, "Open succeeds beside "+name, m.tryOpen() == nil, opens)
			kit.Eq(t, name, kit.Must(datadir.ReadText(m.disk, name))(t), "mine")
		}
	})
}

// A store that refuses requests, or cannot fence, fails Open on the writer's directory and on an empty one. (R7)
func TestOpenRefusesAStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		for _, m := range []*machine{newMachine(t, view).open().write("a").close(), newMachine(t, view)} {
			for _, op := range []memstore.Op{memstore.List, memstore.Get, memstore.Create} {
				view.Inject(refuse(op, ""))
				m.wantRefusal(store, fs.ErrPermission, string(op))
			}
			view.Inject(nil)
			view.SetOverwrite(true)
			m.wantRefusal(store, stream.ErrUnsupported, "conditional writes")
			view.SetOverwrite(false)
		}
	})
}

// A wrong key, a missing one and a needless one are told apart. A new key works beside the old. (R7)
func TestKeys(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		first, second := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
		with := func(key []byte, older ...[]byte) remote.Store {
			return kit.Must(remote.Encrypt(store, key, older...))(t)
		}
		writer := newMachine(t, with(first)).open().write("a secret").close()
		for _, m := range []*machine{writer, newMachine(t, nil)} {
			m.use(with(second)).wantRefusal(store, stream.ErrCorrupt, "wrong key")
			m.use(store).wantRefusal(store, stream.ErrCorrupt, "no key is given")
		}

		writer.use(with(second, first)).open().write("b").close()
		kit.Eq(t, "records", restored(t, with(second, first), newest), "a secret b")
		newMachine(t, with(first)).wantRefusal(store, stream.ErrCorrupt, "wrong key")
		kit.Eq(t, "Verify needs the old key", len(damageIn(t, with(second))) > 0, true)
		writer.open().restartAfter(day).restartAfter(2 * day).close()
		kit.Eq(t, "damage without the old key", damageIn(t, with(second)), nil)
		kit.Eq(t, "objects with plain records", objectsWith(store, []byte("a secret")), nil)

		store = memstore.New()
		writer.moveTo(store).open().close().use(with(first)).wantRefusal(store, stream.ErrCorrupt, "not encrypted")
	})
}

// A store whose first upload was cut short is neither empty nor a copy. The directory that began it can finish it. (R6, R7)
func TestDiskLostDuringTheFirstUpload(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		view.Inject(refuse(memstore.Create, "data/"))
		m := newMachine(t, nil).open().write("a").fill("large", 1100<<10).close().use(view).open()
		time.Sleep(time.Second)
		m.kill()
		then, before := time.Now(), store.Objects("")

		kit.Says(t, newMachine(t, store).tryOpen(), stream.ErrCorrupt, "first upload")
		kit.Says(t, newMachine(t, nil).restore(store, newest), stream.ErrCorrupt, "first upload")
		kit.Says(t, errors.Join(damageIn(t, store)...), stream.ErrCorrupt, "first upload")
		_, err := replica.List(ctx, store)
		kit.Says(t, err, stream.ErrCorrupt, "first upload")
		kit.Eq(t, "objects", store.Objects(""), before)

		m.use(store).open().close()
		kit.Says(t, newMachine(t, nil).restore(store, then), stream.ErrInvalidConfig, "first upload")
		kit.Eq(t, "records at the start of the history", restored(t, store, kit.Must(replica.List(ctx, store))(t).From), "a")
	})
}

// Settings that cannot work are refused by their name. (R7)
func TestOpenRefusesSettings(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		for field, r := range map[string]stream.Remote{
			"Store":    {},
			"Interval": {Store: store, Interval: -1},
			"Keep":     {Store: store, Keep: time.Hour - 1},
			"Name":     {Store: store, Name: "\xff"},
			"AutoRank": {Store: store, AutoRank: true, Rank: 1},
			"Lease":    {Store: store, Lease: day + 1},
		} {
			m := newMachine(t, nil)
			m.options.Remote = &r
			m.wantRefusal(store, stream.ErrInvalidConfig, "Remote."+field)
		}
	})
}

// A service refuses the copy of another, and touches nothing. A copy without a name takes the first one. (R7)
func TestNames(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").close().withRemote(stream.Remote{Name: "mailer"}).open().ship()
		for _, name := range []string{"billing", ""} {
			other := newMachine(t, store).withRemote(stream.Remote{Name: name, Rank: 1})
			other.wantRefusal(store, stream.ErrInvalidConfig, `belongs to the service "mailer"`)
		}
		m.write("b").close()
		kit.Eq(t, "records", newMachine(t, store).withRemote(stream.Remote{Name: "mailer"}).open().read(events), "a b")
	})
}

// A directory knows its copy, be it a writer's or a standby's. (R7)
func TestMistakeInThePrefix(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		writer := newMachine(t, store).withRemote(stream.Remote{}).open().write("a").ship()
		standby := newService(t, store, stream.Remote{}).start()
		time.Sleep(time.Second)
		kit.Check(t, standby.end())
		writer.close()
		typo := memstore.New()
		for _, m := range []*machine{writer, standby.machine} {
			m.use(typo).wantRefusal(typo, stream.ErrInvalidConfig, "Remote.Move")
		}

		writer.options.Remote.Move = true
		writer.open().close()
		kit.Eq(t, "warnings about the move", writer.log.Count("WARN"), 0)
		kit.Eq(t, "records after the move", restored(t, typo, newest), "a")
		writer.open().close()
		kit.Contains(t, writer.log.String(), "Remote.Move is no longer needed")
		writer.use(nil).open()
		kit.Contains(t, writer.log.String(), "but opens without it")
	})
}

// A snapshot of the writer's disk waits like any standby, and keeps what the copy lacks. (R2, R7)
func TestSnapshotOfTheWriter(t *testing.T) {
	kit.Slow(t)
	snapshot := func(t *testing.T, store *memstore.Store) (writer, clone *machine) {
		writer = newMachine(t, store).withRemote(stream.Remote{}).open().write("a").ship().write("b")
		clone = newMachine(t, store).withRemote(stream.Remote{})
		clone.disk = writer.disk.Snapshot()
		return writer, clone
	}
	runWithStore(t, "that lives", func(t *testing.T, store *memstore.Store) {
		writer, clone := snapshot(t, store)
		kit.Is(t, clone.tryOpen(), stream.ErrLocked)
		writer.write("c").close()
		kit.Eq(t, "superseded records", clone.superseded(), "a b")
	})
	runWithStore(t, "that has died", func(t *testing.T, store *memstore.Store) {
		writer, clone := snapshot(t, store)
		writer.kill()
		kit.Eq(t, "it has waited for the lease", timed(func() { clone.open() }) >= lease, true)
		clone.ship().kill()
		kit.Eq(t, "the wait of its restart", timed(func() { clone.open() }), 0)
		kit.Eq(t, "records", restored(t, store, newest), "a b")
	})
	runWithStore(t, "that returns before the first upload", func(t *testing.T, store *memstore.Store) {
		writer, clone := snapshot(t, store)
		writer.kill()
		view := store.View()
		view.Inject(refuse(memstore.Create, "data/"))
		clone.use(nil).open().fill("large", 1100<<10).close().use(view).withRemote(stream.Remote{}).open()
		kit.Is(t, writer.tryOpen(), stream.ErrLocked)
	})
	for _, lives := range []bool{true, false} {
		runWithStore(t, fmt.Sprint("in an outage, lives ", lives), func(t *testing.T, store *memstore.Store) {
			writer := newMachine(t, store).withRemote(stream.Remote{}).open().write("a")
			time.Sleep(5 * time.Minute) // its state no longer changes
			view := store.View()
			clone := newMachine(t, view).withRemote(stream.Remote{})
			clone.disk = writer.disk.Snapshot()
			if !lives {
				writer.kill()
			}
			view.SetDown(true)
			clone.open()
			view.SetDown(false)
			limited, cancel := context.WithTimeout(ctx, 2*lease)
			defer cancel()
			err := clone.WaitRemote(limited)
			kit.Eq(t, "it gives way, or goes on", []bool{errors.Is(err, stream.ErrClosed), err == nil}, []bool{lives, !lives})
		})
	}
}

// With AutoRank the instance with the newer directory takes over, and a restart does not take the engine back.
func TestAutoRank(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		older := newService(t, store, stream.Remote{AutoRank: true}).start()
		older.readyWithin(time.Second).write("a")
		time.Sleep(time.Hour)
		newer := newService(t, store, stream.Remote{AutoRank: true}).start()
		newer.readyWithin(3 * time.Second)
		time.Sleep(time.Hour)
		older.crash()
		older.start()
		time.Sleep(time.Hour)
		kit.Eq(t, "ready", []bool{older.isReady(), newer.isReady()}, []bool{false, true})
	})
}
