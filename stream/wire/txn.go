package wire

import (
	"cmp"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/txn"
)

var txnAPIs = []api{
	durable(handler(0, 5, (*conn).initProducerID)),
	durable(handler(0, 3, (*conn).addPartitionsToTxn)), // later versions are for brokers
	durable(handler(0, 4, (*conn).addOffsetsToTxn)),
	durable(handler(0, 5, (*conn).txnOffsetCommit)),
	durable(handler(0, 5, (*conn).endTxn)),
	durable(handler(0, 1, (*conn).writeTxnMarkers)),
	handler(0, 0, (*conn).describeProducers),
	handler(0, 0, (*conn).describeTransactions),
	handler(0, 2, (*conn).listTransactions),
}

// txnDialect says which error codes the version of a request allows.
type txnDialect struct {
	fenced bool // PRODUCER_FENCED; otherwise INVALID_PRODUCER_EPOCH stands for it
	// v2 is set for version 2 of KIP-890. Only in that version does an abort return the next epoch, so that a producer can continue
	// after a timeout. An older producer is fenced by the timeout.
	v2 bool
}

func (d txnDialect) code(err error) int16 {
	if !d.v2 && errors.Is(err, txn.ErrRecordsLost) {
		return kerr.UnknownProducerID.Code // on this code older clients abort, and continue with a new epoch (KIP-360)
	}
	code := coordinatorCode(err)
	if code == kerr.TransactionAbortable.Code && !d.v2 {
		code = kerr.InvalidProducerEpoch.Code
	}
	if code == kerr.InvalidProducerEpoch.Code && d.fenced {
		return kerr.ProducerFenced.Code
	}
	return code
}

func (c *conn) initProducerID(req *kmsg.InitProducerIDRequest, resp *kmsg.InitProducerIDResponse) {
	var p txn.Producer
	var err error
	if req.TransactionalID == nil {
		p.ID, err = c.b.Producers.NewProducerID()
	} else {
		p, err = c.initTxn(req)
	}
	resp.ErrorCode = txnDialect{fenced: req.Version >= 4}.code(err)
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	if err == nil {
		resp.ProducerID, resp.ProducerEpoch = p.ID, p.Epoch
	}
}

func (c *conn) initTxn(req *kmsg.InitProducerIDRequest) (p txn.Producer, err error) {
	r := txn.InitRequest{ID: *req.TransactionalID, Timeout: time.Duration(req.TransactionTimeoutMillis) * time.Millisecond}
	switch {
	case r.ID == "" || !storable(r.ID) || (req.ProducerID == -1) != (req.ProducerEpoch == -1):
		return p, kerr.InvalidRequest
	case r.Timeout <= 0:
		return p, kafka.ErrTxnTimeout
	case req.ProducerID != -1:
		r.Own = &txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}
	}
	if p, err = c.b.Transactions.InitTxn(c.ctx, r); errors.Is(err, kafka.ErrFenced) {
		err = kafka.ErrFenced // also for another producer id
	}
	return p, err
}

// addPartitionsToTxn adds all partitions or none. If some cannot be added, the others get OPERATION_NOT_ATTEMPTED.
func (c *conn) addPartitionsToTxn(req *kmsg.AddPartitionsToTxnRequest, resp *kmsg.AddPartitionsToTxnResponse) {
	dialect := txnDialect{fenced: req.Version >= 2}
	var ps []*broker.Partition
	var rest error
	for _, t := range req.Topics {
		out := make([]kmsg.AddPartitionsToTxnResponseTopicPartition, len(t.Partitions))
		for i, n := range t.Partitions {
			p, err := c.partitionNamed(t.Topic, n)
			if err == nil {
				ps = append(ps, p)
				_, err = p.Log()
			}
			out[i].Partition, out[i].ErrorCode = n, dialect.code(err)
			if err != nil {
				rest = kerr.OperationNotAttempted
			}
		}
		resp.Topics = append(resp.Topics, kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic, Partitions: out})
	}
	if rest == nil {
		producer := txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}
		rest = c.addToTxn(req.TransactionalID, producer, !c.o.AckBeforeSync, distinct(ps)...)
	}
	code := dialect.code(rest)
	for _, t := range resp.Topics {
		for i, p := range t.Partitions {
			t.Partitions[i].ErrorCode = cmp.Or(p.ErrorCode, code)
		}
	}
}

// addToTxn adds partitions to a transaction. synced says that their batches will be acknowledged only once they are
// durable. If that holds for all batches, the transaction can commit after a crash.
func (c *conn) addToTxn(id string, producer txn.Producer, synced bool, ps ...*broker.Partition) error {
	if synced {
		return c.b.Transactions.AddSyncedToTxn(c.ctx, id, producer, ps...)
	}
	return c.b.Transactions.AddToTxn(c.ctx, id, producer, ps...)
}

