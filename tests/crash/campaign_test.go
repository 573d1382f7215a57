package crash

import (
	"flag"
	"os"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var txnShare = flag.Float64("txnshare", 0.06,
	"share of a script's operations after which its disk is cut at three levels; 1: all")

// txnSeeds is the number of scripts of transactions.
func txnSeeds() int { return kit.Rounds(1, 20) }

// A transaction over three partitions is atomic and matches its acknowledgement after a crash at any disk operation,
// whichever unsynced writes are lost. A group's offsets move with it, read-committed consumers reach the log end, and
// every transactional id can continue. (D1, D3, D4, D5, B2)
func TestTransactionsSurviveEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: TxnWorkload(*txnShare), Histories: txnSeeds()})
}

// Everything that the log acknowledged survives a kill or power cut at any operation. This includes a cut that zeroes
// partition.metadata, and a Close right after recovery, which must sync the recovered data. (A1 to A7, C1, C2)
func TestLogSurvivesEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: LogWorkload, Cuts: cuts()})
}

// Acknowledged topics, records, offsets and sequences survive a kill or power cut at any operation. A reader that
// retention overtakes must not report corruption. (A1 to A7, A9, A10, C1, E3)
func TestEngineSurvivesEveryCut(t *testing.T) {
	runCampaign(t, Campaign{Workload: EngineWorkload, Cuts: engineCuts()})
}

// A crash at any operation of a pass that removes markers changes no transaction's outcome and no producer's epoch,
// even if snapshots and transaction indexes are lost too. (A12, B2, C2)
func TestMarkerRemovalSurvivesEveryCut(t *testing.T) {
	if s := runCampaign(t, Campaign{Workload: MarkerWorkload, Histories: kit.Size(1, 100)}); s.Markers == 0 {
		t.Error("no marker was removed")
	}
}

func runCampaign(t *testing.T, c Campaign) CampaignStats {
	c.Seed, c.Images = kit.Seed(t), *images
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f cuts/s", s, float64(s.Cuts)/time.Since(begin).Seconds())
	kit.Check(t, err)
	return s
}

// Replaying a failure's image reproduces the failure.
func TestReplay(t *testing.T) {
	if *replay == "" {
		t.Skip("no -replay")
	}
	b := kit.Must(os.ReadFile(*replay))(t)
	kit.Check(t, Replay(b))
}
