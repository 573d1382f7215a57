package vfs

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var errInjected = errors.New("injected")

// The pages of a failed sync do not become durable, even though the next sync returns nil.
func TestSimFailedSyncLosesWhatItShouldHaveWritten(t *testing.T) {
	s := NewSim(1)
	f := kit.Must(s.Create("f", 0))(t)
	kit.Check(t, s.SyncDir("/"))
	kit.Must(f.WriteAt(bytes.Repeat([]byte("a"), 2048), 0))(t)
	kit.Check(t, f.Sync())
	kit.Must(f.WriteAt(bytes.Repeat([]byte("b"), 1024), 0))(t)
	s.Inject(func(op Op) error {
		if op.Kind == OpSync {
			return errInjected
		}
		return nil
	})
	kit.Is(t, f.Sync(), errInjected)
	s.Inject(nil)
	kit.Check(t, f.Sync())
	want := func(what, got, pattern string) {
		t.Helper()
		var sectors string
		for i := 0; i < len(got); i += simSectorSize {
			sectors += got[i : i+1]
		}
		if sectors != pattern {
			t.Fatalf("%s: sectors %q, want %q", what, sectors, pattern)
		}
	}
	want("cached", get(t, s, "f"), "bbaa")
	want("cut", get(t, s.Cut(Cut{Keep: 1}), "f"), "aaaa")
	want("crash and cut", get(t, s.Crash().Cut(Cut{Keep: 1}), "f"), "aaaa")
	// Only rewritten data becomes durable again.
	kit.Must(f.WriteAt([]byte("c"), 512))(t)
	kit.Check(t, f.Sync())
	want("rewritten", get(t, s.Cut(Cut{Keep: 0}), "f"), "acaa")
	kit.Check(t, f.DropCache(0))
	want("dropped", get(t, s, "f"), "acaa")
}

// An injected error can fail each kind of operation, and changes nothing unless it is a torn write.
func TestSimInjection(t *testing.T) {
	s := NewSim(1)
	var fail func(Op) error
	s.Inject(func(op Op) error { return fail(op) })
	fail = func(Op) error { return nil }
	kit.Check(t, s.Mkdir("d"))
	f := kit.Must(s.Create("d/f", 0))(t)
	kit.Must(f.WriteAt([]byte("0123"), 0))(t)

	var seen []string
	fail = func(op Op) error {
		seen = append(seen, op.String())
		return errInjected
	}
	before := render(t, s.Crash())
	_, werr := f.WriteAt([]byte("xy"), 2)
	_, rerr := f.ReadAt(make([]byte, 1), 0)
	var buf []byte
	_, winErr := f.Window(0, 2, &buf)
	_, cerr := s.Create("d/g", 0)
	for _, err := range []error{werr, rerr, winErr, cerr, s.Mkdir("e"), s.Rename("d/f", "d/h"), s.Remove("d/f"),
		s.SyncDir("d"), f.Reserve(9), f.Truncate(1), f.Sync()} {
		kit.Is(t, err, errInjected)
	}
	want := []string{"write d/f 2+2", "read d/f 0+1", "window d/f 0+2", "create d/g", "mkdir e", "rename d/f d/h",
		"remove d/f", "syncdir d", "reserve d/f 9", "truncate d/f 1", "sync d/f"}
	if !slices.Equal(seen, want) {
		t.Fatalf("the rule saw %q", seen)
	}
	if got := render(t, s.Crash()); got != before {
		t.Fatalf("operations that failed have changed\n%s into\n%s", before, got)
	}
	fail = func(Op) error { return Torn{2, errInjected} }
	n, err := f.WriteAt([]byte("abcd"), 1)
	kit.Is(t, err, errInjected)
	fail = func(Op) error { return nil }
	if got := get(t, s, "d/f"); n != 2 || got != "0ab3" {
		t.Fatalf("a torn write of %d bytes left %q", n, got)
	}
}

// A full Sim refuses growth but allows writes to reserved space, and frees a removed file at its last Close.
func TestSimFullDisk(t *testing.T) {
	s := NewSim(1)
	f := kit.Must(s.Create("f", 0))(t)
	kit.Check(t, f.Reserve(1000))
	s.SetFree(500)
	kit.Is(t, f.Reserve(1501), ErrNoSpace)
	_, err := f.WriteAt(make([]byte, 1501), 0)
	kit.Is(t, err, ErrNoSpace)
	if f.Size() != 1000 {
		t.Fatalf("size %d after a failed Reserve", f.Size())
	}
	kit.Must(f.WriteAt(make([]byte, 1000), 0))(t) // reserved space is there
	kit.Check(t, f.Reserve(1500))
	if free, total, _ := s.Free(""); free != 0 || total != 1500 {
		t.Fatalf("free %d of %d", free, total)
	}
	kit.Is(t, kit.Must(s.Cut(Cut{Keep: 1}).Open("f", 0))(t).Reserve(1501), ErrNoSpace)
	kit.Check(t, s.Remove("f"))
	if free, _, _ := s.Free(""); free != 0 {
		t.Fatalf("free %d while the file is open", free)
	}
	kit.Check(t, f.Close())
	if free, _, _ := s.Free(""); free != 1500 {
		t.Fatalf("free %d after the last close", free)
	}
}

// Halt inside an operation fails it without effect. A flipped bit is on the disk, and not in an earlier image.
func TestSimHaltAndFlipBit(t *testing.T) {
	s, halted := NewSim(1), errors.New("halted")
	f := kit.Must(s.Create("f", 0))(t)
	defer f.Close()
	kit.Must(f.WriteAt([]byte("b"), 0))(t)
	kit.Check(t, errors.Join(f.Sync(), s.SyncDir("/")))
	before := s.Crash()
	kit.Check(t, s.FlipBit("f", 0))
	s.Inject(func(Op) error {
		s.Halt(halted)
		return nil
	})
	_, err := f.WriteAt([]byte("x"), 0)
	kit.Eq(t, "error", err, halted)
	for image, want := range map[*Sim]string{before: "b", s.Crash(): "c", s.Cut(Cut{}): "c"} {
		got := kit.Must(kit.Must(image.OpenRead("f"))(t).Window(0, 1, new([]byte)))(t)
		kit.Eq(t, "byte", string(got), want)
	}
}

// Writes and syncs within a page allocate nothing, and change neither an earlier image nor the durable bytes.
func TestSimReusesPages(t *testing.T) {
	s, b := NewSim(1), []byte{0}
	f := kit.Must(s.Create("f", 0))(t)
	defer f.Close()
	kit.Check(t, s.SyncDir("/"))
	step := func() {
		b[0]++
		_ = f.Sync()
		_, _ = f.WriteAt(b, 0)
	}
	images := map[*Sim]byte{}
	for i := range 5 {
		kit.Eq(t, "allocations", testing.AllocsPerRun(20, step), 0)
		if i%2 == 0 {
			images[s.Cut(Cut{})] = b[0] - 1
		} else {
			images[s.Crash()] = b[0]
		}
	}
	for image, want := range images {
		got := kit.Must(kit.Must(image.OpenRead("f"))(t).Window(0, 1, new([]byte)))(t)
		kit.Eq(t, "byte", got[0], want)
	}
}
