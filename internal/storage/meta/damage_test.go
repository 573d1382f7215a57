package meta

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"reflect"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// newestTable returns the name and the bytes of the table that was written last.
func newestTable(t *testing.T, sim *vfs.Sim) (name string, data []byte) {
	infos := kit.Must(sim.List(dir))(t)
	for _, i := range infos {
		if strings.HasSuffix(i.Name, ".sst") && !strings.HasPrefix(i.Name, prefixDamaged) {
			name, data = path.Join(dir, i.Name), make([]byte, i.Size)
		}
	}
	f, err := sim.OpenRead(name)
	kit.Check(t, err)
	_, err = f.ReadAt(data, 0)
	kit.Check(t, errors.Join(err, f.Close()))
	return name, data
}

// flipBits changes a byte of the newest table. A negative pos counts from the end.
func flipBits(t *testing.T, sim *vfs.Sim, pos int, mask byte) {
	name, data := newestTable(t, sim)
	data[(pos+len(data))%len(data)] ^= mask
	f, err := sim.Open(name, 0)
	kit.Check(t, err)
	_, err = f.WriteAt(data, 0)
	kit.Check(t, errors.Join(err, f.Sync(), f.Close()))
}

func setOffsets(t *testing.T, s *Store, groups int, offset int64) {
	b := s.NewBatch()
	for g := range groups {
		b.SetOffset(id(1, 0), fmt.Sprintf("g%03d", g), Offset{Offset: offset})
	}
	kit.Check(t, b.Commit(true))
}

// offsetStore returns a disk with a table of offsets and a range deletion.
func offsetStore(t *testing.T, groups int) *vfs.Sim {
	sim := vfs.NewSim(1)
	s := open(t, sim)
	setOffsets(t, s, groups, 1)
	kit.Check(t, s.DropTxnIndexes(id(1, 0), 5))
	kit.Check(t, s.Close())
	return sim
}

// Damage in any byte of a table is found. A flipped bit loses nothing; a flipped byte loses only what is listed.
func TestDamageInEveryByteOfATable(t *testing.T) {
	kit.Slow(t)
	_, data := newestTable(t, offsetStore(t, 170))
	want := readTable(bytes.Clone(data), allKeys)
	if len(want.points) != 170 || len(want.deletions) != 1 || len(want.damage) != 0 {
		t.Fatalf("undamaged table: %+v", want)
	}
	harmless := map[string]bool{}
	for pos := range data {
		for _, mask := range []byte{1 << (pos % 8), 0xff} {
			bad := bytes.Clone(data)
			bad[pos] ^= mask
			got := readTable(bad, allKeys)
			if len(got.damage) != 1 || mask != 0xff && got.damage[0].Lost != nil {
				t.Fatalf("byte %d ^ %#x: %+v", pos, mask, got.damage)
			}
			if got.damage[0].Lost == nil {
				harmless[got.damage[0].Reason] = reflect.DeepEqual(got.deletions, want.deletions)
			}
			rest := got.points
			for _, p := range want.points {
				if len(rest) > 0 && rest[0].key == p.key && bytes.Equal(rest[0].value, p.value) {
					rest = rest[1:]
				} else if !damageList(got.damage).covers([]byte(p.key)) {
					t.Fatalf("byte %d ^ %#x: key %q is lost without notice", pos, mask, p.key)
				}
			}
		}
	}
	if !harmless["invalid footer"] || !harmless["invalid index block"] {
		t.Fatalf("damage that lost nothing: %v", harmless)
	}
}

// Pebble's errors about a footer count as damage, and not as a failing disk.
func TestReadWithDamagedFooter(t *testing.T) {
	disk := offsetStore(t, 3)
	for pos := -footerSize; pos < 0; pos++ {
		sim := disk.Crash()
		flipBits(t, sim, pos, 2)
		s := open(t, sim)
		if _, ok, err := s.Offset(id(1, 0), "g001"); !ok || !s.Damaged() {
			t.Errorf("byte %d: found %v, damaged %v, error %v", pos, ok, s.Damaged(), err)
		}
		kit.Check(t, s.Close())
	}
}

