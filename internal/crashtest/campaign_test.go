package crashtest

import (
	"flag"
	"os"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	txnSeeds = testkit.SizeFlag("txnseeds", 1, 20, "scripts of transactions")
	txnShare = flag.Float64("txnshare", 0.06,
		"share of a script's operations after which its disk is cut at three levels; 1: all")
)

// D1, D3, D4, D5, B2: whichever operation of the disk a stop comes after, and whatever of the unsynced is lost, a
// transaction in three partitions is seen as a whole or not at all, as it was acknowledged, and a group's offsets move
// with it; readers of committed records come to the end of the log, and every id goes on.
func TestTransactionsSurviveEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: TxnWorkload(*txnShare), Histories: *txnSeeds})
}

// A1 to A7, C1, C2: whatever the log has acknowledged is there after a kill or a loss of power at any operation.
func TestLogSurvivesEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: LogWorkload, Cuts: *cuts})
}

// A1 to A7, A9, A10, C1, E3: whatever the engine has acknowledged, topics, records, offsets and sequences, is there
// after a kill or a loss of power at any operation.
func TestEngineSurvivesEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: EngineWorkload, Cuts: *engineCuts})
}

func runCampaign(t *testing.T, c Campaign) {
	c.Seed, c.Images = testkit.Seed(t), *images
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f cuts/s", s, float64(s.Cuts)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// A failure's image fails again.
func TestReplay(t *testing.T) {
	if *replay == "" {
		t.Skip("no -replay")
	}
	b, err := os.ReadFile(*replay)
	if err != nil {
		t.Fatal(err)
	}
	if err := Replay(b); err != nil {
		t.Fatal(err)
	}
}
