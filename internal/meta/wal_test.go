package meta

import (
	"bytes"
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// A busy write-ahead log grows in steps, and a power cut keeps what was synced, wherever the zeros begin.
func TestZerosInTheWriteAheadLog(t *testing.T) {
	r, sim := testkit.Rand(t), vfs.NewSim(1)
	testkit.Check(t, sim.Mkdir("/m"))
	testkit.Check(t, sim.SyncDir("/"))
	s := testkit.Must(Open(Options{FS: sim, Dir: "/m", Create: true}))(t)
	defer s.Close()
	for i := range 100 {
		want := bytes.Repeat([]byte{byte(i)}, r.IntN(2000))
		testkit.Check(t, s.set(keyClock, want, true))
		if i <= walZerosAfter || !testkit.Long() && i%10 != 0 {
			continue
		}
		for _, f := range testkit.Must(sim.List("/m"))(t) {
			if path.Ext(f.Name) == ".log" && f.Size%walZeros != 0 {
				t.Fatalf("after %d syncs %s has %d bytes", i, f.Name, f.Size)
			}
		}
		after := testkit.Must(Open(Options{FS: sim.Cut(vfs.Cut{}), Dir: "/m"}))(t)
		kept := false
		testkit.Must(after.get(keyClock, func(v []byte) error { kept = bytes.Equal(v, want); return nil }))(t)
		testkit.Check(t, after.Close())
		testkit.Eq(t, "the last value is kept", kept, true)
	}
}
