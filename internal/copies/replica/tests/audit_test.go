package replica_test

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

const lease = 30 * time.Second // the default

func empty(store *memstore.Store) {
	for _, o := range store.Objects("") {
		store.Remove(o.Name)
	}
}

// withPast gives a machine a copy with two bases, data objects, and increments after them. It returns the machine open.
func (m *machine) withPast() *machine {
	m.open().write("a").fill("large", 1100<<10).restartAfter(day)
	return m.write("b").ship().fill("large", 1100<<10).ship()
}

// After the prefix is emptied, Sync acknowledges nothing until the copy is whole again. (R5, R9)
func TestEmptiedPrefix(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).withRemote(stream.Remote{Sync: true}).withPast()
		view.Inject(refuse(memstore.Create, "data/"))
		empty(store)
		time.Sleep(lease/3 + time.Second)
		kit.Says(t, m.audited(), stream.ErrCorrupt, "it is missing")

		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, err := m.producer.ProduceSync(limited, &stream.Record{Topic: events, Value: []byte("c")})
		kit.Is(t, err, stream.ErrOutcomeUnknown)
		kit.Eq(t, "the lag shows it", m.Metrics().Remote.Lag >= time.Minute, true)

		view.Inject(nil)
		m.shipWithin(3 * time.Minute)
		kit.Check(t, m.write("d").ship().audited())
		kit.Eq(t, "lost objects are counted", m.Metrics().Remote.Damaged > 1, true)
		m.kill()
		kit.Eq(t, "records", restored(t, store, newest), "a b c d")
	})
}

// A tool that empties a prefix takes its time, and begins with the pointers. (R9)
func TestPrefixEmptiedSlowly(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{Sync: true}).withPast()
		time.Sleep(2 * lease) // its first audit is over
		for _, prefix := range []string{"bases/", "data/", "increments/"} {
			for _, o := range store.Objects(prefix) {
				store.Remove(o.Name)
			}
			time.Sleep(time.Minute)
			kit.Eq(t, "records after "+prefix, restored(t, store.Clone(), newest), "a b")
		}
		kit.Check(t, m.audited())
	})
}

// A base that has been replaced because of its damage does not trouble the collection later. (R8, R9)
func TestCollectionPassesADamagedBase(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withPast()
		time.Sleep(10 * time.Hour)
		store.Damage(increment(kit.Must(replica.List(ctx, store))(t).Bases[1].Increment), memstore.FlipBit)
		time.Sleep(2 * day)
		kit.Eq(t, "errors", []int{m.log.Count("cannot be restored"), m.log.Count("cannot check, pack or delete")}, []int{1, 0})
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

func (m *machine) audited() error { return m.Metrics().Remote.Err }

// Close does not report success for a copy that is gone. (R9)
func TestPrefixEmptiedBeforeClose(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).withPast()
		empty(store)
		m.close()
		kit.Eq(t, "records", restored(t, store, newest), "a b")

		m.open().ship()
		view.Inject(refuse(memstore.Create, "data/"))
		empty(store)
		kit.Says(t, m.Close(), stream.ErrCorrupt, "cannot be restored")
		view.Inject(nil)
		m.openAtOnce().close()
		kit.Eq(t, "records after the next start", restored(t, store, newest), "a b")
	})
}

// A standby lives through an emptied prefix, and an instance that has begun an empty copy meanwhile gives way. (R2, R9)
func TestOthersBesideAnEmptiedPrefix(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).withRemote(stream.Remote{}).withPast()
		standby := newService(t, store, stream.Remote{}).start()
		time.Sleep(lease + time.Second)
		view.SetDown(true)
		empty(store)
		late := newMachine(t, store).withRemote(stream.Remote{}).open()
		view.SetDown(false)
		time.Sleep(3 * lease)
		kit.Is(t, late.WaitRemote(ctx), stream.ErrClosed)
		m.write("c").close()
		kit.Eq(t, "records", standby.readyWithin(2*time.Second).read(events), "a b c")
	})
}

var harms = map[string]func(store *memstore.Store, name string){
	"damaged": func(store *memstore.Store, name string) { store.Damage(name, memstore.FlipBit) },
	"missing": func(store *memstore.Store, name string) { store.Remove(name) },
}

// eachHarm runs a test for each object of a copy and each harm to it. The plain form has a fixed quarter of them. The machine is open.
func eachHarm(t *testing.T, test func(t *testing.T, m *machine, store *memstore.Store, harm func())) {
	for i, count := 0, 1; i < count; i++ {
		for j, kind := range slices.Sorted(maps.Keys(harms)) {
			if i > 0 && (i+j)%kit.OneIn(4, 1) > 0 {
				continue
			}
			runWithStore(t, fmt.Sprint(i, " ", kind), func(t *testing.T, store *memstore.Store) {
				m := newMachine(t, store).withPast()
				count = len(store.Objects("")) + 1 // Close adds one
				test(t, m, store, func() {
					objects := store.Objects("")
					name := objects[min(i, len(objects)-1)].Name
					t.Log(name)
					harms[kind](store, name)
				})
			})
		}
	}
}

