package stream

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// explainFull extends the explanations of a queue that is full, and those of a group's partitions that are.
func (a admin) explainFull(ctx context.Context, name string, out []Explanation) {
	if q := a.e.b.Queues().Queue(name); q != nil {
		reading, err := q.Gate().Read(ctx)
		for i := 0; i < len(out) && err == nil && reading.Room <= 0; i++ {
			out[i].Text += "; " + reading.Full.Error()
		}
		return
	}
	for i := 0; i < len(out) && ctx.Err() == nil; i++ {
		if p, err := a.e.b.Catalog.Partition(out[i].TopicPartition); err == nil {
			out[i].Text += a.fullClause(p)
		}
	}
}

// fullClause names the group that keeps a partition full, or returns "". Where the backlog cannot be measured, the explanation has
// the cause already.
func (a admin) fullClause(p *broker.Partition) string {
	limit := p.Topic().Settings().MaxBacklogBytes
	if limit <= 0 {
		return ""
	}
	backlog, err := p.Backlog()
	if err != nil || backlog.Bytes < limit {
		return ""
	}
	text := fmt.Sprintf("; the partition is full, with a backlog of %d bytes and a MaxBacklogBytes of %d, ", backlog.Bytes, limit)
	if backlog.Group == "" {
		return text + "because no group reads it"
	}
	remedy := "; if that group is no longer used, delete it"
	if d, err := a.e.b.Groups().Describe(backlog.Group); err != nil || len(d.Members) > 0 {
		remedy = "; room comes back with its commits, so with manual commits or a Kafka client the bound should exceed the traffic of " +
			"one commit interval"
	}
	if !backlog.IsCommitted {
		return text + fmt.Sprintf("because group %s has committed nothing in it", kafka.Printable(backlog.Group)) + remedy
	}
	return text + fmt.Sprintf("because group %s has committed only offset %d", kafka.Printable(backlog.Group), backlog.Offset) + remedy
}
