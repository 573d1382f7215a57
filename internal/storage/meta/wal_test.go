package meta

import (
	"bytes"
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A busy write-ahead log grows in steps, and a power cut keeps what was synced, wherever the zeros begin.
func TestZerosInTheWriteAheadLog(t *testing.T) {
	r, sim := kit.Rand(t), vfs.NewSim(1)
	kit.Check(t, sim.Mkdir("/m"))
	kit.Check(t, sim.SyncDir("/"))
	s := kit.Must(Open(Options{FS: sim, Dir: "/m", Create: true}))(t)
	defer s.Close()
	for i := range 100 {
		want := bytes.Repeat([]byte{byte(i)}, r.IntN(2000))
		kit.Check(t, s.set(keyClock, want, true))
		if i <= walZerosAfter || !kit.Long() && i%10 != 0 {
			continue
		}
		for _, f := range kit.Must(sim.List("/m"))(t) {
			if path.Ext(f.Name) == ".log" && f.Size%walZeros != 0 {
				t.Fatalf("after %d syncs %s has %d bytes", i, f.Name, f.Size)
			}
		}
		after := kit.Must(Open(Options{FS: sim.Cut(vfs.Cut{}), Dir: "/m"}))(t)
		kept := false
		kit.Must(after.get(keyClock, func(v []byte) error { kept = bytes.Equal(v, want); return nil }))(t)
		kit.Check(t, after.Close())
		kit.Eq(t, "the last value is kept", kept, true)
	}
}
