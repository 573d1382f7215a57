package meta

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// A new store has the format that the project has decided on, and not the newest of the pebble that it is built with.
func TestPebbleFormatIsPinned(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	if v := s.current.db.FormatMajorVersion(); v != PebbleFormat {
		t.Fatalf("a new store has pebble's format %s, PebbleFormat is %s", v, PebbleFormat)
	}
}

// A store that a newer pebble has written is not called damaged: the error says what to do, and the store stays as it
// is.
func TestStoreOfANewerPebble(t *testing.T) {
	sim := vfs.NewSim(1)
	s := open(t, sim)
	testkit.Check(t, s.SetName("n", ProducerIdentity{1, 1}))
	testkit.Check(t, s.Close())
	m, v, err := atomicfs.LocateMarker(sim.Pebble(), dir, "format-version")
	testkit.Check(t, err)
	testkit.Check(t, m.Move(fmt.Sprintf("%03d", PebbleFormat+1)))
	for range 2 {
		if _, err := Open(Options{FS: sim, Dir: dir}); !errors.Is(err, kafka.ErrUnsupported) ||
			errors.Is(err, kafka.ErrCorrupt) {
			t.Fatalf("error %v", err)
		}
	}
	testkit.Check(t, m.Move(v))
	testkit.Check(t, m.Close())
	s = open(t, sim)
	defer s.Close()
	if n, ok, err := s.Name("n"); err != nil || !ok || n != (ProducerIdentity{1, 1}) {
		t.Fatalf("%+v %v %v", n, ok, err)
	}
}
