package engine_test

import (
	"fmt"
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

// A reader that starts at the end beside a writer gets all of a transaction that is open then, and nothing that is earlier.
func TestReadOnlyStartsBeforeAnOpenTransaction(t *testing.T) {
	a := rig.TP("a", 0)
	assigned := func(t *testing.T, eng *stream.Engine, reset stream.Reset) stream.Consumer {
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: reset})
		kit.Check(t, c.Assign(a))
		return c
	}
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		eng := kit.Must(stream.Open(dir, nil))(t)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, a, 0, 2)
		kit.Check(t, eng.Close())
		beforeWriter := openReadOnly(t, dir)
		eng = kit.Must(stream.Open(dir, nil))(t)
		defer eng.Close()
		producer := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, producer)
		rig.Put(t, tx, a, "earlier")
		kit.Check(t, tx.Commit(t.Context()))
		tx = rig.Begin(t, producer)
		rig.Put(t, tx, a, "debit")

		var consumers []stream.Consumer
		for _, reader := range []*stream.Engine{beforeWriter, openReadOnly(t, dir)} {
			subscribed := rig.NewConsumer(t, reader, stream.ConsumerConfig{Topics: []string{"a"}})
			toEnd, toTime := assigned(t, reader, stream.ResetEarliest), assigned(t, reader, stream.ResetEarliest)
			kit.Check(t, toEnd.SeekToEnd())
			kit.Check(t, toTime.SeekToTime(t.Context(), time.Now().Add(time.Hour)))
			consumers = append(consumers, subscribed, assigned(t, reader, stream.ResetLatest), toEnd, toTime)
		}
		uncommitted := rig.NewConsumer(t, beforeWriter, stream.ConsumerConfig{Topics: []string{"a"}, Isolation: stream.ReadUncommitted})

		rig.Put(t, tx, a, "credit")
		kit.Check(t, tx.Commit(t.Context()))
		for i, c := range consumers {
			kit.Eq(t, fmt.Sprint("records of consumer ", i), readOn(t, c), []string{"debit", "credit"})
		}
		kit.Eq(t, "records with ReadUncommitted", readOn(t, uncommitted), []string{"credit"})
	})
}
