package crash

import (
	"flag"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var (
	images = flag.String("images", "", "directory for images of failures; default: the system's")
	replay = flag.String("replay", "", "image file of a failure that TestReplay checks again")
)

// hints is the number of damaged index files and snapshots of a log alone.
func hints() int { return kit.Rounds(500, 50_000) }

// mutations is the number of damaged directories of the whole engine.
func mutations() int { return kit.Rounds(40, 2000) }

// bankKills is the number of kills -9 of a child process that moves money.
func bankKills() int { return kit.Rounds(4, 100) }

// kills is the number of kills -9 of a child process.
func kills() int { return kit.Rounds(4, 300) }

// engineCuts is the number of simulated stops of the whole engine.
func engineCuts() int { return kit.Rounds(200, 20_000) }

// cuts is the number of simulated stops of the log alone.
func cuts() int { return kit.Rounds(4000, 150_000) }

// These make this binary the child of a kill loop: seed, round and directory.
const (
	killChildEnv = "RUNNEL_CRASHTEST_CHILD"
	bankChildEnv = "RUNNEL_BANK_CHILD"
)

// manyLogsEnv, if set, makes all engines behave as those with many partitions do. Children inherit it.
const manyLogsEnv = "RUNNEL_MANY_LOGS"

func TestMain(m *testing.M) {
	if os.Getenv(manyLogsEnv) != "" {
		broker.FewLogs = 0
	}
	vfs.SkipSyncs(kit.PlainForm())
	if env := os.Getenv(killChildEnv); env != "" {
		runAsChild(env, KillWorkload)
	}
	if env := os.Getenv(bankChildEnv); env != "" {
		runAsChild(env, BankWorkload)
	}
	// The faults that these tests cause would fill the output with the engines' warnings.
	slog.SetDefault(slog.New(slog.DiscardHandler))
	// Campaigns make small allocations from many distinct stacks. The heap profile's table of stacks grows without bound,
	// and every garbage collection walks it. With a heap of a few MB there would be a hundred collections a second.
	runtime.MemProfileRate = 0
	debug.SetGCPercent(800)
	// Without cgo, the engines of a long history take gigabytes of Go's heap, and nine times that would fill the machine.
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(8 << 30)
	}
	goleak.VerifyTestMain(m)
}
