package wire

import (
	"cmp"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// transactions describes all ids, in order. A decided transaction is shown as complete: readers see it, and the
// coordinator only waits for its markers to be synced.
func (c *conn) transactions() ([]txn.Description, error) {
	ds, err := c.b.Transactions.Txns()
	for i := range ds {
		switch d := &ds[i]; d.State {
		case txn.PrepareCommit:
			d.State = txn.CompleteCommit
			d.Started = 0
			d.Partitions = nil
		case txn.PrepareAbort:
			d.State = txn.CompleteAbort
			d.Started = 0
			d.Partitions = nil
		}
	}
	return ds, err
}

func (c *conn) describeTransactions(req *kmsg.DescribeTransactionsRequest, resp *kmsg.DescribeTransactionsResponse) {
	ds, err := c.transactions()
	for _, id := range distinct(req.TransactionalIDs) {
		out := kmsg.DescribeTransactionsResponseTransactionState{
			TransactionalID: id, ErrorCode: cmp.Or(coordinatorCode(err), kerr.TransactionalIDNotFound.Code),
		}
		i, ok := slices.BinarySearchFunc(ds, id, func(d txn.Description, id string) int { return strings.Compare(d.ID, id) })
		if ok && err == nil {
			out = c.describedTxn(ds[i])
		}
		resp.TransactionStates = append(resp.TransactionStates, out)
	}
}

func (c *conn) describedTxn(d txn.Description) kmsg.DescribeTransactionsResponseTransactionState {
	out := kmsg.DescribeTransactionsResponseTransactionState{
		TransactionalID: d.ID, State: string(d.State), TimeoutMillis: int32(d.Timeout.Milliseconds()),
		StartTimestamp: cmp.Or(d.Started, -1), ProducerID: d.Producer.ID, ProducerEpoch: d.Producer.Epoch,
	}
	byTopic := map[string][]int32{}
	for _, id := range d.Partitions {
		if tp, ok := c.b.Catalog.PartitionName(id); ok {
			byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
		}
	}
	for _, t := range slices.Sorted(maps.Keys(byTopic)) {
		out.Topics = append(out.Topics, kmsg.DescribeTransactionsResponseTransactionStateTopic{
			Topic: t, Partitions: byTopic[t],
		})
	}
	return out
}

// kafkaTxnStates are the states that a filter may name.
var kafkaTxnStates = []txn.State{
	txn.Empty, txn.Ongoing, txn.PrepareCommit, txn.PrepareAbort, txn.CompleteCommit, txn.CompleteAbort,
	"PrepareEpochFence", "Dead",
}

// maxPattern limits a regular expression, in bytes. Its compiled form can be a thousand times longer.
const maxPattern = 256

func (c *conn) listTransactions(req *kmsg.ListTransactionsRequest, resp *kmsg.ListTransactionsResponse) {
	var pattern *regexp.Regexp
	if p := cmp.Or(orEmpty(req.TransactionalIDPattern), "(?s).*"); len(p) <= maxPattern {
		pattern, _ = regexp.Compile("^(?:" + p + ")$")
	}
	if pattern == nil {
		resp.ErrorCode = kerr.InvalidRegularExpression.Code
		return
	}
	for _, s := range req.StateFilters {
		if !slices.Contains(kafkaTxnStates, txn.State(s)) {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, s)
		}
	}
	hasState, hasProducer := filterOf(req.StateFilters), filterOf(req.ProducerIDFilters)
	ds, err := c.transactions()
	resp.ErrorCode = coordinatorCode(err)
	for _, d := range ds {
		old := req.DurationFilterMillis < 0 || (d.Started != 0 && c.b.NowMillis()-d.Started > req.DurationFilterMillis)
		if old && hasState(string(d.State)) && hasProducer(d.Producer.ID) && storable(d.ID) && pattern.MatchString(d.ID) {
			resp.TransactionStates = append(resp.TransactionStates, kmsg.ListTransactionsResponseTransactionState{
				TransactionalID: d.ID, ProducerID: d.Producer.ID, TransactionState: string(d.State),
			})
		}
	}
}

func (c *conn) describeProducers(req *kmsg.DescribeProducersRequest, resp *kmsg.DescribeProducersResponse) {
	seen := seenSet[*broker.Partition]{}
	for _, t := range req.Topics {
		topic := kmsg.DescribeProducersResponseTopic{Topic: t.Topic}
		for _, n := range t.Partitions {
			var states []log.ProducerState
			p, err := c.partitionNamed(t.Topic, n)
			if err == nil {
				if !seen.first(p) {
					continue
				}
				states, err = p.Producers()
			}
			out := kmsg.DescribeProducersResponseTopicPartition{Partition: n, ErrorCode: errorCode(err)}
			for _, s := range states {
				out.ActiveProducers = append(out.ActiveProducers, kmsg.DescribeProducersResponseTopicPartitionActiveProducer{
					ProducerID: s.ProducerID, ProducerEpoch: int32(s.Epoch), LastSequence: s.LastSequence,
					LastTimestamp: s.LastTimestamp, CoordinatorEpoch: s.CoordinatorEpoch, CurrentTxnStartOffset: s.TxnStart,
				})
			}
			topic.Partitions = append(topic.Partitions, out)
		}
		resp.Topics = append(resp.Topics, topic)
	}
}

// writeTxnMarkers serves "kafka-transactions.sh abort". It aborts the whole transaction, in all of its partitions.
func (c *conn) writeTxnMarkers(req *kmsg.WriteTxnMarkersRequest, resp *kmsg.WriteTxnMarkersResponse) {
	for _, m := range req.Markers {
		marker := kmsg.WriteTxnMarkersResponseMarker{ProducerID: m.ProducerID}
		for _, t := range m.Topics {
			out := make([]kmsg.WriteTxnMarkersResponseMarkerTopicPartition, len(t.Partitions))
			for i, n := range t.Partitions {
				out[i].Partition, out[i].ErrorCode = n, errorCode(c.abortIn(t.Topic, n, &m))
			}
			marker.Topics = append(marker.Topics, kmsg.WriteTxnMarkersResponseMarkerTopic{Topic: t.Topic, Partitions: out})
		}
		resp.Markers = append(resp.Markers, marker)
	}
}

func (c *conn) abortIn(topic string, n int32, m *kmsg.WriteTxnMarkersRequestMarker) error {
	if m.Committed {
		return kerr.ClusterAuthorizationFailed // only the coordinator commits
	}
	p, err := c.partitionNamed(topic, n)
	if err := cmp.Or(err, c.ctx.Err()); err != nil {
		return err
	}
	states, err := p.Producers()
	i := slices.IndexFunc(states, func(s log.ProducerState) bool { return s.ProducerID == m.ProducerID && s.TxnStart >= 0 })
	if i < 0 {
		return err
	}
	if states[i].Epoch != m.ProducerEpoch {
		return kerr.InvalidProducerEpoch
	}
	if err := c.b.Transactions.AbortTxn(c.ctx, p, m.ProducerID); !errors.Is(err, kafka.ErrNoTxn) {
		return err
	}
	return nil
}
