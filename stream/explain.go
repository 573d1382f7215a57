package stream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (a admin) Explain(ctx context.Context, name string) ([]Explanation, error) {
	return a.e.Explain(ctx, name)
}

// Explain is like Admin.Explain, but opens, reads and explains only the given partitions of a group or queue. Without partitions
// it explains all of them. Subscribed topics that do not exist are always explained.
func (e *Engine) Explain(ctx context.Context, group string, partitions ...TopicPartition) ([]Explanation, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	only := map[TopicPartition]bool{}
	for _, tp := range partitions {
		only[tp] = true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		explanations []Explanation
		err          error
	}
	disk := e.b.Disk()
	found, hasAnswered := diskwatch.Ask(disk, func() (a answer) {
		a.explanations, a.err = admin{e}.explain(ctx, group, func(tp TopicPartition) bool { return len(only) == 0 || only[tp] })
		return a
	})
	if !hasAnswered {
		return []Explanation{{Partition: -1, Text: disk.Err().Error() + ", and more cannot be said without it"}}, nil
	}
	if _, stall := e.b.DiskHealth(); stall != nil {
		for i, x := range found.explanations {
			found.explanations[i].Text = stall.Error() + "; " + x.Text
		}
	}
	return found.explanations, found.err
}

func (a admin) explain(ctx context.Context, group string, wanted func(TopicPartition) bool) ([]Explanation, error) {
	out, err := a.explainDelivery(ctx, group, wanted)
	if err != nil {
		return out, err
	}
	a.e.explainForwarder(group, out)
	a.explainFull(ctx, group, out)
	return out, a.explainKept(ctx, out)
}

// explainDelivery says why the records of a queue or a group are or are not being delivered.
func (a admin) explainDelivery(ctx context.Context, name string, wanted func(TopicPartition) bool) ([]Explanation, error) {
	x := explainer{
		e: a.e, now: time.Now(), committed: map[TopicPartition]int64{}, snapshots: map[string]consumerSnapshot{},
		owners: map[TopicPartition][]group.MemberDescription{}, standalone: map[TopicPartition][]consumerSnapshot{},
		targets: map[TopicPartition]group.MemberDescription{},
	}
	ps := map[TopicPartition]*broker.Partition{}
	var evicted []string
	for _, c := range a.e.consumers(name) {
		id, v := c.explainSnapshot()
		if v.evictedAs != "" {
			evicted = append(evicted, v.evictedAs)
		}
		if id != "" {
			x.snapshots[id] = v
			continue
		}
		for tp, t := range v.partitions {
			x.standalone[tp] = append(x.standalone[tp], v)
			ps[tp] = t.p
		}
	}
	q, d, err := a.e.b.QueueAdmin.QueueOrGroup(name)
	if q != nil {
		return a.explainQueue(ctx, q, wanted)
	}
	if err != nil && (!errors.Is(err, kafka.ErrUnknownGroup) || len(x.standalone) == 0) {
		return nil, err
	}
	x.d = d.Description
	x.d.Group = name
	for _, o := range d.Offsets {
		tp := o.Partition.TopicPartition()
		x.committed[tp] = o.Offset.Offset
		ps[tp] = o.Partition
	}
	for _, m := range d.Members {
		for _, tp := range broker.MemberAssignment(x.d, m) {
			x.owners[tp] = append(x.owners[tp], m)
		}
		for tp := range m.Missing {
			x.targets[tp] = m
		}
		s, _ := group.ParseSubscription(m.Metadata)
		for _, topic := range s.Topics {
			t, err := a.e.b.Catalog.Topic(topic)
			if err != nil {
				ps[TopicPartition{Topic: topic}] = nil
				continue
			}
			for _, p := range t.Partitions() {
				ps[p.TopicPartition()] = p
			}
		}
	}
	for tp := range a.e.b.GroupAdmin.Positions(d) {
		if p, err := a.e.b.Catalog.Partition(tp); err == nil {
			ps[tp] = p
		}
	}
	x.timeouts = a.e.pollTimeouts.unresolved(name, x.committed, evicted)
	for tp, t := range x.timeouts {
		if p, err := a.e.b.Catalog.Partition(tp); err == nil && p.Topic().ID() == t.topicID {
			ps[tp] = p
		} else {
			delete(x.timeouts, tp)
		}
	}
	maps.DeleteFunc(ps, func(tp TopicPartition, p *broker.Partition) bool { return p != nil && !wanted(tp) })
	var out []Explanation
	for _, tp := range slices.SortedFunc(maps.Keys(ps), TopicPartition.Compare) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		out = append(out, x.explain(tp, ps[tp])...)
	}
	return out, nil
}

// consumerSnapshot is the state of a local consumer, as Explain needs it.
type consumerSnapshot struct {
	lastPoll   time.Time // zero if a poll is running or the poll timer has not started
	limit      time.Duration
	evictedAs  string // its former member id, if it was removed and has not polled since
	partitions map[TopicPartition]partitionSnapshot
}

