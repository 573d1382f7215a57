package ops

import (
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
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

func (req TxnRequest) find(ctx context.Context, e *stream.Engine) ([]stream.TxnInfo, error) {
	infos, err := e.Admin().Transactions(ctx)
	if err != nil || req.ID == "" {
		return infos, err
	}
	i := slices.IndexFunc(infos, func(t stream.TxnInfo) bool { return t.TransactionalID == string(req.ID) })
	if i < 0 {
		return nil, fmt.Errorf("%w: %s", kafka.ErrUnknownTxnID, kafka.Printable(string(req.ID)))
	}
	return infos[i : i+1], nil
}

func listTxns(ctx context.Context, e *stream.Engine, req TxnRequest, out Out[Txn]) error {
	infos, err := req.find(ctx, e)
	for _, i := range infos {
		t := Txn{Text(i.TransactionalID), i.State, i.ProducerID, i.ProducerEpoch, i.Timeout.Milliseconds(), nil, []string{}}
		if !i.Started.IsZero() {
			t.OpenMillis = new(max(0, e.Broker().NowMillis()-i.Started.UnixMilli()))
		}
		for _, tp := range slices.SortedFunc(slices.Values(i.Partitions), stream.TopicPartition.Compare) {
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
	infos, err := req.find(ctx, e)
	if err != nil {
		return err
	}
	t := infos[0]
	if t.State == "Empty" || t.State == "PrepareAbort" || t.State == "CompleteAbort" {
		return out.Send(TxnChanged{req.ID, "not open"})
	}
	err = fmt.Errorf("%w in any partition: the state of %s is %s",
		stream.ErrNoTxn, kafka.Printable(t.TransactionalID), t.State)
	for _, tp := range t.Partitions { // one may be offline, or have no record yet
		if err = e.Admin().AbortTransaction(ctx, tp, t.ProducerID); err == nil {
			return out.Send(TxnChanged{req.ID, "aborted"})
		}
	}
	return err
}
