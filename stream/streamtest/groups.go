package streamtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/stream"
)

// Rebalance makes each member of a group give up all its partitions and take its share again, at its next poll or after
// the running loop body. Listeners get Revoked and Assigned, automatic commits are made, and reading resumes at the
// committed offsets. Rebalance waits until the group has a member, but not for the rebalance, so a handler may call it.
//
// A Kafka client learns of the rebalance at its next heartbeat, with either group protocol. Kafka Streams keeps its tasks. In a group that
// also has members of package stream, only those give up their partitions.
func Rebalance(t testing.TB, eng *stream.Engine, group string) {
	t.Helper()
	b := internals.Broker(eng)
	withMembers(t, eng, group, func() int {
		if own := b.Injection.Clients.Rebalance(group); own > 0 {
			return own
		}
		return b.Groups().RevokeAll(group)
	})
}

// Evict removes members from a group at once, as if they had exceeded MaxPollInterval. Their commits fail with
// ErrUnknownMember, their listeners get Lost, and their next poll returns a PollTimeoutError. The poll after that joins
// again. The ids are those of Consumer.Group. Without ids, Evict waits until the group has a member, and removes all.
//
// A Kafka client gets UNKNOWN_MEMBER_ID at its next heartbeat or commit, with either group protocol. Admin.Groups has its id. In a group
// that also has members of package stream, a Kafka client is removed only by its id.
func Evict(t testing.TB, eng *stream.Engine, group string, memberIDs ...string) {
	t.Helper()
	b := internals.Broker(eng)
	evict := func() int {
		own := b.Injection.Clients.Evict(group, memberIDs)
		if own > 0 && len(memberIDs) == 0 {
			return own
		}
		return own + b.Groups().Evict(group, memberIDs)
	}
	if len(memberIDs) == 0 {
		withMembers(t, eng, group, evict)
	} else if n := evict(); n < len(memberIDs) {
		t.Fatalf("streamtest: group %q has only %d of the members %q", group, n, memberIDs)
	}
}

// withMembers repeats act until it has found a member.
func withMembers(t testing.TB, eng *stream.Engine, group string, act func() int) {
	t.Helper()
	if err := internals.Broker(eng).QueueAdmin.CheckNotQueue(group); err != nil {
		t.Fatalf("streamtest: %v", err)
	}
	if err := retryUntilNil(t, fmt.Sprintf("a member of group %q", group), nil, func(context.Context) error {
		if _, err := internals.Broker(eng).Catalog.Topics(); err != nil { // the engine is closed
			return err
		}
		if act() == 0 {
			return errors.New("it has no member")
		}
		return nil
	}); err != nil {
		t.Fatalf("streamtest: group %q: %v", group, err)
	}
}

// WaitCaughtUp waits until a consumer group has committed all records of its topics, or each job of a queue is finished, dead or scheduled.
// Aborted records do not count. It also waits for a group that has not joined yet, and for open transactions in the topics. On an engine,
// the output of the group's Process is committed by then, and visible unless another transaction is open before it.
//
// It waits for jobs that are retrying or held, and for the ready jobs of a paused queue. To wait for a scheduled job, first sleep until its
// NotBefore. A suspended workflow is scheduled too, until its time has come, it has got a signal, or its last child has ended.
//
// For a processor of package state, pass its Name and the client that it runs on. WaitCaughtUp then also waits until the processor has
// handled all its windows, timers and expiring keys that are due, and until a View sees the result. It keeps waiting while a handler
// fails.
//
// Without topics it covers those that the group subscribes to or has offsets in. Automatic commits come only every
// ConsumerConfig.CommitInterval, so use Run or a short interval.
//
// It fails the test after one minute, after 24 hours of virtual time, or as SetWaitLimit says. If the test has already failed, it waits a
// sixtieth of that. The failure shows the lag, Admin.Explain's reasons, and what the broker has seen of Kafka clients.
func WaitCaughtUp(t testing.TB, c stream.Client, group string, topics ...string) {
	t.Helper()
	requireClient(t, c)
	c = history.Unwrap(c)
	w := groupWatch{c: c, b: history.EngineOf(c), group: group, topics: topics}
	w.awaitProcessor()
	clues := func() string { return cluesOf(c, group) }
	err := retryUntilNil(t, fmt.Sprintf("group %q to catch up", group), clues, w.checkWithProcessors)
	if err == nil {
		return
	}
	ctx, cancel := limitedContext()
	defer cancel()
	reasons, _ := c.Admin().Explain(ctx, group) // err says enough without them
	for _, r := range reasons {
		err = fmt.Errorf("%w\n%s", err, r)
	}
	t.Fatalf("streamtest: group %q has not caught up: %v%s", group, err, finalCluesOf(c, group))
}

