package elected

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// crossingTime returns how long some bytes take over a quarter of a link of 128 kbit/s. It is rounded down to steps, since each change
// needs a new producer, and it keeps a transaction below Kafka's default for transaction.max.timeout.ms.
func crossingTime(bytes int) time.Duration {
	const stepBytes, stepTime, maxSteps = 120_000, 30 * time.Second, 28
	return stepTime * time.Duration(min(bytes/stepBytes, maxSteps))
}

// slowTxnMargin is added to the crossingTime of a transaction, for its round trips and its decision.
const slowTxnMargin = 45 * time.Second

const slowTxnMemory = time.Minute

var errSlowTxn = fmt.Errorf("%w: its records have taken most of its time to reach the cluster", kafka.ErrTxnAborted)

// commitInTime is commitOnce with a timeout that suits the link. A handler's transaction cannot shrink, so it gets more time after one
// has failed late. The short timeout returns when transactions have been quick for slowTxnMemory.
func (o *output) commitInTime(records []stream.Record, link func([]stream.Result) error, vouchers func(*meta.Batch)) error {
	var extra time.Duration
	if time.Since(o.slowAt) < slowTxnMemory {
		extra = max(o.extraForTxn, crossingTime(o.recordBytes+o.decisionBytes)+slowTxnMargin)
	}
	if extra != o.extraForTxn && o.transactional != nil {
		o.dropTransactional()
	}
	o.extraForTxn = extra

	start := time.Now()
	err := o.commitOnce(records, link, vouchers)
	if time.Since(start) > gauge.Target && (err != nil || extra > 0) && o.mayBlameLink() {
		o.slowAt = time.Now()
	}
	return err
}

// mayBlameLink reports whether a slow link could explain that the transaction is late. An outage should not lengthen the timeout.
func (o *output) mayBlameLink() bool {
	return o.term.writer.IsSlow(o.recordBytes + o.decisionBytes)
}

// checkPace is given the error of a write. It gives up a transaction with the short timeout while that is harmless: if the cluster
// aborted it just before its commit, the term would end.
func (o *output) checkPace(began time.Time, err error) error {
	isLate := o.extraForTxn == 0 && time.Since(began) > client.OwnTransactionTimeout/2
	if isLate && o.mayBlameLink() && (err == nil || errors.Is(err, kafka.ErrTimeout)) {
		return errSlowTxn
	}
	return err
}

// allowTimeFor drops the producer of dead letters if its timeout may be too short for one of the copies.
func (o *output) allowTimeFor(copies []deadletter.Copy) {
	extra := o.extraForLetters
	for _, c := range copies {
		bytes := sizeOf(&stream.Record{Key: c.Key, Value: c.Value, Headers: c.Headers})
		if o.term.writer.IsSlow(bytes) {
			extra = max(extra, crossingTime(bytes))
		}
	}
	if extra > o.extraForLetters && o.deadLetters != nil {
		closeProducer(o.deadLetters)
		o.deadLetters = nil
	}
	o.extraForLetters = extra
}