// A running writer repairs any one object at its next audit, and keeps running meanwhile. (R9)
func TestRunningWriterMendsEachObject(t *testing.T) {
	kit.Slow(t)
	eachHarm(t, func(t *testing.T, m *machine, store *memstore.Store, harm func()) {
		harm()
		m.write("c").shipWithin(2 * time.Minute)
		time.Sleep(2*time.Hour + time.Minute)
		kit.Check(t, m.audited())
		m.kill()
		kit.Eq(t, "records", restored(t, store, newest), "a b c")
	})
}

// No one object keeps a writer whose directory is whole from starting. It sends little again. (R9)
func TestWriterStartsOnEachDamage(t *testing.T) {
	kit.Slow(t)
	eachHarm(t, func(t *testing.T, m *machine, store *memstore.Store, harm func()) {
		m.close()
		harm()
		cost := costOf(store, func() {
			m.open().write("c").shipWithin(5 * time.Minute)
			time.Sleep(2*time.Hour + time.Minute)
		})
		kit.Check(t, m.audited())
		kit.Eq(t, "superseded files", m.files(dataDir+"/superseded"), nil)
		m.kill()
		kit.Eq(t, "records", restored(t, store, newest), "a b c")
		atMost(t, "bytes sent", cost.BytesIn, 1500<<10)
	})
}

// A writer that has opened during an outage repairs the copy too. A directory that lacks a part of it is still refused. (R7, R9)
func TestDamagedChainAndOtherDirectories(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("a").ship()
		behind := newMachine(t, store)
		behind.disk = m.disk.Crash()
		m.write("b").ship().write("c").close()
		store.Damage(increment(2), memstore.FlipBit)
		kit.Says(t, behind.tryOpen(), stream.ErrCorrupt, increment(2))

		view.SetDown(true)
		m.open().write("d")
		view.SetDown(false)
		m.ship().close()
		kit.Eq(t, "records", restored(t, store, newest), "a b c d")
	})
}

// A last increment that a writer cannot read may be the claim of a successor with a newer key. It does not depose that. (R2)
func TestUnreadableLastIncrement(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		first, second := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
		m := newMachine(t, kit.Must(remote.Encrypt(store, first))(t)).open().write("a").ship()
		m.kill()
		view := store.View()
		claim := increment(int64(len(store.Objects("increments/"))) + 1)
		view.Inject(func(r memstore.Request) (fault memstore.Fault) {
			if r.Op == memstore.Create && strings.HasPrefix(r.Name, "increments/") && r.Name != claim {
				fault.Delay = time.Second
			}
			return fault
		})
		next := newMachine(t, kit.Must(remote.Encrypt(view, second, first))(t)).open()
		kit.Says(t, m.tryOpen(), stream.ErrCorrupt, "wrong key")
		next.write("b").close()
	})
}

// A writer that cannot read its chain sends changes to an earlier manifest. A standby that has the true one starts again. (R1, R9)
func TestStandbyOfABrokenChain(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{}).open().write("a").ship()
		standby := newService(t, store, stream.Remote{}).start()
		time.Sleep(time.Second)
		harmed := increment(kit.Must(replica.List(ctx, store))(t).Increment + 1)
		m.fill("later", 1).ship().write("b").ship()
		time.Sleep(2 * time.Second)
		m.kill()
		store.Remove(harmed)
		m.open().write("c").ship()
		time.Sleep(lease)
		m.close()
		kit.Eq(t, "records", standby.readyWithin(2*time.Second).read(events), "a b c")
		kit.Contains(t, standby.log.String(), "does not follow the increment before it")
	})
}

// An index whose bytes are in neither place is replaced by the present one. (R9)
func TestLostIndex(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").fill("large", 1100<<10).ship()
		_ = m.disk.Remove(dataDir + "/topics/large-0/00000000000000000000.index") // it may be only in memory so far
		empty(store)
		time.Sleep(2 * time.Hour)
		kit.Check(t, m.audited())
		kit.Eq(t, "records", restored(t, store, newest), "a")
	})
}

