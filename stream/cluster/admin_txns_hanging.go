package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// A transaction hangs if a partition has it open and its coordinator does not (KIP-664). No timeout ends it.

// hangingTxns returns the hanging transactions in the partitions. It leaves out the producers whose coordinators this client may
// not ask.
func (a admin) hangingTxns(ctx context.Context, tps ...stream.TopicPartition) (hanging []elected.HangingTxn, _ error) {
	open, err := a.openTxns(ctx, tps...)
	if err != nil || len(open) == 0 {
		return nil, err
	}
	list := kmsg.NewPtrListTransactionsRequest()
	for _, p := range open {
		list.ProducerIDFilters = append(list.ProducerIDFilters, p.ProducerID)
	}
	known, err := a.listTransactions(ctx, list)
	if err != nil {
		return nil, err
	}
	for _, p := range open {
		t, isKnown := txnOf(known, p.ProducerID)
		if (isKnown && !isUnderWay(t, p.TopicPartition)) || (!isKnown && a.checkSeesAllTxns(ctx) == nil) {
			hanging = append(hanging, elected.HangingTxn{ProducerInfo: p, TransactionalID: t.TransactionalID})
		}
	}
	if len(hanging) == 0 {
		return nil, nil
	}

	// A transaction may have ended normally while the coordinators were asked. It hangs only if it is still open now.
	open, err = a.openTxns(ctx, tps...)
	return slices.DeleteFunc(hanging, func(h elected.HangingTxn) bool { return !hasTxn(open, h.ProducerInfo) }), err
}

// openTxns returns the producers that have an open transaction, according to the partitions.
func (a admin) openTxns(ctx context.Context, tps ...stream.TopicPartition) ([]stream.ProducerInfo, error) {
	producers, err := a.Producers(ctx, tps...)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(producers, func(p stream.ProducerInfo) bool { return p.TxnStart < 0 }), nil
}

func hasTxn(open []stream.ProducerInfo, txn stream.ProducerInfo) bool {
	return slices.ContainsFunc(open, func(p stream.ProducerInfo) bool {
		return p.TopicPartition == txn.TopicPartition && p.ProducerID == txn.ProducerID && p.TxnStart == txn.TxnStart
	})
}

func txnOf(txns []stream.TxnInfo, producerID int64) (_ stream.TxnInfo, ok bool) {
	i := slices.IndexFunc(txns, func(t stream.TxnInfo) bool { return t.ProducerID == producerID })
	if i < 0 {
		return stream.TxnInfo{}, false
	}
	return txns[i], true
}

// isUnderWay reports whether the coordinator may still write a marker to a partition.
func isUnderWay(t stream.TxnInfo, tp stream.TopicPartition) bool {
	return strings.HasPrefix(t.State, "Prepare") || (t.State == "Ongoing" && slices.Contains(t.Partitions, tp))
}

// checkSeesAllTxns returns an error if a list of transactions may be incomplete. Kafka silently leaves out the transactions that
// the client may not describe, and those whose coordinator is down.
func (a admin) checkSeesAllTxns(ctx context.Context) error {
	err := a.conn.retry(ctx, func(ctx context.Context) error {
		_, err := a.conn.readTxnState(ctx, rand.Text())
		return err
	})
	if err != nil {
		return fmt.Errorf("checking that requires Describe on all transactional ids: %w", err)
	}
	const coordinatorsTopic = "__transaction_state"
	m, _ := readMetadata(ctx, a.conn, []string{coordinatorsTopic}) // few clients may see it
	if t, isShown := m[coordinatorsTopic]; isShown && slices.Contains(t.leaders, -1) {
		return fmt.Errorf("%w: a coordinator is away", kafka.ErrTimeout)
	}
	return nil
}

// abortHanging ends a transaction that its coordinator does not have. owner is zero if no coordinator knows the producer.
func (a admin) abortHanging(ctx context.Context, txn stream.ProducerInfo, owner stream.TxnInfo) error {
	isOpen := func() (bool, error) {
		open, err := a.openTxns(ctx, txn.TopicPartition)
		return hasTxn(open, txn), err
	}
	if stillOpen, err := isOpen(); !stillOpen {
		return cmp.Or(err, fmt.Errorf("%w: that of producer %d in %s has just ended", kafka.ErrNoTxn, txn.ProducerID, txn.TopicPartition))
	}
	if owner.TransactionalID != "" {
		if err := a.abortAsSuccessor(ctx, owner, txn.TopicPartition); err != nil {
			return err
		}
		if stillOpen, err := isOpen(); !stillOpen { // otherwise the id has got another producer id, or is behind the partition's epoch
			return err
		}
	}
	return a.writeAbortMarker(ctx, txn)
}

