//go:build (invariants || sabotage) && linux

package vfs

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// addresses are [from, to).
type addresses struct{ from, to uintptr }

func (a addresses) overlaps(b addresses) bool { return a.from < b.to && b.from < a.to }

func addressesOf(b []byte) addresses { return addresses{addrOf(b), addrOf(b) + uintptr(len(b))} }

// inaccessible reports which of the ranges the process keeps mapped without access rights.
func inaccessible(t *testing.T, ranges []addresses) []bool {
	t.Helper()
	f := kit.Must(os.Open("/proc/self/maps"))(t)
	defer f.Close()
	found := make([]bool, len(ranges))
	for sc := bufio.NewScanner(f); sc.Scan(); {
		var m addresses
		kit.Must(fmt.Sscanf(sc.Text(), "%x-%x", &m.from, &m.to))(t)
		if strings.Fields(sc.Text())[1] != "---p" {
			continue
		}
		for i, r := range ranges {
			if m.from <= r.from && r.to <= m.to {
				found[i] = true
			}
		}
	}
	return found
}

// faults reports whether accessing b[0] faults, and at which address.
func faults(b []byte, write bool) (addr uintptr) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if a, ok := recover().(interface{ Addr() uintptr }); ok {
			addr = a.Addr()
		}
	}()
	if write {
		b[0] = 'x'
	} else if b[0] == 0 {
		return 1
	}
	return 0
}

// After Close, accessing a window faults, whatever has been mapped since (B1).
func TestLateTouchFaults(t *testing.T) {
	d := testDisk(t)
	f := mapped(t, d, 1<<20)
	kit.Check(t, f.Reserve(1<<20))
	kit.Must(f.WriteAt([]byte("content"), 0))(t)
	r := kit.Must(d.OpenRead(f.name))(t)
	var buf []byte
	late := map[string][]byte{
		"window of the writer": kit.Must(f.Window(0, 7, &buf))(t),
		"window of the reader": kit.Must(r.Window(0, 7, &buf))(t),
	}
	if buf != nil {
		t.Fatal("a window is not mapped")
	}
	kit.Check(t, f.Close())
	kit.Check(t, r.Close())
	for i := range 8 { // that would take the same addresses
		g := kit.Must(d.Create(filepath.Join(t.TempDir(), fmt.Sprint(i)), 1<<20))(t)
		defer g.Close()
		kit.Check(t, g.Reserve(1<<20))
		kit.Must(g.WriteAt([]byte("another"), 0))(t)
		kit.Must(g.Window(0, 7, &buf))(t)
	}
	for name, b := range late {
		for _, write := range []bool{false, true} {
			if addr := faults(b, write); addr != addrOf(b) {
				t.Errorf("%s, write %v: fault at %x, want %x", name, write, addr, addrOf(b))
			}
		}
		if !inaccessible(t, []addresses{addressesOf(b)})[0] {
			t.Errorf("%s: the range is not kept", name)
		}
	}
	if u := UsageOf(d); u.Maps != 8 {
		t.Errorf("%d mappings, want one for each of 8 files", u.Maps)
	}
}

// Only the most recently freed ranges stay reserved, so they never reach the kernel's limit (F12).
func TestFewRangesAreKept(t *testing.T) {
	d := testDisk(t)
	f := mapped(t, d, 1<<20)
	kit.Check(t, f.Reserve(1<<20))
	var released []addresses
	for range 8 * keptRanges {
		r := kit.Must(d.OpenRead(f.name))(t)
		var buf []byte
		kit.Must(r.Window(0, 1, &buf))(t)
		released = append(released, addressesOf(r.(*diskFile).reader.Load().data))
		kit.Check(t, r.Close())
	}
	n := 0
	for i, there := range inaccessible(t, released) {
		// The kernel never reuses mapped addresses, so a range that a later one overlaps was unmapped. Some of its
		// addresses may be reserved again as part of the later one.
		is := there && !slices.ContainsFunc(released[i+1:], released[i].overlaps)
		if is {
			n++
		}
		if last := i - (len(released) - keptRanges); last >= 0 && !is {
			t.Fatalf("range %d of the last %d is not kept", last, keptRanges)
		}
	}
	if n > keptRanges {
		t.Fatalf("%d ranges are kept, want %d", n, keptRanges)
	}
}