type partitionSnapshot struct {
	start         int64 // where it begins without a position or a committed offset
	p             *broker.Partition
	position      int64
	paused        bool
	pausedSince   time.Time
	failure       error
	durable       bool
	readCommitted bool
}

// explainSnapshot returns the consumer's state. memberID is empty if it uses Assign.
func (c *consumer) explainSnapshot() (memberID string, v consumerSnapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v = consumerSnapshot{limit: c.c.MaxPollInterval, partitions: map[TopicPartition]partitionSnapshot{}}
	if e := c.mu.member.evicted; e != nil {
		v.evictedAs = e.Member
	}
	if !c.isPolling() {
		v.lastPoll = c.mu.activity.last.Began
	}
	for _, t := range c.mu.partitions {
		start := t.assignedEnd.offset
		if t.fromStart {
			start = 0
		}
		v.partitions[t.tp] = partitionSnapshot{
			start, t.p, t.position, t.paused, t.pausedAt, t.failure,
			c.c.Visibility == Durable, c.c.Isolation == ReadCommitted,
		}
	}
	return c.mu.member.id, v
}

// explainer diagnoses the partitions of one group.
type explainer struct {
	e          *Engine
	d          group.Description
	now        time.Time
	committed  map[TopicPartition]int64
	snapshots  map[string]consumerSnapshot // by member id
	owners     map[TopicPartition][]group.MemberDescription
	targets    map[TopicPartition]group.MemberDescription // the next owners
	standalone map[TopicPartition][]consumerSnapshot      // consumers that are not members
	timeouts   map[TopicPartition]pollTimeout
}

// explain returns one explanation for each owner of a partition. It gives the first cause that applies, most severe
// first.
func (x *explainer) explain(tp TopicPartition, p *broker.Partition) (out []Explanation) {
	say := func(member, text string) {
		out = append(out, Explanation{tp, member, text + x.clauses(tp)})
	}
	if p == nil {
		say("", "it is subscribed to, and there is no topic of this name")
		return out
	}
	if s, err := p.Health(); s == kafka.PartitionFailed {
		say("", fmt.Sprintf("the partition is offline after a storage error: %v", err))
		return out
	}
	for _, v := range x.standalone[tp] {
		say("", x.explainConsumer(p, "a consumer that has chosen it by Assign", v))
	}
	if len(out) > 0 {
		return out
	}
	if len(x.d.Members) == 0 {
		text := "the group has no member; " + x.committedBacklog(p)
		if committed, ok := x.committed[tp]; ok {
			start, _, _, _ := p.Bounds() // the backlog has named an error
			removedEnd, _ := p.RemovedEnd(start, true)
			if committed < removedEnd {
				text += client.ExplainRemoved(committed, start, x.hasStateTopic())
			}
		} else {
			text += client.ExplainUncommitted
		}
		say("", text)
		return out
	}
	waits := x.explainClassicRebalance()
	for _, m := range x.owners[tp] {
		if waits != "" {
			say(m.ID, waits)
		} else if since, ok := m.Surplus[tp]; ok {
			say(m.ID, x.explainSurplus(p, m.ID, since))
		} else {
			say(m.ID, x.explainMember(p, m))
		}
	}
	switch {
	case len(out) > 0:
	case waits != "":
		say("", waits)
	default:
		say("", x.explainUnowned(p))
	}
	return out
}

// clauses returns what this engine's consumers and processors have to add about a partition.
func (x *explainer) clauses(tp TopicPartition) string {
	return x.timeoutText(tp) + x.e.notices.Explain(x.d.Group, tp) + x.e.processors.Explain(x.d.Group, tp)
}

// hasStateTopic reports whether the group belongs to a processor, judging by the state topic. Unlike a check of the assignor's
// name, this also works for a group without members.
func (x *explainer) hasStateTopic() bool {
	_, err := x.e.b.Catalog.Topic(kafka.StateTopicPrefix + x.d.Group)
	return err == nil
}

// explainProcessor explains a partition of a processor's owner. The owner's group member is always paused, because the processor
// reads through a separate consumer without a group.
func (x *explainer) explainProcessor(p *broker.Partition, m group.MemberDescription) string {
	subject := "member " + kafka.Printable(m.ID)
	if !m.Local {
		subject += " at " + kafka.Printable(m.Host)
	}
	at := x.committedOrZero(p)
	text := fmt.Sprintf("%s %s; %s", subject, client.ExplainProcessor(x.d.Group, p.TopicPartition()), x.backlog(p, at))
	if held := x.blockingTxn(p, at); held != "" {
		text += "; it is held " + held
	}
	return text
}

// explainMember explains a partition that is assigned to a member.
func (x *explainer) explainMember(p *broker.Partition, m group.MemberDescription) string {
	v, here := x.snapshots[m.ID]
	id := kafka.Printable(m.ID)
	switch {
	case kafka.IsProcessorAssignor(x.d.Protocol):
		return x.explainProcessor(p, m)
	case m.Away || (!here && m.Local):
		return fmt.Sprintf("static member %s has closed and has not come back; %s",
			id, x.backlog(p, x.committedOrZero(p)))
	case !here:
		return fmt.Sprintf("member %s at %s has it; %s", id, kafka.Printable(m.Host), x.committedBacklog(p))
	}
	if _, has := v.partitions[p.TopicPartition()]; !has {
		return fmt.Sprintf("member %s has been given it and has not polled since%s", id, x.lastPollText(v))
	}
	return x.explainConsumer(p, "member "+id, v)
}

