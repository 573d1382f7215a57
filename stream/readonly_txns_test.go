package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// An engine that is read only lists the transactions and producers that the engine which wrote the directory did, also
// after kill -9, and not a byte changes. Beside that engine it lists the producers, which the logs know; the
// transactional ids are ErrLocked.
func TestReadOnlyListsTransactionsAndProducers(t *testing.T) {
	dir := t.TempDir()
	eng := testkit.Must(stream.Open(dir, nil))(t)
	create(t, eng, "a", 3)
	fill(t, eng, tp("a", 2), 0, 3)
	tx := begin(t, txnProducer(t, eng, "done"))
	put(t, tx, tp("a", 1), "committed")
	testkit.Check(t, tx.Commit(t.Context()))
	testkit.Check(t, eng.Close())
	eng = testkit.Must(stream.Open(dir, nil))(t)
	defer eng.Close()
	tx = begin(t, txnProducer(t, eng, "open"))
	put(t, tx, tp("a", 0), "open")
	put(t, tx, tp("a", 1), "open")
	put(t, tx, tp("a", 1), "open")

	// without what the process that has the transaction open measures with its own clock
	transactions := func(eng *stream.Engine) []stream.TxnInfo {
		all := testkit.Must(eng.Admin().Transactions(t.Context()))(t)
		for i := range all {
			testkit.Eq(t, all[i].State+" has a start", !all[i].Started.IsZero(), all[i].State == "Ongoing")
			all[i].Started = time.Time{}
		}
		return all
	}
	producers := func(eng *stream.Engine) []stream.ProducerInfo {
		return testkit.Must(eng.Admin().Producers(t.Context()))(t)
	}
	ids, writers := transactions(eng), producers(eng)
	testkit.Eq(t, "open transactions", ids[1].Partitions, []stream.TopicPartition{tp("a", 0), tp("a", 1)})
	testkit.Eq(t, "producers", len(writers), 4)

	beside := openReadOnly(t, dir)
	testkit.Eq(t, "producers, beside the engine", producers(beside), writers)
	_, err := beside.Admin().Transactions(t.Context())
	wantErr(t, err, stream.ErrLocked)

	killed := copyTree(t, dir)
	before := everything(t, killed)
	after := openReadOnly(t, killed)
	testkit.Eq(t, "transactions", transactions(after), ids)
	testkit.Eq(t, "producers", producers(after), writers)
	testkit.Eq(t, "producers of one partition", testkit.Must(after.Admin().Producers(t.Context(), tp("a", 0)))(t),
		writers[:1])
	testkit.Eq(t, "directory", everything(t, killed), before)
}
