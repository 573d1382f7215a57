package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// The operations on transactions.
var (
	ListTxns = define("txns.list", ReadAll, listTxns)
	AbortTxn = define("txns.abort", Write, abortTxn)
)

// TxnRequest selects a transactional id. ListTxns lists all if it is empty.
type TxnRequest struct {
	ID Text `json:"transactional_id,omitzero"`
}

// Txn describes a transactional id; see stream.TxnInfo.
type Txn struct {
	ID            Text     `json:"transactional_id"`
	State         string   `json:"state"`
	ProducerID    int64    `json:"producer_id"`
	ProducerEpoch int16    `json:"producer_epoch"`
	TimeoutMillis int64    `json:"timeout_ms"`
	OpenMillis    *int64   `json:"open_ms"`    // age of the open transaction; nil: there is none
	Partitions    []string `json:"partitions"` // "topic-partition"
}

func (req TxnRequest) find(txns *broker.Transactions) ([]txn.Description, error) {
	if req.ID == "" {
		return txns.Txns()
	}
	d, err := txns.Txn(string(req.ID))
	if errors.Is(err, kafka.ErrUnknownTxnID) {
		err = fmt.Errorf("%w: %s", kafka.ErrUnknownTxnID, kafka.Printable(string(req.ID)))
	}
	if err != nil {
		return nil, err
	}
	return []txn.Description{d}, nil
}

// partitionsOfTxn returns the partitions of a transaction that still exist, in order.
func partitionsOfTxn(catalog *broker.Catalog, d txn.Description) (tps []stream.TopicPartition) {
	for _, id := range d.Partitions {
		if tp, ok := catalog.PartitionName(id); ok {
			tps = append(tps, tp)
		}
	}
	slices.SortFunc(tps, stream.TopicPartition.Compare)
	return tps
}

func listTxns(_ context.Context, e *stream.Engine, req TxnRequest, out Out[Txn]) error {
	b := internals.Broker(e)
	found, err := req.find(b.Transactions)
	for _, d := range found {
		t := Txn{Text(d.ID), string(d.State), d.Producer.ID, d.Producer.Epoch, d.Timeout.Milliseconds(), nil, []string{}}
		if d.Started > 0 {
			t.OpenMillis = new(max(0, b.NowMillis()-d.Started))
		}
		for _, tp := range partitionsOfTxn(b.Catalog, d) {
			t.Partitions = append(t.Partitions, tp.String())
		}
		if err := out.Send(t); err != nil {
			return err
		}
	}
	return err
}

// TxnChanged is the result of AbortTxn.
type TxnChanged struct {
	ID     Text   `json:"transactional_id"`
	Action string `json:"action"` // aborted, or "not open": opening a directory aborts what a kill left open
}

func abortTxn(ctx context.Context, e *stream.Engine, req TxnRequest, out Out[TxnChanged]) error {
	if req.ID == "" {
		return kafka.ErrUnknownTxnID
	}
	found, err := req.find(internals.Broker(e).Transactions)
	if err != nil {
		return err
	}
	t := found[0]
	if t.State == "Empty" || t.State == "PrepareAbort" || t.State == "CompleteAbort" {
		return out.Send(TxnChanged{req.ID, "not open"})
	}
	err = fmt.Errorf("%w in any partition: the state of %s is %s",
		stream.ErrNoTxn, kafka.Printable(t.ID), t.State)
	partitions := partitionsOfTxn(internals.Broker(e).Catalog, t)
	records, complete := openRecords(e, partitions, t.Producer.ID)
	for _, tp := range partitions { // one may be offline, or have no record yet
		if err = e.Admin().AbortTransaction(ctx, tp, t.Producer.ID); err == nil {
			atLeast := ""
			if !complete {
				atLeast = "at least "
			}
			out.Notef("aborting discards %s%s for all readers of committed records", atLeast, count(records, "record"))
			return out.Send(TxnChanged{req.ID, "aborted"})
		}
	}
	return err
}

// openRecords counts the records of an open transaction, and reports whether all its partitions could be read.
func openRecords(e *stream.Engine, partitions []stream.TopicPartition, producerID int64) (records int64, complete bool) {
	complete = true
	for _, tp := range partitions {
		n, err := openRecordsIn(e, tp, producerID)
		records += n
		complete = complete && err == nil
	}
	return records, complete
}

func openRecordsIn(e *stream.Engine, tp stream.TopicPartition, producerID int64) (int64, error) {
	p, err := internals.Broker(e).Catalog.Partition(tp)
	if err != nil {
		return 0, err
	}
	handle, err := p.Log()
	if err != nil {
		return 0, err
	}
	return handle.OpenRecords(producerID)
}