// explainConsumer explains a partition that is assigned to a local consumer.
func (x *explainer) explainConsumer(p *broker.Partition, subject string, v consumerSnapshot) string {
	t := v.partitions[p.TopicPartition()]
	at := t.position
	if at < 0 {
		at = x.committedOrZero(p)
		if _, ok := x.committed[p.TopicPartition()]; !ok {
			at = max(at, t.start)
		}
	}
	switch {
	case mayHeal(t.failure):
		return fmt.Sprintf("%s waits at offset %d until the partition can be read again: %v", subject, at, t.failure)
	case t.failure != nil:
		return fmt.Sprintf("%s stopped at offset %d until Seek or Resume: %v", subject, at, t.failure)
	case t.paused:
		return fmt.Sprintf("paused by the application for %v at offset %d; %s",
			x.ago(t.pausedSince), at, x.backlog(p, at))
	}
	if _, end, durable, err := p.Bounds(); err == nil && t.durable && at >= durable && at < end {
		if unsynced, err := x.e.lag(p, at, end, ReadUncommitted); err == nil && unsynced.Records > 0 {
			return fmt.Sprintf("%s has read everything that is durable, up to offset %d; %d records are not synced yet",
				subject, durable, unsynced.Records)
		}
	}
	if id := x.e.b.Transactions.PendingOffsetTxn(x.d.Group, p); id != "" && t.position < 0 {
		return fmt.Sprintf("%s waits for transaction %s, which is about to commit where the group stands",
			subject, kafka.Printable(id))
	}
	if t.readCommitted {
		if held := x.blockingTxn(p, at); held != "" && at >= x.lastStableOffset(p) {
			return fmt.Sprintf("%s is held %s", subject, held)
		}
	}
	backlog := x.backlog(p, at)
	if backlog == caughtUp && x.repeats(p.TopicPartition()) {
		return fmt.Sprintf("%s has read up to offset %d and has not committed it%s", subject, at, x.lastPollText(v))
	}
	if backlog == caughtUp {
		return fmt.Sprintf("%s is %s at offset %d", subject, backlog, at)
	}
	if s := x.lastPollText(v); s != "" {
		return fmt.Sprintf("%s is at offset %d and has not asked for more%s; %s", subject, at, s, backlog)
	}
	return fmt.Sprintf("%s is reading at offset %d; %s", subject, at, backlog)
}

// lastStableOffset returns the offset at which ReadCommitted consumers stop.
func (x *explainer) lastStableOffset(p *broker.Partition) int64 {
	handle, err := p.Log()
	if err != nil {
		return 0
	}
	return handle.LastStableOffset()
}

// blockingTxn describes the transaction that a ReadCommitted consumer waits for, or returns "".
func (x *explainer) blockingTxn(p *broker.Partition, at int64) string {
	t, id, ok := x.e.b.Transactions.OldestTxn(p)
	if !ok || at > t.First {
		return ""
	}
	if id != "" {
		id = kafka.Printable(id) + " "
	}
	return fmt.Sprintf("at offset %d by the open transaction %sof producer %d, epoch %d, whose last record is %v old",
		t.First, id, t.ProducerID, t.Epoch, kafka.Elapsed(t.Time, x.e.b.NowMillis()))
}

// lastPollText says when a member polled last, if it is not polling now.
func (x *explainer) lastPollText(v consumerSnapshot) string {
	if v.lastPoll.IsZero() {
		return ""
	}
	return fmt.Sprintf(" (last poll %v ago, limit %v)", x.ago(v.lastPoll), v.limit)
}

// committedOrZero returns where a member would start: the committed offset, or 0 for the log start.
func (x *explainer) committedOrZero(p *broker.Partition) int64 {
	if o, ok := x.committed[p.TopicPartition()]; ok {
		return o
	}
	return 0
}

// committedBacklog describes the lag of a reader whose position and isolation level are unknown, and the transaction that it may wait for.
func (x *explainer) committedBacklog(p *broker.Partition) string {
	at := x.committedOrZero(p)
	text := x.backlog(p, at)
	if held := x.blockingTxn(p, at); held != "" {
		text += "; readers of committed records are held " + held
	}
	return text
}

const caughtUp = "caught up"

// backlog describes the lag at an offset.
func (x *explainer) backlog(p *broker.Partition, at int64) string {
	lag, err := x.e.groupLag(p, at)
	switch {
	case err != nil:
		return err.Error()
	case lag.Records == 0:
		return caughtUp
	}
	return fmt.Sprintf("%d records wait, the first for %v", lag.Records, lag.Time.Round(time.Millisecond))
}