// abortAsSuccessor takes over a transactional id, and aborts an empty transaction in a partition. The abort marker also ends
// whatever the old producer has open there. This needs only the producer's own rights. The takeover fences the old producer, which
// therefore cannot commit without its records.
func (a admin) abortAsSuccessor(ctx context.Context, owner stream.TxnInfo, tp stream.TopicPartition) (err error) {
	p, err := a.client.NewProducer(ctx, stream.ProducerConfig{TransactionalID: owner.TransactionalID, TransactionTimeout: owner.Timeout})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.Close(client.WithoutGrace(ctx))) }()
	s := p.(*producer).session
	s.busy.Lock()
	defer s.busy.Unlock()
	return s.writeMarkers(ctx, []suspect{{tp: tp}}, false)
}

// writeAbortMarker writes an abort marker directly, as "kafka-transactions.sh abort" does. The caller must have made sure that no
// producer can commit the transaction.
func (a admin) writeAbortMarker(ctx context.Context, txn stream.ProducerInfo) error {
	req := &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: txn.ProducerID, ProducerEpoch: txn.Epoch, CoordinatorEpoch: max(txn.CoordinatorEpoch, 0),
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: txn.Topic, Partitions: []int32{txn.Partition}}},
	}}}
	err := update(ctx, a.conn, req, func(resp *kmsg.WriteTxnMarkersResponse) error {
		for _, marker := range resp.Markers {
			for _, t := range marker.Topics {
				for _, p := range t.Partitions {
					return codeError(p.ErrorCode, txn.TopicPartition, nil)
				}
			}
		}
		return errNoResponse
	})
	if errors.Is(err, ErrAccessDenied) {
		return fmt.Errorf("only a marker can end the transaction, which requires Alter or ClusterAction on the cluster: %w", err)
	}
	return err
}

// explainHanging returns a clause for each hanging transaction that holds up the partition.
func explainHanging(hanging []elected.HangingTxn, tp stream.TopicPartition) (text string) {
	for _, h := range hanging {
		if h.TopicPartition == tp {
			text += fmt.Sprintf("; queues and ReadCommitted consumers stop at offset %d, where a transaction of producer %d hangs "+
				"until Admin.AbortTransaction ends it", h.TxnStart, h.ProducerID)
		}
	}
	return text
}

// AbortAbandonedTxns implements backend.Cluster.
func (a admin) AbortAbandonedTxns(ctx context.Context, tp stream.TopicPartition) error {
	open, err := a.openTxns(ctx, tp)
	if err != nil {
		return err
	}
	for _, p := range open {
		known, err := a.listTransactions(ctx, &kmsg.ListTransactionsRequest{ProducerIDFilters: []int64{p.ProducerID}, DurationFilterMillis: -1})
		if _, isKnown := txnOf(known, p.ProducerID); isKnown {
			continue
		}
		if err == nil {
			err = a.AbortTransaction(ctx, tp, p.ProducerID)
		}
		if err != nil {
			return fmt.Errorf("%w; %s", err, hangingAdvice(tp))
		}
		a.client.options.Logger.Warn("a transaction whose id Kafka has forgotten is now aborted", "partition", tp, "offset", p.TxnStart)
	}
	return nil
}

// hangingAdvice says how to end a partition's hanging transactions with Kafka's own tool. By default, its search would leave out those
// of the last 15 minutes.
func hangingAdvice(tp stream.TopicPartition) string {
	const tool = "kafka-transactions.sh --bootstrap-server BROKER"
	where := fmt.Sprintf("--topic %s --partition %d", tp.Topic, tp.Partition)
	return fmt.Sprintf("run '%s find-hanging %s --max-transaction-timeout 0', and for each StartOffset that it lists, "+
		"'%s abort %s --start-offset OFFSET'", tool, where, tool, where)
}
