package stream

import (
	"fmt"
	"strings"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// explainSurplus explains a partition that its owner was asked to give up at the time since, and still has.
func (x *explainer) explainSurplus(p *broker.Partition, owner string, since time.Time) string {
	next := ""
	if m, ok := x.targets[p.TopicPartition()]; ok && m.ID != owner {
		next = " for member " + kafka.Printable(m.ID)
	}
	return fmt.Sprintf("it has waited %v for member %s%s to give it up%s; %s", x.ago(since),
		kafka.Printable(owner), x.lastPollText(x.snapshots[owner]), next, x.backlog(p, x.committedOrZero(p)))
}

// explainUnowned explains a partition without an owner.
func (x *explainer) explainUnowned(p *broker.Partition) string {
	text := "no member has it"
	if m, ok := x.targets[p.TopicPartition()]; ok {
		action := "take it"
		if m.Away {
			action = "come back"
		}
		text = fmt.Sprintf("it has waited %v for member %s%s to %s", x.ago(m.Missing[p.TopicPartition()]),
			kafka.Printable(m.ID), x.lastPollText(x.snapshots[m.ID]), action)
	} else if x.d.Assigning != "" {
		text = "it waits for the assignor, which runs for member " + kafka.Printable(x.d.Assigning)
	} else if x.d.TargetEpoch != x.d.Generation {
		text = "it waits for the next poll of any member, which computes the assignment"
	}
	return text + "; " + x.backlog(p, x.committedOrZero(p))
}

// explainClassicRebalance names the members that all partitions of a classic group wait for, or returns "".
func (x *explainer) explainClassicRebalance() string {
	switch {
	case x.d.Incremental:
	case x.d.State == group.PreparingRebalance:
		var waits []string
		for _, m := range x.d.Members {
			if !m.Waiting {
				waits = append(waits, kafka.Printable(m.ID))
			}
		}
		if len(waits) == 0 {
			return "a rebalance waits for more members to join"
		}
		return "a rebalance waits for " + strings.Join(waits, " and ") + " to give up what it has"
	case x.d.State == group.CompletingRebalance:
		return "a rebalance waits for the assignment by leader " + kafka.Printable(x.d.Leader)
	}
	return ""
}

func (x *explainer) ago(t time.Time) time.Duration {
	return max(x.now.Sub(t), 0).Round(time.Millisecond)
}