// enterTxn makes sure that partition p is part of the producer's transaction, before Produce appends a transactional batch to p.
// From version 12 of Produce on, it adds p itself; older clients must have added p already. errorCode turns the error into a code
// that the request's version knows.
func (c *conn) enterTxn(call *produceCall, producer txn.Producer, p *broker.Partition) (err error) {
	id, synced := call.txnID, c.syncsFirst(call)
	added := p.InTxn(producer)
	switch {
	case id == "" || len(id) > maxName:
		return refusef(kerr.TransactionalIDAuthorizationFailed, "a transactional batch needs a valid transactional id")
	case added && (synced || !c.b.Transactions.TxnSynced(producer)):
		return nil
	case added || call.version >= 12:
		err = c.addToTxn(id, producer, synced, p)
	default:
		if err = c.b.Transactions.CheckTxnOpen(c.ctx, id, producer); err == nil || errors.Is(err, kafka.ErrNoTxn) {
			return notInTxn(call.version >= 11)
		}
	}
	if call.version >= 12 && errors.Is(err, txn.ErrRecordsLost) {
		return refusef(kerr.TransactionAbortable, "%v", err)
	}
	switch (txnDialect{}).code(err) {
	case kerr.InvalidProducerEpoch.Code, kerr.UnknownProducerID.Code: // Java's producer may retry the latter here
		return refusef(kerr.InvalidProducerEpoch, "%v", err)
	case kerr.ConcurrentTransactions.Code, kerr.CoordinatorNotAvailable.Code:
		return refusef(kerr.NotEnoughReplicas, "%v", err) // every producer retries this one
	}
	return err
}

// enterTxnAtOnce adds all new partitions of a request to its transaction with one sync. enterTxn would need one sync for each
// partition.
func (c *conn) enterTxnAtOnce(call *produceCall) {
	if call.txnID == "" || call.version < 12 || len(call.batches) < 2 {
		return
	}
	var producer txn.Producer
	var ps []*broker.Partition
	for i := range call.batches {
		b := &call.batches[i]
		bt := batch.Batch(b.records)
		p, err := c.partitionOf(call, b)
		if err != nil || len(bt) < batch.HeaderSize || !bt.Transactional() {
			continue
		}
		if from := (txn.Producer{ID: bt.ProducerID(), Epoch: bt.ProducerEpoch()}); (ps == nil || from == producer) &&
			!p.InTxn(from) {
			producer, ps = from, append(ps, p)
		}
	}
	if len(ps) > 1 {
		_ = c.addToTxn(call.txnID, producer, c.syncsFirst(call), distinct(ps)...) // enterTxn finds the error of each partition
	}
}

// notInTxn is the error for a write that the client has not announced. knowsAbortable is true of newer versions.
func notInTxn(knowsAbortable bool) error {
	code := kerr.InvalidTxnState
	if knowsAbortable {
		code = kerr.TransactionAbortable
	}
	return refusef(code, "the partition was not added to the transaction")
}

// addOffsetsToTxn only opens the transaction: offsets are stored with its decision, and have no partition.
func (c *conn) addOffsetsToTxn(req *kmsg.AddOffsetsToTxnRequest, resp *kmsg.AddOffsetsToTxnResponse) {
	err := c.addToTxn(req.TransactionalID, txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}, true)
	resp.ErrorCode = txnDialect{fenced: req.Version >= 2}.code(err)
}

func (c *conn) txnOffsetCommit(req *kmsg.TxnOffsetCommitRequest, resp *kmsg.TxnOffsetCommitResponse) {
	var set commitSet
	for _, t := range req.Topics {
		out := make([]kmsg.TxnOffsetCommitResponseTopicPartition, len(t.Partitions))
		for i, o := range t.Partitions {
			out[i].Partition = o.Partition
			p, err := c.partitionNamed(t.Topic, o.Partition)
			set.add(broker.Commit{Partition: p, Offset: o.Offset, LeaderEpoch: o.LeaderEpoch, Metadata: orEmpty(o.Metadata)},
				err, &out[i].ErrorCode)
		}
		resp.Topics = append(resp.Topics, kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, Partitions: out})
	}
	c.commit(req.Group, &set, func(cs []broker.Commit) int16 {
		dialect, producer := txnDialect{v2: req.Version >= 5}, txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}
		// In the older protocol the epoch stays the same across transactions. So a late request would open a transaction that the
		// producer does not know of.
		if !dialect.v2 && errors.Is(c.b.Transactions.CheckTxnOpen(c.ctx, req.TransactionalID, producer), kafka.ErrNoTxn) {
			return errorCode(notInTxn(req.Version >= 4))
		}
		member := memberOf(req.Group, req.MemberID, req.InstanceID, req.Generation)
		return dialect.code(c.b.Transactions.CommitOffsetsInTxn(c.ctx, req.TransactionalID, producer, member, cs))
	})
}

func (c *conn) endTxn(req *kmsg.EndTxnRequest, resp *kmsg.EndTxnResponse) {
	dialect := txnDialect{fenced: req.Version >= 2, v2: req.Version >= 5}
	r := txn.EndRequest{
		ID: req.TransactionalID, Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}, Commit: req.Commit,
		KeepEpoch: !dialect.v2,
	}
	next, err := c.b.Transactions.EndTxn(c.ctx, r)
	if !dialect.v2 && errors.Is(err, kafka.ErrTxnAborted) && c.b.Transactions.CheckTxnOpen(c.ctx, r.ID, r.Producer) == nil {
		err = txn.ErrRecordsLost // it is still open, and a partition has failed
	}
	resp.ErrorCode = dialect.code(err)
	if err == nil {
		resp.ProducerID, resp.ProducerEpoch = next.ID, next.Epoch
		c.keepPaceAfterTxn(r.ID, r.Commit)
	}
}
