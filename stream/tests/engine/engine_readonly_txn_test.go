package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// readCommitted returns a consumer of topic "a" from its start, with the default Isolation.
func readCommitted(t *testing.T, eng *stream.Engine) stream.Consumer {
	return rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
}

// readOn returns the values that a consumer gets once its engine has noticed the writer's appends.
func readOn(t *testing.T, c stream.Consumer) []string {
	time.Sleep(time.Second)
	return rig.Drained(t, c)
}

// A read-only engine gives its consumers exactly the committed records, whether the writer was there before it or comes later (B2).
func TestReadOnlyReadsCommittedBesideAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, a := t.TempDir(), rig.TP("a", 0)
		eng := kit.Must(stream.Open(dir, nil))(t)
		rig.Create(t, eng, "a", 1)
		send := func(value string) stream.Txn {
			tx := rig.Begin(t, rig.TxnProducer(t, eng, value))
			rig.Put(t, tx, a, value)
			return tx
		}
		kit.Check(t, send("aborted before").Abort(t.Context()))
		kit.Check(t, send("before").Commit(t.Context()))
		kit.Check(t, eng.Close())
		early := readCommitted(t, openReadOnly(t, dir))

		eng = kit.Must(stream.Open(dir, nil))(t)
		defer eng.Close()
		kit.Check(t, send("aborted").Abort(t.Context()))
		open := send("open")
		kit.Check(t, send("behind").Commit(t.Context()))
		consumers := []stream.Consumer{early, readCommitted(t, openReadOnly(t, dir))}
		for _, c := range consumers {
			kit.Eq(t, "records", readOn(t, c), []string{"before"})
			kit.Eq(t, "the consumer is behind", kit.Must(c.Lag(t.Context()))(t)[a].Records > 0, true)
		}

		kit.Check(t, open.Commit(t.Context()))
		for _, c := range consumers {
			kit.Eq(t, "records after the commit", readOn(t, c), []string{"open", "behind"})
			kit.Eq(t, "lag", kit.Must(c.Lag(t.Context()))(t)[a].Records, 0)
		}
	})
}

// A consumer of a read-only engine passes a transaction that a crash has left open, and continues when the writer is back (H4).
func TestReadOnlyPassesWhatACrashLeftOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, a := t.TempDir(), rig.TP("a", 0)
		eng := kit.Must(stream.Open(dir, nil))(t)
		defer eng.Close()
		rig.Create(t, eng, "a", 1)
		rig.Put(t, rig.Begin(t, rig.TxnProducer(t, eng, "x")), a, "open")
		rig.Fill(t, eng, a, 0, 2)
		killed := copyTree(t, dir)
		c := readCommitted(t, openReadOnly(t, killed))
		kit.Eq(t, "records", readOn(t, c), rig.Numbers(0, 2))

		restarted := kit.Must(stream.Open(killed, nil))(t)
		defer restarted.Close()
		rig.Fill(t, restarted, a, 2, 4)
		kit.Eq(t, "records after the restart", readOn(t, c), rig.Numbers(2, 4))
	})
}
