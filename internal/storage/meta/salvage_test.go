package meta

import (
	"bytes"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// walOf returns the write-ahead log of a store in which each value was synced under its first byte.
func walOf(t testing.TB, reopened bool, values ...string) (name string, data []byte) {
	fsys := vfs.NewMemory()
	s := kit.Must(Open(Options{FS: fsys, Dir: "meta", Create: true}))(t)
	if reopened {
		kit.Check(t, s.Close())
		s = kit.Must(Open(Options{FS: fsys, Dir: "meta"}))(t)
	}
	defer s.Close()
	for _, v := range values {
		kit.Check(t, s.set([]byte(v[:1]), []byte(v), true))
	}
	for _, i := range kit.Must(fsys.List("meta"))(t) {
		if strings.HasSuffix(i.Name, ".log") {
			name, data = i.Name, make([]byte, i.Size)
		}
	}
	// Only the newest is opened: pebble removes the older ones in the background.
	kit.Must(kit.Must(fsys.OpenRead("meta/"+name))(t).ReadAt(data, 0))(t)
	return name, data
}

// Salvage reports damage in a write-ahead log and keeps the later writes. A torn end is no damage. (F7)
func TestSalvageWAL(t *testing.T) {
	long := strings.Repeat("x", 3*walBlock)
	for _, reopened := range []bool{false, true} { // the first log has another format
		name, data := walOf(t, reopened, "first", "second", long, "last")
		for word, places := range map[string]int{"second": 1, "last": 0} {
			c, found := Salvage(map[string][]byte{name: bytes.Replace(data, []byte(word), make([]byte, len(word)), 1)}, "")
			kit.Eq(t, "damage", len(found), places)
			kit.Eq(t, "keys", len(c), 3)
			kit.Eq(t, "a value of several blocks", string(c["x"]) == long, true)
		}
	}
}

// No write-ahead log makes Salvage panic. (F16)
func FuzzSalvage(f *testing.F) {
	name, data := walOf(f, true, "first", "second")
	f.Add(data)
	f.Fuzz(func(_ *testing.T, data []byte) { Salvage(map[string][]byte{name: data}, "") })
}
