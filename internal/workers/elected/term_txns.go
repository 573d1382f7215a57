package elected

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

// A transaction hangs if it is open in a partition but not at its coordinator, which a broker's crash can cause. No timeout ends
// it. In the state topic it blocks every takeover, and in a topic of the queue it blocks all later jobs.

// How often a term looks for hanging transactions: before it serves, and afterwards.
const (
	hangIntervalAtFirst = 2 * time.Second
	hangInterval        = 15 * time.Second
)

// endHangingTxns aborts the hanging transactions of the queue's keepers, and logs all others. It runs until the term ends.
func (t *term) endHangingTxns() {
	reported := map[stream.ProducerInfo]bool{}
	for pause := hangIntervalAtFirst; chans.Sleep(t.ctx, t.slowed(pause)); {
		tps := []stream.TopicPartition{firstOf(t.state)}
		for _, p := range t.mirror.All() {
			tps = append(tps, p.TopicPartition)
		}
		hanging, _ := t.Cluster.HangingTxns(t.ctx, tps...) // the readers of the partitions report an outage
		for _, txn := range hanging {
			err := t.abortIfOwn(txn)
			if err == nil {
				t.Logger.Warn("Kafka had left a transaction of the queue hanging, which is now aborted; its job may run again",
					"queue", t.queue, "partition", txn.TopicPartition, "offset", txn.TxnStart)
			} else if !reported[txn.ProducerInfo] && t.ctx.Err() == nil {
				reported[txn.ProducerInfo] = true
				t.Logger.Error("a hanging transaction holds up the queue; end it with Admin.AbortTransaction", "queue", t.queue,
					"partition", txn.TopicPartition, "producer", txn.ProducerID, "offset", txn.TxnStart, "error", err)
			}
		}
		if t.isServing() {
			pause = hangInterval
		}
	}
}

func (t *term) abortIfOwn(txn HangingTxn) error {
	if err := t.output.turn.LockWithin(t.ctx); err != nil { // the abort fences the producer, which must not be about to commit
		return err
	}
	defer t.output.turn.Unlock()
	// Only keepers write to the state topic, and none can commit after this term has taken the transactional id.
	isAbandoned := txn.Topic == t.state && t.output.transactional != nil
	if txn.TransactionalID != t.transactionalID && !isAbandoned {
		return fmt.Errorf("it is not known to be the queue's; its transactional id is %q", txn.TransactionalID)
	}
	if err := t.writer.Confirm(t.ctx); err != nil { // a keeper that has been replaced must not fence its successor
		return err
	}
	return t.Cluster.Admin().AbortTransaction(t.ctx, txn.TopicPartition, txn.ProducerID)
}
