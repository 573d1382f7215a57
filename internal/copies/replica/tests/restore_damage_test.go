package replica_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

var lastGoodTime = regexp.MustCompile(`the last good time is (\S+Z)`)

// With any one object damaged or missing, a restore gives the newest state or an error. The error names the object, and a time
// that can be restored. Verify finds the damage in either case. (R6, R7)
func TestEachObjectDamagedOrMissing(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open()
		var l timeline
		l.write(m)
		time.Sleep(time.Second)
		l.write(m.fill("large", 1100<<10))
		l.write(m.restartAfter(day))
		l.write(m.fill("large", 1100<<10))
		m.close()
		head := increment(kit.Must(replica.List(ctx, store))(t).Increment)

		for i, o := range store.Objects("") {
			for j, harm := range []func(*memstore.Store){
				func(s *memstore.Store) { s.Damage(o.Name, memstore.FlipBit) },
				func(s *memstore.Store) { s.Damage(o.Name, func(data []byte) []byte { return data[:5] }) },
				func(s *memstore.Store) { s.Remove(o.Name) },
			} {
				harmed := store.Clone()
				harm(harmed)
				// Nothing names the last increment, so a copy that has lost it is a valid copy of the time before.
				if harmed.Bytes(head) != nil && (i+j)%kit.OneIn(3, 1) == 0 {
					t.Log(o.Name, "with harm", j)
					checkHarmed(t, harmed, o.Name, &l)
				}
			}
		}
	})
}

func checkHarmed(t *testing.T, store *memstore.Store, name string, l *timeline) {
	errs := damageIn(t, store)
	kit.Eq(t, fmt.Sprint("Verify reports it once: ", errs), len(errs) == 1, !strings.HasPrefix(name, "bases/"))

	before := store.Objects("")
	m := newMachine(t, nil)
	if err := m.restore(store, newest); err == nil {
		kit.Eq(t, "records", m.open().read(events), l.at(time.Now()))
		m.close()
	} else {
		errs = append(errs, err, newMachine(t, store).tryOpen())
	}
	isNote := func(o remote.Object) bool { return strings.Contains(o.Name, "standby") } // in case the writer lives
	kit.Eq(t, "objects", slices.DeleteFunc(store.Objects(""), isNote), before)

	tried := map[string]bool{}
	for _, err := range errs {
		kit.Says(t, err, stream.ErrCorrupt, name)
		if name == increment(1) {
			continue // nothing lies before it
		}
		kit.Says(t, err, stream.ErrCorrupt, "the last good time is")
		text := lastGoodTime.FindStringSubmatch(err.Error())[1]
		if !tried[text] {
			tried[text] = true
			at := kit.Must(time.Parse(time.RFC3339, text))(t)
			kit.Eq(t, "records at the last good time", restored(t, store, at), l.at(at))
		}
	}
}

// A copy that has lost its pointers is still whole. One that has only data objects left is not taken for empty. (R7)
func TestWholePrefixesAreMissing(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().write("a").restartAfter(day).restartAfter(2 * day).write("b").close()
		for _, o := range store.Objects("bases/") {
			store.Remove(o.Name)
		}
		kit.Eq(t, "records", restored(t, store, newest), "a b")
		kit.Eq(t, "damage", damageIn(t, store), nil)

		for _, o := range store.Objects("increments/") {
			store.Remove(o.Name)
		}
		newMachine(t, store).wantRefusal(store, stream.ErrCorrupt, "no increment")
	})
}

// A writer that was paused for long may create the pointer to a base that has been collected. Readers ignore it. (R7)
func TestLatePointer(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a")
		late := store.Objects("bases/")[0].Name
		m.restartAfter(day).restartAfter(2 * day).close()
		from := kit.Must(replica.List(ctx, store))(t).From
		kit.Check(t, store.Create(ctx, late, nil))
		kit.Eq(t, "start of the history", kit.Must(replica.List(ctx, store))(t).From, from)
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

// An upload does not take an object of a writer whose increments are lost for its own. (R3)
func TestDataObjectOfALostTerm(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().ship()
		for serial := range 10 {
			kit.Check(t, store.Create(ctx, fmt.Sprintf("data/%020d/%020d", 1, serial), []byte("other")))
		}
		m.fill("large", 1100<<10).ship().close()
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

// The last good time lies before an increment that has the same time as the one before it. Verify goes on at the next base.
// (R7)
func TestDamageWithinAMillisecond(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open()
		var l timeline
		l.write(m)
		m.close()
		time.Sleep(day)
		m.open().close() // the base has the time of the capture before it
		time.Sleep(time.Hour)
		m.open().fill("small", 1).ship().fill("large", 1100<<10).close()
		base := increment(kit.Must(replica.List(ctx, store))(t).Bases[1].Increment)
		data := store.Objects("data/")
		last := data[len(data)-1].Name

		for _, name := range []string{base, last} {
			harmed := store.Clone()
			harmed.Remove(name)
			checkHarmed(t, harmed, name, &l)
		}
		store.Remove(increment(2))
		store.Remove(last)
		kit.Eq(t, "reports", len(damageIn(t, store)), 2)
	})
}
