package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

func (a admin) Transactions(ctx context.Context) ([]stream.TxnInfo, error) {
	ctx = usercode.OrBackground(ctx)
	return a.transactions(ctx)
}

// transactions describes the ids that are in one of the states; without states, all.
func (a admin) transactions(ctx context.Context, states ...string) ([]stream.TxnInfo, error) {
	list := kmsg.NewPtrListTransactionsRequest()
	list.StateFilters = states
	return a.listTransactions(ctx, list)
}

// listTransactions describes the ids that a request lists.
func (a admin) listTransactions(ctx context.Context, list *kmsg.ListTransactionsRequest) (out []stream.TxnInfo, err error) {
	var ids []string
	err = query(ctx, a.conn, list, func(resp *kmsg.ListTransactionsResponse) error {
		for _, t := range resp.TransactionStates {
			ids = append(ids, t.TransactionalID)
		}
		return codeError(resp.ErrorCode, "transactions", nil)
	})
	if err != nil || len(ids) == 0 {
		return nil, err
	}

	slices.Sort(ids)
	req := &kmsg.DescribeTransactionsRequest{TransactionalIDs: slices.Compact(ids)}
	err = query(ctx, a.conn, req, func(resp *kmsg.DescribeTransactionsResponse) error {
		out = nil
		for _, t := range resp.TransactionStates {
			if t.ErrorCode == 0 {
				out = append(out, toTxnInfo(t))
			} else if t.ErrorCode != kerr.TransactionalIDNotFound.Code {
				return codeError(t.ErrorCode, t.TransactionalID, nil)
			}
		}
		return nil
	})
	slices.SortFunc(out, func(x, y stream.TxnInfo) int { return cmp.Compare(x.TransactionalID, y.TransactionalID) })
	return out, err
}

// toTxnInfo converts a coordinator's description. It hides the partitions of __consumer_offsets, which the engine does
// not have.
func toTxnInfo(t kmsg.DescribeTransactionsResponseTransactionState) stream.TxnInfo {
	info := stream.TxnInfo{
		TransactionalID: t.TransactionalID, State: t.State, ProducerID: t.ProducerID, ProducerEpoch: t.ProducerEpoch,
		Timeout: time.Duration(t.TimeoutMillis) * time.Millisecond,
	}
	if t.State != "Ongoing" && !strings.HasPrefix(t.State, "Prepare") {
		return info // Kafka still shows the start of the last transaction
	}

	info.Started = time.UnixMilli(t.StartTimestamp)
	for _, topic := range t.Topics {
		for _, n := range topic.Partitions {
			if topic.Topic != "__consumer_offsets" {
				info.Partitions = append(info.Partitions, partition(topic.Topic, n))
			}
		}
	}
	slices.SortFunc(info.Partitions, stream.TopicPartition.Compare)
	return info
}

// Producers describes the producers that the partitions know. Without tps it covers all partitions that have a leader.
func (a admin) Producers(ctx context.Context, tps ...stream.TopicPartition) (out []stream.ProducerInfo, err error) {
	ctx = usercode.OrBackground(ctx)
	all := len(tps) == 0
	tps, m, err := a.resolve(ctx, tps)
	if all {
		tps = slices.DeleteFunc(tps, m.lacksLeader)
	}
	if err != nil || len(tps) == 0 {
		return nil, err
	}

	req := kmsg.NewPtrDescribeProducersRequest()
	for topic, ps := range byTopic(tps) {
		req.Topics = append(req.Topics, kmsg.DescribeProducersRequestTopic{Topic: topic, Partitions: ps})
	}
	err = query(ctx, a.conn, req, func(resp *kmsg.DescribeProducersResponse) (err error) {
		out = nil
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				tp := partition(t.Topic, p.Partition)
				err = cmp.Or(err, codeError(p.ErrorCode, tp, p.ErrorMessage))
				for _, active := range p.ActiveProducers {
					out = append(out, toProducerInfo(tp, active))
				}
			}
		}
		return err
	})

	slices.SortFunc(out, func(x, y stream.ProducerInfo) int {
		return cmp.Or(x.Compare(y.TopicPartition), cmp.Compare(x.ProducerID, y.ProducerID))
	})
	return out, err
}

func toProducerInfo(
	tp stream.TopicPartition, p kmsg.DescribeProducersResponseTopicPartitionActiveProducer,
) stream.ProducerInfo {
	info := stream.ProducerInfo{
		TopicPartition: tp, ProducerID: p.ProducerID, Epoch: int16(p.ProducerEpoch), LastSequence: p.LastSequence,
		CoordinatorEpoch: p.CoordinatorEpoch, TxnStart: p.CurrentTxnStartOffset,
	}

	if p.LastTimestamp >= 0 {
		info.LastTimestamp = time.UnixMilli(p.LastTimestamp)
	}
	return info
}

// AbortTransaction aborts a producer's open transaction, by asking the coordinator for a new epoch on the producer's behalf. It
// writes an abort marker itself only if no coordinator can have the transaction. Otherwise the producer's commit could succeed
// without the aborted records.
func (a admin) AbortTransaction(ctx context.Context, tp stream.TopicPartition, id int64) error {
	ctx = usercode.OrBackground(ctx)
	open, err := a.openTxns(ctx, tp)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(open, func(p stream.ProducerInfo) bool { return p.ProducerID == id })
	if i < 0 {
		return fmt.Errorf("%w: producer %d in %s", kafka.ErrNoTxn, id, tp)
	}

	known, err := a.listTransactions(ctx, &kmsg.ListTransactionsRequest{ProducerIDFilters: []int64{id}, DurationFilterMillis: -1})
	if err != nil {
		return err
	}
	t, isKnown := txnOf(known, id)
	if !isKnown {
		if err := a.checkSeesAllTxns(ctx); err != nil {
			return fmt.Errorf("%w: no coordinator lists producer %d, but its transaction may not hang: %w", kafka.ErrUnsupported, id, err)
		}
	}
	switch {
	case !isUnderWay(t, tp):
		return a.abortHanging(ctx, open[i], t)
	case t.State != "Ongoing":
		return fmt.Errorf("%w: the outcome of %s is decided; its state is %s",
			kafka.ErrInvalidTxnState, kafka.Printable(t.TransactionalID), t.State)
	}
	_, err = a.conn.initProducerID(ctx, t.TransactionalID, t.Timeout, producerID{id, t.ProducerEpoch})
	if err != nil && !isStaleProducer(err) { // the abort itself outdates the epoch
		return err
	}
	return a.conn.awaitMarkers(ctx, t.TransactionalID)
}
