package stream

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
)

// explainFull extends the explanations of a queue that is full, and those of a group's partitions that are.
func (a admin) explainFull(ctx context.Context, name string, out []Explanation) {
	if q := a.e.b.Queues().Queue(name); q != nil {
		reading, err := q.Gate().Read(ctx)
		for i := 0; i < len(out) && err == nil && reading.Room <= 0; i++ {
			out[i].Text += "; " + reading.Full.Error()
		}
		a.explainKeys(ctx, q, out)
		return
	}
	for i := 0; i < len(out) && ctx.Err() == nil; i++ {
		if p, err := a.e.b.Catalog.Partition(out[i].TopicPartition); err == nil {
			out[i].Text += a.fullClause(p)
		}
	}
}

// explainKeys names a queue's keys with the most open jobs, each in a partition that has some of them. Where the jobs cannot be read,
// the explanations have the cause already.
func (a admin) explainKeys(ctx context.Context, q *queue.Queue, out []Explanation) {
	busiest, _, _ := q.Reader.BusiestKeys(ctx, busiestKeys)
	settings, _ := q.Use()
	named := map[TopicPartition][]string{}
	for _, key := range busiest {
		count := fmt.Sprint(key.Jobs)
		if key.IsAtLeast {
			count = "at least " + count
		}
		if limit := settings.MaxOpenJobsPerKey; limit > 0 && key.Jobs >= limit {
			count += ", full under " + kafka.MaxOpenJobsPerKey
		}
		tp := key.Record.TopicPartition
		named[tp] = append(named[tp], fmt.Sprintf("%s (%s)", kafka.QuoteKey(string(key.Record.Key)), count))
	}
	for i := range out {
		if keys := named[out[i].TopicPartition]; len(keys) > 0 {
			out[i].Text += "; keys with the most open jobs: " + strings.Join(keys, ", ")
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