// groupWatch is one call of WaitCaughtUp. Its checks return why the group is behind, or nil.
type groupWatch struct {
	c      stream.Client
	b      *broker.Broker // nil unless c is an engine
	group  string
	topics []string
}

func (w groupWatch) check(ctx context.Context) error {
	g, err := w.describe(ctx)
	if err != nil {
		return err
	}
	tps, err := w.partitions(ctx, g)
	if err != nil {
		return err
	}
	// Before the lag, which leaves out the records of a transaction until it commits.
	producers, err := w.c.Admin().Producers(ctx, tps...)
	if err != nil && !errors.Is(err, stream.ErrUnsupported) {
		return err
	}
	for _, p := range producers {
		if p.TxnStart >= 0 {
			return errors.New(p.String())
		}
	}
	if g.Queue != nil {
		return w.checkQueue(ctx, tps)
	}
	if err := w.checkOffsets(ctx, g.Offsets, tps); err != nil || w.b == nil {
		return err
	}
	return w.b.Injection.AwaitCommits(ctx) // offsets show before they are durable, and before a transaction's output
}

func (w groupWatch) describe(ctx context.Context) (stream.GroupInfo, error) {
	gs, err := w.c.Admin().Groups(ctx, w.group)
	if errors.Is(err, stream.ErrUnknownGroup) {
		err = errors.New("no consumer or queue has joined it")
	}
	if err != nil {
		return stream.GroupInfo{}, err
	}
	return gs[0], nil
}

// partitions returns all partitions of the topics to wait for.
func (w groupWatch) partitions(ctx context.Context, g stream.GroupInfo) (all []stream.TopicPartition, err error) {
	topics := slices.Clone(w.topics)
	if len(topics) == 0 {
		switch {
		case g.Queue != nil:
			topics = slices.Clone(g.Queue.Topics)
		case w.b != nil:
			topics = w.b.Injection.Clients.Topics(w.group)
		case len(g.Members) > 0 && g.State != "Stable":
			return nil, fmt.Errorf("its state is %s", g.State)
		}
		for tp := range g.Offsets {
			topics = append(topics, tp.Topic)
		}
		for _, m := range g.Members {
			for _, tp := range m.Assignment {
				topics = append(topics, tp.Topic)
			}
		}
	}
	slices.Sort(topics)
	topics = slices.Compact(topics)
	for _, topic := range topics {
		tps, err := topicPartitions(ctx, w.c, topic)
		if err != nil && (len(w.topics) > 0 || !errors.Is(err, stream.ErrUnknownTopic)) {
			return nil, err
		}
		all = append(all, tps...)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("it has no offsets, and reads no topic that exists; its subscription is %q", topics)
	}
	return all, nil
}

func (w groupWatch) checkOffsets(ctx context.Context, committed stream.Offsets, tps []stream.TopicPartition) error {
	reader, err := openReader(ctx, w.c, tps...)
	if err != nil {
		return err
	}
	defer reader.Close(ctx)
	for _, tp := range tps {
		if o, ok := committed[tp]; ok {
			if err := reader.Seek(tp, o.Offset); err != nil {
				return err
			}
		}
	}
	lags, err := reader.Lag(ctx)
	for _, tp := range tps {
		if n := lags[tp].Records; n > 0 {
			err = errors.Join(err, fmt.Errorf("%s: records not committed: %d", tp, n))
		}
	}
	return err
}

func (w groupWatch) checkQueue(ctx context.Context, tps []stream.TopicPartition) error {
	now := time.Now()
	if w.b != nil {
		now = time.UnixMilli(w.b.NowMillis())
	}
	g, err := w.describe(ctx)
	if err != nil {
		return err
	}
	for _, tp := range tps {
		if g.Queue == nil || !slices.Contains(g.Queue.Topics, tp.Topic) {
			return fmt.Errorf("it does not read topic %q", tp.Topic)
		}
		switch s := g.Queue.Partitions[tp]; {
		case s.Ready+s.InWork+s.Waiting+s.Held > 0:
			err = errors.Join(err, fmt.Errorf("%s: %d ready, %d in work, %d retrying, %d held",
				tp, s.Ready, s.InWork, s.Waiting, s.Held))
		case s.Scheduled > 0 && !s.NextDue.IsZero() && !s.NextDue.After(now): // the queue has not noticed yet
			err = errors.Join(err, fmt.Errorf("%s: a scheduled job is due", tp))
		}
	}
	if err != nil || w.b == nil {
		return err
	}
	q, err := w.b.QueueAdmin.Queue(w.group)
	if err != nil {
		return err
	}
	d, err := q.Stats(stats.FromLogs)
	for _, p := range d.Partitions {
		if slices.Contains(tps, p.TopicPartition) {
			err = errors.Join(err, p.Err) // the counts leave out what cannot be read
		}
	}
	if err != nil {
		return err
	}
	return q.Flush(ctx) // a later crash must not bring the records back
}
