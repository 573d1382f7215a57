package crashtest

import (
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	cuts       = testkit.SizeFlag("cuts", 4000, 150_000, "simulated stops of the log alone")
	engineCuts = testkit.SizeFlag("enginecuts", 200, 20_000, "simulated stops of the whole engine")
	kills      = testkit.SizeFlag("kills", 4, 300, "kills -9 of a child process")
	bankKills  = testkit.SizeFlag("bankkills", 4, 100, "kills -9 of a child process that moves money")
	mutations  = testkit.SizeFlag("mutations", 40, 2000, "damaged directories of the whole engine")
	hints      = testkit.SizeFlag("hints", 500, 50_000, "damaged index files and snapshots of a log alone")
	images     = flag.String("images", "", "directory for images of failures; default: the system's")
	replay     = flag.String("replay", "", "image file of a failure that TestReplay checks again")
)

// These make this binary the child of a kill loop: seed, round and directory.
const (
	killChildEnv = "RUNNEL_CRASHTEST_CHILD"
	bankChildEnv = "RUNNEL_BANK_CHILD"
)

func TestMain(m *testing.M) {
	if env := os.Getenv(killChildEnv); env != "" {
		runAsChild(env, KillWorkload)
	}
	if env := os.Getenv(bankChildEnv); env != "" {
		runAsChild(env, BankWorkload)
	}
	// Campaigns make small allocations from many distinct stacks. The heap profile's table of stacks grows without bound,
	// and every garbage collection walks it. With a heap of a few MB there would be a hundred collections a second.
	runtime.MemProfileRate = 0
	debug.SetGCPercent(800)
	goleak.VerifyTestMain(m)
}
