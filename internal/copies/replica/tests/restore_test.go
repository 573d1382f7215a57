package replica_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// timeline knows what the topic events had at each time.
type timeline struct {
	times  []time.Time
	values []string
}

// write adds a record, and waits until the store has it.
func (l *timeline) write(m *machine) {
	time.Sleep(time.Second + time.Millisecond)
	l.values = append(l.values, fmt.Sprint(len(l.values)))
	m.write(l.values[len(l.values)-1]).ship()
	l.times = append(l.times, time.Now().Truncate(time.Millisecond))
}

func (l *timeline) at(when time.Time) string {
	n := 0
	for n < len(l.times) && !l.times[n].After(when) {
		n++
	}
	return strings.Join(l.values[:n], " ")
}

// Each time of the last day gives its state, across bases, collections, restarts and takeovers. (R1, R6)
func TestRestoreToAnyTime(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		random := kit.Rand(t)
		began := time.Now()
		m := newMachine(t, store).open()
		var l timeline
		for time.Since(began) < 3*day {
			l.write(m)
			l.write(m)
			time.Sleep(time.Duration(random.Int64N(int64(kit.Size(8*time.Hour, 2*time.Hour)))))
			switch random.IntN(4) {
			case 0:
				m.restartAfter(time.Hour)
			case 1:
				m.kill()
				m = newMachine(t, store).open()
			}
		}
		l.write(m)
		m.close()

		h := kit.Must(replica.List(ctx, store))(t)
		kit.Eq(t, "the history covers a day", time.Since(h.From) >= day, true)
		times := append([]time.Time{h.To, h.To.Add(day)}, l.times...)
		for _, base := range h.Bases {
			times = append(times, base.Time.Add(time.Millisecond))
		}
		for _, at := range times {
			for _, at := range []time.Time{at, at.Add(-time.Second)} {
				if at.After(h.From) {
					kit.Eq(t, fmt.Sprint("records at ", at), restored(t, store, at), l.at(at))
				}
			}
		}
		for _, at := range []time.Time{began, h.From.Add(-time.Millisecond), time.Unix(-1, 0)} {
			kit.Says(t, newMachine(t, nil).restore(store, at), stream.ErrInvalidConfig, "its history begins at")
		}
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

// A clock that is wrong for a while spoils only the times within that while, and costs no history. (R2)
func TestRestoreAroundAWrongClock(t *testing.T) {
	for _, step := range []time.Duration{-365 * day, -25 * time.Minute, 25 * time.Minute, 365 * day} {
		runWithStore(t, step.String(), func(t *testing.T, store *memstore.Store) {
			var offset atomic.Int64
			m := newMachine(t, store)
			m.options.WallClock = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
			m.open()
			var l timeline
			var right []time.Time
			for _, wrongBy := range []time.Duration{0, 0, 0, step, 0, 0} {
				offset.Store(int64(wrongBy))
				l.write(m)
				time.Sleep(5 * time.Minute)
				if wrongBy == 0 {
					right = append(right, time.Now())
				}
				time.Sleep(5 * time.Minute)
			}
			m.close()
			for _, at := range right {
				kit.Eq(t, fmt.Sprint("records at ", at), restored(t, store, at), l.at(at))
			}
		})
	}
}

// A reader whose objects are collected, at any of its requests, starts again. A time that has left the history is an error
// that says so. (R6)
func TestCollectionDuringARead(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").restartAfter(day).close()
		before, then := store.Clone(), time.Now()
		m.open().write("b").restartAfter(day).restartAfter(2 * day).close()

		for name, read := range map[string]func(*switchingStore){
			"restore": func(s *switchingStore) { kit.Eq(t, "first record", restored(t, s, newest)[:1], "a") },
			"list":    func(s *switchingStore) { kit.Must(replica.List(ctx, s))(t) },
			"verify":  func(s *switchingStore) { kit.Eq(t, "damage", damageIn(t, s), nil) },
			"open": func(s *switchingStore) {
				kit.Eq(t, "first record", newMachine(t, s).open().read(events)[:1], "a")
			},
			"restore to a time": func(s *switchingStore) {
				if err := newMachine(t, nil).restore(s, then); err != nil {
					kit.Says(t, err, stream.ErrInvalidConfig, "its history begins at")
				}
			},
		} {
			for n := int64(1); ; n++ {
				t.Log(name, "with a collection before get", n)
				s := &switchingStore{Store: before.Clone(), later: store}
				s.getsLeft.Store(n)
				read(s)
				if s.getsLeft.Swap(-1) > 0 {
					break
				}
			}
		}
	})
}

// switchingStore takes on the contents of a later store just before one of its gets.
type switchingStore struct {
	*memstore.Store
	later     *memstore.Store
	getsLeft  atomic.Int64
	isClaimed atomic.Bool // a store does not change under its writer
}

func (s *switchingStore) Create(ctx context.Context, name string, data []byte) error {
	if strings.HasPrefix(name, "increments/") {
		s.isClaimed.Store(true)
	}
	return s.Store.Create(ctx, name, data)
}

