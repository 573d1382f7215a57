package vfs

import (
	"io"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each range of a patched file reads as it would after the writes, also past the real end. A file that takes the name
// later is not patched.
func TestPatchedReadsAsIfWritten(t *testing.T) {
	fsys := NewMemory()
	defer fsys.Close()
	create := func() uint64 {
		f := kit.Must(fsys.Create("/f", 0))(t)
		kit.Must(f.WriteAt([]byte("0123456789"), 0))(t)
		kit.Check(t, f.Close())
		return kit.Must(fsys.Stat("/f"))(t).ID
	}
	view := Patched(fsys, map[string]PatchedFile{
		"/f": {ID: create(), Patches: []Patch{{3, []byte("ab")}, {9, []byte("cd")}, {13, []byte("e")}}},
	})
	const want = "012ab5678cd\x00\x00e"
	f := kit.Must(view.OpenRead("/f"))(t)
	defer f.Close()
	sizes := []int64{f.Size(), kit.Must(view.Stat("/f"))(t).Size, kit.Must(view.List("/"))(t)[0].Size}
	kit.Eq(t, "sizes", sizes, []int64{14, 14, 14})
	for from := range len(want) {
		for to := from + 1; to <= len(want)+2; to++ {
			p := make([]byte, to-from)
			n, err := f.ReadAt(p, int64(from))
			kit.Eq(t, "bytes", string(p[:n]), want[from:min(to, len(want))])
			kit.Eq(t, "at the end", err == io.EOF, to > len(want))
			window, err := f.Window(int64(from), to-from, new([]byte))
			kit.Eq(t, "window out of range", err != nil, to > len(want))
			if err == nil {
				kit.Eq(t, "window", string(window), want[from:to])
			}
		}
	}

	kit.Check(t, fsys.Remove("/f"))
	create()
	kit.Eq(t, "size of the successor", kit.Must(view.Stat("/f"))(t).Size, 10)
}
