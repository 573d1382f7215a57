package crashtest

import (
	"flag"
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
	c := TxnCampaign{Seed: testkit.Seed(t), Seeds: *txnSeeds, Share: *txnShare, Images: *images}
	begin := time.Now()
	s, err := c.Run()
	t.Logf("%+v, %.0f cuts/s", s, float64(s.Cuts)/time.Since(begin).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}