// An instance that meets damage tells the writer, and gets the copy once the writer has repaired it. (R9)
func TestStandbyReportsDamage(t *testing.T) {
	for _, prefix := range []string{"data/", "increments/"} {
		runWithStore(t, prefix, func(t *testing.T, store *memstore.Store) {
			m := newMachine(t, store).withRemote(stream.Remote{}).withPast()
			time.Sleep(2 * lease) // its first audit is over
			objects := store.Objects(prefix)
			store.Damage(objects[len(objects)-1].Name, memstore.FlipBit)
			next := newService(t, store, stream.Remote{Rank: 1}).start()
			kit.Eq(t, "records", next.readyWithin(2*lease).read(events), "a b")
			kit.Eq(t, "objects found", m.Metrics().Remote.Damaged, 1)
		})
	}
}

// glacier is a store some of whose objects are archived.
type glacier struct {
	remote.Store
	archived sync.Map
}

func (g *glacier) Get(ctx context.Context, name string) ([]byte, error) {
	if _, isArchived := g.archived.Load(name); isArchived {
		return nil, fmt.Errorf("%w: the object is archived", stream.ErrCorrupt)
	}
	return g.Store.Get(ctx, name)
}

func (g *glacier) List(ctx context.Context, prefix, after string) iter.Seq2[remote.Object, error] {
	return func(yield func(remote.Object, error) bool) {
		for o, err := range g.Store.List(ctx, prefix, after) {
			_, o.Archived = g.archived.Load(o.Name)
			if !yield(o, err) {
				return
			}
		}
	}
}

// Objects that a rule has archived are noticed, also beyond the sample that an audit reads, and sent again. (R9)
func TestArchivedObjects(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		g := &glacier{Store: store}
		m := newMachine(t, g).open().write("a").fill("large", 17<<20).ship()
		data := store.Objects("data/")
		for _, o := range data {
			g.archived.Store(o.Name, true)
		}
		time.Sleep(time.Hour + 2*time.Minute)
		kit.Eq(t, "objects found", m.Metrics().Remote.Damaged, int64(len(data)))
		kit.Eq(t, "the cause is logged", strings.Contains(m.log.String(), "it is archived"), true)
		kit.Eq(t, "records", restored(t, g, newest), "a")
	})
}

// Bytes that are damaged in both places stay an error, but hold up nothing, and cause no further bases. (R8, R9)
func TestDamageThatCannotBeMended(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{Sync: true}).open().fill("large", 1100<<10).ship().fill("large", 1100<<10).ship()
		kit.Check(t, m.disk.FlipBit(dataDir+"/topics/large-0/00000000000000000000.log", 500))
		empty(store)
		time.Sleep(lease)
		kit.Says(t, m.write("a").audited(), stream.ErrCorrupt, "missing")
		bases := len(store.Objects("bases/"))
		time.Sleep(time.Hour + time.Minute)
		kit.Eq(t, "bases", len(store.Objects("bases/")), bases)
		kit.Says(t, m.audited(), stream.ErrCorrupt, "missing")
	})
}

// tiered is a store whose listings put all objects in doubt. Only a check shows that one is archived, so that no sample finds it.
type tiered struct {
	remote.Store
	archived sync.Map
	checks   atomic.Int64
	isDenied atomic.Bool
}

func (s *tiered) List(ctx context.Context, prefix, after string) iter.Seq2[remote.Object, error] {
	return func(yield func(remote.Object, error) bool) {
		for o, err := range s.Store.List(ctx, prefix, after) {
			object.Doubt(ctx, o.Name, func(context.Context) (bool, error) {
				if s.isDenied.Load() {
					return false, fs.ErrPermission
				}
				s.checks.Add(1)
				_, isArchived := s.archived.Load(o.Name)
				return isArchived, nil
			})
			if !yield(o, err) {
				return
			}
		}
	}
}

// Many objects in doubt take turns. Once one is archived, the same audit finds the others. A check that fails is repeated. (R8, R9)
func TestObjectsInDoubtTakeTurns(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		s := &tiered{Store: store}
		m := newMachine(t, s).withRemote(stream.Remote{Interval: time.Second, Lease: time.Hour}).open()
		for range 250 {
			m.fill("small", 1).ship()
		}
		m.write("a").ship()
		time.Sleep(time.Hour)
		kit.Eq(t, "it has checked a part", s.checks.Load() > 0 && s.checks.Load() <= 100, true)

		s.isDenied.Store(true)
		for number := range int64(6) {
			s.archived.Store(increment(100+number), true)
		}
		time.Sleep(time.Hour + 5*time.Minute)
		kit.Is(t, m.audited(), fs.ErrPermission)
		s.isDenied.Store(false)
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "objects found", m.Metrics().Remote.Damaged, 6)
		kit.Contains(t, m.log.String(), "Intelligent-Tiering")
		kit.Check(t, m.audited())
		s.archived.Range(func(name, _ any) bool { return store.Remove(name.(string)) })
		kit.Eq(t, "records", restored(t, store, newest), "a")
	})
}
