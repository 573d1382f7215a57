package torture

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// status is what the engine of a run holds at one moment.
type status struct {
	output     multiset
	difference difference                      // from the output of the baseline, if there is one
	committed  map[stream.TopicPartition]int64 // by the group, in the input
	// hasCommitted says that the group has committed all input, or as much of it as in the clean runs.
	hasCommitted bool
	hasOpenTxn   bool
}

// readStatus reads the offsets before the output. So the output of a correct service is complete if hasCommitted is set and no transaction
// is open.
func (r *run) readStatus() (s status, err error) {
	if s.committed, err = r.readCommitted(); err != nil {
		return s, fmt.Errorf("read the committed offsets: %w", err)
	}
	goal := r.inputEnds
	if r.baseline != nil && sum(r.baseline.committed) > 0 {
		goal = r.baseline.committed
	}
	s.hasCommitted = shortfall(s.committed, goal) == 0

	txns, err := r.broker.Transactions.Txns()
	if err != nil {
		return s, fmt.Errorf("read the transactions: %w", err)
	}
	s.hasOpenTxn = slices.ContainsFunc(txns, func(d txn.Description) bool { return d.State == txn.Ongoing })

	records, err := r.readOutput()
	if err != nil {
		return s, fmt.Errorf("read the output: %w", err)
	}
	s.output = newMultiset(records, r.config.Ignore)
	if r.baseline != nil {
		s.difference = s.output.differenceFrom(r.baseline.output)
	}
	return s, nil
}

func sum(offsets map[stream.TopicPartition]int64) int64 { return shortfall(nil, offsets) }

// shortfall returns by how many records the offsets are behind a goal.
func shortfall(offsets, goal map[stream.TopicPartition]int64) (records int64) {
	for tp, end := range goal {
		records += max(end-offsets[tp], 0)
	}
	return records
}

// readCommitted returns the offsets of the group in the input, or none while the group is not known.
func (r *run) readCommitted() (map[stream.TopicPartition]int64, error) {
	r.mu.Lock()
	group := r.group
	r.mu.Unlock()
	committed := map[stream.TopicPartition]int64{}
	if group == "" {
		return committed, nil
	}
	for tp := range r.inputEnds {
		p, err := r.broker.Catalog.Partition(tp)
		if err != nil {
			return nil, err
		}
		o, ok, err := r.broker.Offsets.CommittedOffset(group, p)
		if err != nil {
			return nil, err
		}
		if ok {
			committed[tp] = o.Offset
		}
	}
	return committed, nil
}

// readOutput returns the committed records of the output topics, by topic, partition and offset.
func (r *run) readOutput() (records []stream.Record, err error) {
	if len(r.config.Outputs) == 0 {
		return nil, nil
	}
	// The offsets of a transaction show before its records do.
	if err := r.broker.Injection.AwaitCommits(r.ctx); err != nil {
		return nil, err
	}
	topics, err := r.eng.Admin().Topics(r.ctx, r.config.Outputs...)
	if err != nil {
		return nil, err
	}
	reader, err := r.eng.NewConsumer(r.ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: -1})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, reader.Close(context.WithoutCancel(r.ctx))) }()

	for _, topic := range topics {
		for partition := range int32(topic.Partitions) {
			tp := stream.TopicPartition{Topic: topic.Name, Partition: partition}
			if err := reader.Assign(tp); err != nil {
				return nil, err
			}
			lags, err := reader.Lag(r.ctx)
			for left := lags[tp].Records; left > 0 && err == nil; {
				var polled []stream.Record
				polled, err = reader.Poll(r.ctx, int(left))
				records, left = append(records, polled...), left-int64(len(polled))
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return records, nil
}
