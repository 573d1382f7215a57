package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// Explain describes each partition of a group, as far as the brokers know its state. They do not see a member's position, its
// pauses or its last poll.
func (a admin) Explain(ctx context.Context, group string) (out []stream.Explanation, err error) {
	ctx = usercode.OrBackground(ctx)
	g, err := a.group(ctx, group)
	awaited := a.client.topicsOfWaitingMembers(group)
	if err != nil && (len(awaited) == 0 || !errors.Is(err, kafka.ErrUnknownGroup)) {
		return nil, err
	}
	if g.isElection {
		return nil, errFullQueue(group)
	}
	g.topics = slices.Concat(g.topics, awaited)
	txns, err := a.transactions(ctx, "Ongoing", "PrepareCommit", "PrepareAbort")
	if err != nil && !errors.Is(err, kafka.ErrUnsupported) { // the rest still helps on a broker before Kafka 3.0
		return nil, err
	}

	topics := append([]string{}, slices.Compact(slices.Sorted(slices.Values(g.topics)))...)
	subscribed, err := a.conn.metadata(ctx, topics)
	if err != nil {
		return nil, err
	}
	var hanging []elected.HangingTxn
	if led := append(slices.DeleteFunc(subscribed.partitions(), subscribed.lacksLeader), partitionsOf(g.Lag)...); len(led) > 0 {
		slices.SortFunc(led, stream.TopicPartition.Compare)
		hanging, _ = a.hangingTxns(ctx, slices.Compact(led)...) // needs Read on the topics; the rest helps without it
	}
	var starts stream.Offsets
	if g.Queue == nil && len(g.Members) == 0 {
		starts, _ = a.conn.listOffsets(ctx, atStart, stream.ReadUncommitted, partitionsOf(g.Lag)) // the rest helps without them
	}
	isProcessor := len(starts) > 0 && a.hasStateTopic(ctx, group)
	texts := map[stream.TopicPartition]string{}
	for _, tp := range slices.Concat(subscribed.partitions(), partitionsOf(groupPositions(g.GroupInfo)), g.uncommitted) {
		texts[tp] = g.explain(tp) + explainTransactions(txns, tp) + explainHanging(hanging, tp) + a.client.notices.Explain(group, tp)
		if committed, ok := g.Offsets[tp]; ok {
			texts[tp] += client.ExplainRemoved(committed.Offset, starts[tp].Offset, isProcessor)
		}
		texts[tp] += a.client.processors.Explain(group, tp)
	}
	for _, tp := range g.uncommitted {
		texts[tp] += client.ExplainUncommitted
	}

	for _, topic := range topics {
		if subscribed.check(partition(topic, 0)) != nil {
			texts[partition(topic, 0)] = "there is no topic of this name"
		}
	}
	for _, tp := range partitionsOf(texts) {
		owners := g.owners(tp)
		if owners == nil {
			owners = []string{""}
		}
		for _, id := range owners {
			out = append(out, stream.Explanation{TopicPartition: tp, Member: id, Text: texts[tp]})
		}
	}
	return out, nil
}

// hasStateTopic reports whether a processor's state topic exists for the group. Unlike the name of the assignor, the topic
// identifies a processor even while the group has no members.
func (a admin) hasStateTopic(ctx context.Context, group string) bool {
	_, err := a.Topics(ctx, kafka.StateTopicPrefix+group)
	return err == nil
}

// topicsOfWaitingMembers returns the subscriptions of this client's consumers that have no topic yet. The brokers
// do not show them during a rebalance, or if the group has refused the placeholder.
func (c *clusterClient) topicsOfWaitingMembers(group string) (topics []string) {
	c.mu.Lock()
	open := slices.Collect(maps.Keys(c.mu.open))
	c.mu.Unlock()
	for _, co := range childrenOfType[*consumer](open) {
		co.mu.Lock()
		if m := co.mu.member; m != nil && m.placeholder != nil && co.config.Group == group {
			topics = append(topics, m.placeholder.topics...)
		}
		co.mu.Unlock()
	}
	return topics
}

// owners returns the members that have a partition. Only in a share group can there be several.
func (g *groupReport) owners(tp stream.TopicPartition) (ids []string) {
	for _, m := range g.Members {
		if slices.Contains(m.Assignment, tp) {
			ids = append(ids, m.MemberID)
		}
	}
	return ids
}

// explain returns the sentence of Admin.Explain for a partition.
func (g *groupReport) explain(tp stream.TopicPartition) string {
	if g.Queue != nil {
		return g.explainQueue(tp)
	}
	text := ""
	if g.owners(tp) == nil {
		text = fmt.Sprintf("no member has the partition, and the group is %s; ", g.State)
		if _, committed := g.Offsets[tp]; !committed {
			return text + "nothing is committed"
		}
	} else if kafka.IsProcessorAssignor(g.Assignor) {
		text = "its member " + client.ExplainProcessor(g.Group, tp) + "; "
	}

	if lag, readable := g.Lag[tp]; !readable {
		return text + "the partition has no leader"
	} else if lag.Records > 0 {
		return text + fmt.Sprintf("up to %d records wait for a commit, the first for %v",
			lag.Records, lag.Time.Round(time.Millisecond))
	}
	return text + "all records are committed"
}

func (g *groupReport) explainQueue(tp stream.TopicPartition) (text string) {
	s, readable := g.Queue.Partitions[tp]
	if !readable {
		return fmt.Sprintf("the queue cannot read the partition: %v", cmp.Or(g.stored[tp].err, errNoLeader(tp)))
	}
	if g.Queue.Open == 0 {
		text = "the queue has no worker; "
	}

	if g.Lag[tp].Records == 0 {
		return text + "all records are finished"
	}
	if held := g.settings.heldBack(g.Offsets[tp].Offset, g.ends[tp].Offset); held != "" && g.Queue.Open > 0 {
		text = held + "; "
	}
	if s.Overrunning > 0 {
		text += fmt.Sprintf("%d of this client's handlers have run longer than MaxRunTime; ", s.Overrunning)
	}
	return text + fmt.Sprintf(
		"up to %d records are unfinished, the oldest for %v; this client has %d in work, %d retrying",
		g.Lag[tp].Records, s.Oldest.Round(time.Millisecond), s.InWork, s.Waiting)
}

// explainTransactions returns a clause for each open transaction that holds up the partition.
func explainTransactions(txns []stream.TxnInfo, tp stream.TopicPartition) (text string) {
	for _, t := range txns {
		if slices.Contains(t.Partitions, tp) {
			text += fmt.Sprintf("; queues and ReadCommitted consumers stop at open transaction %s, begun %v ago",
				kafka.Printable(t.TransactionalID), time.Since(t.Started).Round(time.Millisecond))
		}
	}
	return text
}