// A compaction that meets damage neither spins nor stops the store, and level 0 stays small.
func TestCompactionMeetsDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := offsetStore(t, 500)
		flipBits(t, sim, 20, 0xff)
		var requests atomic.Int32
		s, err := Open(Options{FS: sim, Dir: dir, NeedsRecovery: func() {
			if requests.Add(1) > 10 {
				panic("the compaction is retried without a pause")
			}
		}})
		kit.Check(t, err)
		defer s.Close()
		for i := range 30 {
			setOffsets(t, s, 2, int64(i))
			kit.Check(t, s.current.db.Flush())
			synctest.Wait()
			kit.Check(t, s.Err())
			kit.Check(t, s.Recover(nil))
		}
		if n := pebbleOf(s).Metrics().Levels[0].TablesCount; n > 8 || !s.Damaged() || requests.Load() == 0 {
			t.Fatalf("%d tables in level 0, damaged %v, %d recovery requests", n, s.Damaged(), requests.Load())
		}
	})
}

// With tables in several levels, a key reads as its last value or as an error, never as an older or deleted one.
func TestDamageRevivesNoOlderValue(t *testing.T) {
	for seed := range uint64(12) {
		r, sim := rand.New(rand.NewPCG(seed, 0)), vfs.NewSim(seed)
		s := open(t, sim)
		s.current.compactions.Pause()
		key := func(n int) []byte { return id(1, 0).key(kindOffset, fmt.Sprintf("%03d", n)) }
		var want [400]string
		for round := range 4 {
			for range 300 {
				b, n := s.NewBatch(), r.IntN(len(want))
				switch op := r.IntN(50); {
				case op == 0:
					b.deletePrefix(key(n)[:len(key(n))-1])
					clear(want[n/10*10:][:10])
				case op < 10:
					b.delete(key(n))
					want[n] = ""
				default:
					want[n] = fmt.Sprint(r.Uint64(), r.Uint64())
					b.set(key(n), []byte(want[n]))
				}
				kit.Check(t, b.Commit(false))
			}
			kit.Check(t, s.current.db.Flush())
			if round == int(seed%4) || round == 3 {
				flipBits(t, sim, r.IntN(5000), 0xff)
			}
			if round == 1 { // the second damage meets what the first has left
				kit.Must(s.Verify(t.Context()))(t)
				s.current.compactions.Pause()
			}
		}
		for n := range want {
			got := ""
			_, err := s.get(key(n), func(v []byte) error { got = string(v); return nil })
			if !isLost(err) && (err != nil || got != want[n]) {
				t.Errorf("seed %d, key %d: %q, error %v, want %q", seed, n, got, err, want[n])
			}
		}
		kit.Check(t, s.Close())
	}
}

// A storage error at any step of the isolation loses nothing more, and the store comes back.
func TestIsolationOnAFailingDisk(t *testing.T) {
	disk := offsetStore(t, 500)
	flipBits(t, disk, 20, 0xff)
	for at, reached := int32(1), true; reached; at++ {
		sim := disk.Crash()
		s := open(t, sim)
		var n atomic.Int32
		sim.Inject(func(vfs.Op) error {
			if n.Add(1) == at {
				return syscall.EIO
			}
			return nil
		})
		_, _ = s.Verify(t.Context())
		sim.Inject(nil)
		reached = n.Load() >= at
		_ = s.read(func(db database) error { db.(pebbleDatabase).TestOnlyWaitForCleaning(); return nil })
		kit.Check(t, s.Recover(s.Err()))
		_, _, lost := s.Offset(id(1, 0), "g000")
		if _, ok, err := s.Offset(id(1, 0), "g499"); !ok || !errors.Is(lost, kafka.ErrCorrupt) {
			t.Errorf("operation %d: readable key: %v, lost key: %v", at, err, lost)
		}
		kit.Check(t, s.Close())
	}
}

// No write is lost that runs while the tables are being replaced.
func TestWritesBesideIsolation(t *testing.T) {
	sim := offsetStore(t, 2000)
	flipBits(t, sim, 20, 0xff)
	s := open(t, sim)
	defer s.Close()
	done := make(chan error, 1)
	go func() { _, err := s.Verify(t.Context()); done <- err }()
	n := 0
	for ; len(done) == 0; n++ {
		kit.Check(t, s.SetName(fmt.Sprint(n), ProducerIdentity{}))
	}
	kit.Check(t, <-done)
	if names, err := s.Names(); len(names) != n {
		t.Fatalf("%d of %d names, error %v", len(names), n, err)
	}
}
