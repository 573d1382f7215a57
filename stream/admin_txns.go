package stream

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
)

func (a admin) Transactions(ctx context.Context) ([]TxnInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ds, err := a.e.b.Transactions.Txns()
	if err != nil {
		return nil, err
	}
	out := make([]TxnInfo, 0, len(ds))
	for _, d := range ds {
		i := TxnInfo{
			TransactionalID: d.ID, State: string(d.State), ProducerID: d.Producer.ID, ProducerEpoch: d.Producer.Epoch,
			Timeout: d.Timeout,
		}
		if d.Started > 0 {
			i.Started = time.UnixMilli(d.Started)
		}
		for _, id := range d.Partitions {
			if tp, ok := a.e.b.Catalog.PartitionName(id); ok {
				i.Partitions = append(i.Partitions, tp)
			}
		}
		out = append(out, i)
	}
	return out, nil
}

func (a admin) Producers(ctx context.Context, tps ...TopicPartition) ([]ProducerInfo, error) {
	ctx = usercode.OrBackground(ctx)
	var out []ProducerInfo
	all := len(tps) == 0
	if all {
		topics, err := a.allTopics()
		if err != nil {
			return nil, err
		}
		for _, t := range topics {
			for _, p := range t.UsedPartitions() {
				tps = append(tps, p.TopicPartition())
			}
		}
	}
	for _, tp := range tps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		var known []log.ProducerState
		p, err := a.e.b.Catalog.Partition(tp)
		if err == nil {
			known, err = p.Producers()
		}
		if err != nil && !all { // a full listing skips deleted and failed partitions; Health reports the latter
			return nil, err
		}
		for _, s := range known {
			i := ProducerInfo{
				TopicPartition: tp, ProducerID: s.ProducerID, Epoch: s.Epoch, LastSequence: s.LastSequence,
				CoordinatorEpoch: s.CoordinatorEpoch, TxnStart: s.TxnStart,
			}
			if s.LastTimestamp != kafka.NoTimestamp {
				i.LastTimestamp = time.UnixMilli(s.LastTimestamp)
			}
			out = append(out, i)
		}
	}
	return out, nil
}

func (a admin) AbortTransaction(ctx context.Context, tp TopicPartition, producerID int64) error {
	ctx = usercode.OrBackground(ctx)
	p, err := a.e.b.Catalog.Partition(tp)
	if err != nil {
		return err
	}
	return a.change(ctx, func() error { return a.e.b.Transactions.AbortTxn(ctx, p, producerID) })
}
