package crash

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// bankPowerCuts is the number of losses of power under a child that moves money.
func bankPowerCuts() int { return kit.Rounds(25, 25) }

// powerCuts is the number of losses of power on real file systems, shared among them.
func powerCuts() int { return kit.Rounds(100, 100) }

// powerCutChildEnv makes TestPowerCutChild the child of a loop: seed, round and directory.
const powerCutChildEnv = "RUNNEL_POWERCUT_CHILD"

// Records acknowledged as synced survive a power cut at any moment, and only a suffix is lost, on ext4 in each mode and
// on XFS. The process survives the loss of its disk, also while the metadata store opens. (A2 to A6, A10, C1, E3)
func TestPowerCut(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	powerCutLoop(t, powerCuts(), powerCutChildEnv)
}

// A power cut at any moment neither loses nor duplicates money or transfers. (D1, D5, E5)
func TestBankPowerCut(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	powerCutLoop(t, bankPowerCuts(), bankChildEnv)
}

func powerCutLoop(t *testing.T, all int, env string) {
	start := kit.Seed(t)
	systems := FileSystems()
	for i, fs := range systems {
		cuts := (all + len(systems) - 1 - i) / len(systems)
		t.Run(fs.Name, func(t *testing.T) {
			l := newLoop(t, env, start, cuts, "-test.run=^TestPowerCutChild$")
			begin := time.Now()
			s, err := l.PowerCut(fs, fastDir(), *images)
			if errors.Is(err, ErrNoMount) {
				t.Skip(err)
			}
			t.Logf("%+v, %.1f cuts/s", s, float64(s.Rounds)/time.Since(begin).Seconds())
			kit.Check(t, err)
			wantJournals(t, s)
		})
	}
}

// TestPowerCutChild is the child process of the power-cut tests. It never returns, and exits by itself only if its
// parent is gone.
func TestPowerCutChild(t *testing.T) {
	env := os.Getenv(powerCutChildEnv)
	if env == "" {
		t.Skip("for TestPowerCut")
	}
	runAsChild(env, PowerCutWorkload)
}
