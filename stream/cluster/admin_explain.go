package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Explain tells what the brokers know. They do not see a member's position, its pauses or its last poll.
func (a admin) Explain(ctx context.Context, group string) (out []stream.Explanation, err error) {
	g, err := a.group(ctx, group)
	if err != nil {
		return nil, err
	}
	txns, err := a.Transactions(ctx)
	if err != nil {
		return nil, err
	}
	for _, tp := range partitionsOf(groupPositions(g)) {
		text, before := explainPartition(g, txns, tp), len(out)
		for _, m := range g.Members {
			if slices.Contains(m.Assignment, tp) {
				out = append(out, stream.Explanation{TopicPartition: tp, Member: m.MemberID, Text: text})
			}
		}
		if len(out) == before {
			text = fmt.Sprintf("no member has the partition, and the group is %s; %s", g.State, text)
			out = append(out, stream.Explanation{TopicPartition: tp, Text: text})
		}
	}
	return out, nil
}

func explainPartition(g stream.GroupInfo, txns []stream.TxnInfo, tp stream.TopicPartition) string {
	text := "all records are committed"
	if lag, readable := g.Lag[tp]; !readable {
		return "the partition has no leader"
	} else if lag.Records > 0 {
		text = fmt.Sprintf("up to %d records wait for a commit, the first for %v",
			lag.Records, lag.Time.Round(time.Millisecond))
	}
	for _, t := range txns {
		if slices.Contains(t.Partitions, tp) {
			text += fmt.Sprintf("; ReadCommitted consumers stop at open transaction %s, begun %v ago",
				kafka.Printable(t.TransactionalID), time.Since(t.Started).Round(time.Millisecond))
		}
	}
	return text
}
