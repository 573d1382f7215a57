package stream

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/broker"
)

// explainKept extends the explanations for topics with DeleteFinished, to say which readers keep records on the disk.
func (a admin) explainKept(ctx context.Context, out []Explanation) error {
	readers := map[*broker.Topic]broker.Readers{}
	for i, x := range out {
		if err := ctx.Err(); err != nil {
			return err
		}
		p, err := a.e.b.Catalog.Partition(x.TopicPartition)
		if err != nil || !p.Topic().DeletesFinished() {
			continue
		}
		ofTopic, known := readers[p.Topic()]
		if !known {
			ofTopic, err = p.Topic().Readers()
		}
		var clauses []string
		if err == nil {
			readers[p.Topic()] = ofTopic
			clauses, err = keptClauses(p, ofTopic)
		}
		if err != nil {
			clauses = []string{fmt.Sprintf("no finished record is deleted for now: %v", err)}
		}
		out[i].Text = strings.Join(append([]string{x.Text}, clauses...), "; ")
	}
	return nil
}

// keptClauses names the reader that is furthest behind, and the queues that keep earlier jobs.
func keptClauses(p *broker.Partition, ofTopic broker.Readers) (clauses []string, err error) {
	start, end, _, err := p.Bounds()
	if err != nil || start == end {
		return nil, err
	}
	readers, err := ofTopic.Of(p)
	if err != nil {
		return nil, err
	}
	if len(readers) == 0 {
		return []string{"no record is deleted, because no queue or group reads the topic"}, nil
	}

	if slowest := readers[0]; slowest.Uncommitted {
		clauses = append(clauses, fmt.Sprintf("%v keeps all records on the disk, because it has committed none", slowest))
	} else if from := max(slowest.From, start); from < end {
		clauses = append(clauses, fmt.Sprintf("%v keeps the records from offset %d on the disk", slowest, from))
	}
	for _, r := range readers {
		if len(r.Open)+len(r.Dead) > 0 {
			clauses = append(clauses, fmt.Sprintf("%v keeps its open and dead jobs on the disk", r))
		}
		if len(r.Finished) > 0 {
			clauses = append(clauses, fmt.Sprintf("%v keeps the finished jobs of its history on the disk", r))
		}
	}
	return clauses, nil
}
