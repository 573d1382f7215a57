package plan

import (
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Counter gathers the Steps of a run.
type Counter struct {
	Steps
	highestOffsets map[offsetKey]int64
	sentInTxns     int64 // records and offsets
}

// offsetKey is a partition in a series of commits.
type offsetKey struct {
	Series
	kafka.TopicPartition
}

// NewCounter returns the counter of a run that has made no step.
func NewCounter() *Counter {
	return &Counter{Levels: map[Series]int64{}, Marks: map[Series][]int64{}, highestOffsets: map[offsetKey]int64{}}
}

// HasCommitted reports whether the service has sent an offset.
func (c *Counter) HasCommitted() bool { return len(c.highestOffsets) > 0 }

// Count counts a step in its series, and returns those whose level it has raised. request is zero for a step that is none.
func (c *Counter) Count(step Step, request intercept.Request) (raised []Series) {
	gains := map[Series]int64{}
	switch step {
	case Produce:
		for _, record := range request.Records {
			gains[Series{Produce, record.Topic}]++
		}
	case Commit, TxnCommit:
		for _, group := range request.Groups {
			for _, p := range request.Offsets {
				key := offsetKey{Series{step, group}, p.TopicPartition}
				gains[key.Series] += max(p.Offset-c.highestOffsets[key], 0)
				c.highestOffsets[key] = max(p.Offset, c.highestOffsets[key])
			}
		}
	case EndTxn:
		if request.IsCommit {
			series := Series{Step: EndTxn}
			gains[series] = c.sentInTxns - c.Levels[series]
		}
	case Do:
		gains[Series{Step: Do}] = 1
	}

	for series, gain := range gains {
		if gain == 0 {
			continue
		}
		c.Marks[series] = append(c.Marks[series], c.Levels[series]+1)
		c.Levels[series] += gain
		raised = append(raised, series)
		if step != EndTxn && request.TransactionalID != "" {
			c.sentInTxns += gain
		}
	}
	return raised
}
