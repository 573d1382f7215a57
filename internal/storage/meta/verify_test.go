package meta

import (
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Verify leaves no file open for a table that is damaged or cannot be read.
func TestVerifyClosesUnreadableTables(t *testing.T) {
	for name, ruin := range map[string]func(*vfs.Sim){
		"footer": func(sim *vfs.Sim) { flipBits(t, sim, -1, 0xff) },
		"block":  func(sim *vfs.Sim) { flipBits(t, sim, 5, 0xff) },
		"read error": func(sim *vfs.Sim) {
			sim.Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".sst") {
					return syscall.EIO
				}
				return nil
			})
		},
	} {
		sim := offsetStore(t, 3)
		s := open(t, sim)
		ruin(sim)
		if found, err := s.Verify(t.Context()); len(found) == 0 && err == nil {
			t.Errorf("%s: nothing was reported", name)
		}
		sim.Inject(nil)
		kit.Check(t, s.Close())
		sim.SetMaxOpen(1)
		if _, err := sim.Create("/only", 0); err != nil {
			t.Errorf("%s: a file is still open: %v", name, err)
		}
	}
}
