package replica_test

import (
	"crypto/rand"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// An erasure stores a secret, and returns the function that deletes it.
type erasure func(m *machine, secret []byte) (erase func())

var erasures = map[string]erasure{
	"compacted key": func(m *machine, secret []byte) func() {
		kit.Check(m.t, m.Admin().CreateTopic(ctx, "accounts", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		m.produce(stream.Record{Topic: "accounts", Key: []byte("k"), Value: secret})
		return func() {
			m.produce(stream.Record{Topic: "accounts", Key: []byte("k")})
			kit.Must(m.Compact(ctx, "accounts"))(m.t)
		}
	},
	"deleted topic": func(m *machine, secret []byte) func() {
		m.fill("accounts", 192<<10).produce(stream.Record{Topic: "accounts", Value: secret})
		return func() { kit.Check(m.t, m.Admin().DeleteTopic(ctx, "accounts")) }
	},
	"metadata of a commit": func(m *machine, secret []byte) func() {
		// Among random bytes, the secret is not compressed.
		offsets := stream.Offsets{{Topic: events}: {Metadata: string(noise(4000)) + string(secret)}}
		kit.Check(m.t, m.Admin().SetOffsets(ctx, "group", offsets))
		return func() { kit.Check(m.t, m.Admin().DeleteGroup(ctx, "group")) }
	},
}

// Deleted bytes leave the store within Keep and a day, also if they are a small part of their object, and if they are deleted
// just after a purge. They stay for Keep. (R8)
func TestErasedBytesLeaveTheStore(t *testing.T) {
	kit.Slow(t)
	const keep = 2 * time.Hour
	for name, plant := range erasures {
		for _, age := range []time.Duration{0, day} {
			runWithStore(t, name+"/"+age.String(), func(t *testing.T, store *memstore.Store) {
				m := newMachine(t, store)
				m.options.Remote.Keep = keep
				m.open().write("kept").ship()
				secret := make([]byte, 16)
				rand.Read(secret)
				erase := plant(m, secret)
				m.fill("large", 1<<20).fill("small", 50<<10).ship()
				if age > 0 {
					m.restartAfter(age)
				}

				erase()
				m.ship()
				time.Sleep(keep - time.Minute)
				kit.Eq(t, "the history has the secret", len(objectsWith(store, secret)) > 0, true)
				time.Sleep(day)
				kit.Eq(t, "objects with the secret", objectsWith(store, secret), nil)
				kit.Eq(t, "damage", damageIn(t, store), nil)
				kit.Eq(t, "records", restored(t, store, time.Now().Add(-keep)), "kept")
			})
		}
	}
}

// A file that the disk has damaged keeps no deleted bytes in the store, and its damage does not get there. (R8)
func TestPurgeReadsTheStoreWhereTheDiskDiffers(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store)
		m.options.Remote.Keep = time.Hour
		secret := []byte("a secret")
		erase := erasures["compacted key"](m.open().ship().write("kept"), secret)
		m.ship()
		erase()
		kit.Check(t, m.disk.FlipBit(dataDir+"/topics/events-0/00000000000000000000.log", 68))
		time.Sleep(day + time.Hour)
		kit.Eq(t, "objects with the secret", objectsWith(store, secret), nil)
		kit.Eq(t, "records", restored(t, store, newest), "kept")
	})
}

// A program that closes at once still gets bases, and its old objects go. (R8)
func TestBriefRunsAreCollected(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		view.Inject(memstore.Latency(50 * time.Millisecond))
		m := newMachine(t, view).open()
		secret := []byte("a secret")
		erase := erasures["compacted key"](m, secret)
		m.ship()
		erase()
		m.close()
		for range 4 {
			time.Sleep(day/2 + time.Minute)
			m.open().write("run").close()
		}
		kit.Eq(t, "objects with the secret", objectsWith(store, secret), nil)
		kit.Eq(t, "records", restored(t, store, newest), "run run run run")
	})
}

// refuse returns a rule that denies one kind of request for the names with a prefix.
func refuse(op memstore.Op, prefix string) func(memstore.Request) memstore.Fault {
	return func(r memstore.Request) (f memstore.Fault) {
		if r.Op == op && strings.HasPrefix(r.Name, prefix) {
			f.Err = fs.ErrPermission
		}
		return f
	}
}

// A collection that fails shows in the metrics, and leaves a whole history. The next run finishes it. (R3, R8)
func TestInterruptedCollectionIsFinished(t *testing.T) {
	for name, rule := range map[string]func(memstore.Request) memstore.Fault{
		"mark":       refuse(memstore.Create, "bases/collecting"),
		"pointers":   refuse(memstore.Delete, "bases/0"),
		"listing":    refuse(memstore.List, "data/"),
		"increments": refuse(memstore.Delete, "increments/"),
	} {
		runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
			view := store.View()
			m := newMachine(t, view)
			m.options.Remote.Keep = time.Hour
			m.open().write("a").restartAfter(day)
			view.Inject(rule)
			m.restartAfter(2 * time.Hour)
			kit.Says(t, m.Metrics().Remote.Err, fs.ErrPermission, "")
			kit.Eq(t, "damage", damageIn(t, store), nil)

			view.Inject(nil)
			m.restartAfter(0)
			kit.Check(t, m.Metrics().Remote.Err)
			kit.Eq(t, "objects among the bases", len(store.Objects("bases/")), 1)
			kit.Eq(t, "the first claim stays", store.Bytes(increment(1)) != nil, true)
			kit.Eq(t, "the increment after it stays", store.Bytes(increment(2)) != nil, false)
		})
	}
}

// The next writer adds the pointer that a base lacks. (R8)
func TestMissingPointerIsAdded(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("a")
		view.Inject(refuse(memstore.Create, "bases/"))
		m.restartAfter(day).kill()
		m.use(store).open().ship()
		kit.Eq(t, "bases", len(kit.Must(replica.List(ctx, store))(t).Bases), 2)
	})
}

// Objects that Runnel has not created disturb nothing, and stay. (R7)
func TestForeignObjectsStay(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		foreign := []string{"bases/0", "data/0", "data/0/1", "handovers/0", "increments/0", "increments/9", "photo", "probes/x"}
		for _, name := range foreign {
			kit.Check(t, store.Create(ctx, name, []byte("foreign")))
		}
		newMachine(t, store).open().write("a").restartAfter(day).restartAfter(2 * day).close()
		kit.Eq(t, "an old increment stays", store.Bytes(increment(2)) != nil, false)
		kit.Eq(t, "foreign objects", objectsWith(store, []byte("foreign")), foreign)
		kit.Eq(t, "damage", damageIn(t, store), nil)
		kit.Eq(t, "records", restored(t, store, newest), "a")
	})
}