func (s *switchingStore) Get(ctx context.Context, name string) ([]byte, error) {
	if !s.isClaimed.Load() && s.getsLeft.Add(-1) == 0 {
		for _, o := range s.later.Objects("") {
			_ = s.Store.Create(context.Background(), o.Name, s.later.Bytes(o.Name)) // it may exist
		}
		for _, o := range s.Objects("") {
			if s.later.Bytes(o.Name) == nil {
				s.Remove(o.Name)
			}
		}
	}
	return s.Store.Get(ctx, name)
}

// After a disk has run full at any operation, or lost power there, the directory is whole or cannot be opened, and another
// restore succeeds. (R6, R7)
func TestRestoreFailsAtEachOperation(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").close()
		whole := newMachine(t, nil)
		kit.Check(t, whole.restore(store, newest))
		operations := whole.disk.Ops()
		whole.disk = whole.disk.Cut(vfs.Cut{})
		kit.Eq(t, "records after a power cut", whole.open().read(events), "a")

		stride := kit.OneIn(4, 1)
		for n := 1 + kit.Rand(t).IntN(stride); n <= operations; n += stride {
			m := newMachine(t, nil)
			m.disk.Inject(func(op vfs.Op) error {
				if op.N >= n {
					return &fs.PathError{Op: "write", Path: op.Name, Err: vfs.ErrNoSpace}
				}
				return nil
			})
			if err := m.restore(store, newest); err != nil {
				kit.Says(t, err, stream.ErrDiskFull, "")
			}
			for _, m.disk = range []*vfs.Sim{m.disk.Crash(), m.disk.Cut(vfs.Cut{})} {
				if made, _ := (datadir.Dir{FS: m.disk, Path: dataDir}).IsMade(); !made {
					kit.Check(t, m.restore(store, newest))
				}
				kit.Eq(t, fmt.Sprint("records after a failure of operation ", n), m.open().read(events), "a")
				m.close()
			}
		}
	})
}

// A disk that is too small is refused before the download, and the copy is not claimed. (R7)
func TestDiskTooSmall(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").fill("large", 2<<20).close()
		before := store.Objects("")
		m := newMachine(t, store)
		m.disk.SetFree(1 << 20)
		kit.Says(t, m.restore(store, newest), stream.ErrDiskFull, "more bytes")
		kit.Says(t, m.tryOpen(), stream.ErrDiskFull, "more bytes")
		kit.Says(t, m.use(nil).tryOpen(), stream.ErrCorrupt, "has not finished")
		kit.Eq(t, "objects", store.Objects(""), before)

		m.disk.SetFree(1 << 30)
		kit.Eq(t, "records", m.use(store).open().read(events), "a")
	})
}

// A restore outlasts failing requests. It takes neither an outage nor the end of its context for damage. (R7)
func TestRestoreFromAFailingStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").restartAfter(day).write("b").close()
		view := store.View()
		seen := map[string]bool{}
		view.Inject(func(r memstore.Request) (f memstore.Fault) {
			seen[r.Name] = !seen[r.Name]
			if seen[r.Name] {
				f.Err = memstore.ErrInjected
			}
			return f
		})
		kit.Eq(t, "records", restored(t, view, newest), "a b")

		for n := 1; n <= view.Requests()/2; n++ {
			failing := store.View()
			failing.Inject(func(r memstore.Request) (f memstore.Fault) {
				if r.N >= n {
					f.Err = memstore.ErrDown
				}
				return f
			})
			err := newMachine(t, nil).restore(failing, newest)
			kit.Says(t, err, stream.ErrStorage, "cannot be reached")
			kit.Eq(t, "it is damage", errors.Is(err, stream.ErrCorrupt), false)
		}

		cancelled, cancel := context.WithCancel(ctx)
		defer cancel()
		_, err := replica.RestoreTo(cancelled, replica.RestoreOptions{
			Store: store, Dir: datadir.Dir{FS: vfs.NewSim(1), Path: dataDir}, Progress: func(_, _ int64) { cancel() },
		})
		kit.Says(t, err, context.Canceled, "")
	})
}

// A single write or sync that fails ends a restore. The next one works even if the first has filled the disk. (R6, R7)
func TestRestoreFailsOnce(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").close()
		for _, kind := range []vfs.OpKind{vfs.OpWrite, vfs.OpSync} {
			m := newMachine(t, nil)
			m.disk.Inject(vfs.Failing(kind, datadir.Topics, vfs.ErrNoSpace))
			kit.Says(t, m.restore(store, newest), stream.ErrDiskFull, "")

			var hasRoom atomic.Bool
			m.disk.Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpRemove && strings.Contains(op.Name, datadir.Topics) {
					hasRoom.Store(true)
				}
				if op.Kind == vfs.OpWrite && !hasRoom.Load() {
					return vfs.ErrNoSpace
				}
				return nil
			})
			kit.Check(t, m.restore(store, newest))
		}
	})
}
