package crash

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/internal/test/storedflows"
	"github.com/runnelmq/runnel/stream"
)

// oldRecovery names the directory of a killed engine with mail, undos, deadlines, timelines and a rate. Its first archive has the number
// firstWithRecovery. Keys and deadlines expire, so it is made and read in virtual time, which always begins at the same moment.
const (
	oldRecovery       = "recovery"
	firstWithRecovery = 13
)

// makeOldRecoveryDir creates the directory oldRecovery at dir.
func makeOldRecoveryDir(t *testing.T, dir string) { makeFlowsDir(t, dir, storedflows.Fill) }

func makeFlowsDir(t *testing.T, dir string, fill func(*testing.T, stream.Client)) {
	synctest.Test(t, func(t *testing.T) {
		live := t.TempDir()
		eng := openAt(t, live, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		fill(t, eng)
		kit.Check(t, livedir.Copy(dir, live))
	})
}

// openOldRecovery runs the jobs of the directory oldRecovery.
func openOldRecovery(t *testing.T, dir string) { openFlowsDir(t, dir, storedflows.Check) }

func openFlowsDir(t *testing.T, dir string, check func(*testing.T, stream.Client)) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Minute)
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		check(t, eng)
	})
}
