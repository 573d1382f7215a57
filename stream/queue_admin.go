package stream

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/usercode"
)

// DeadLetter is a record that a queue has given up. Its bytes belong to the caller.
type DeadLetter struct {
	Record
	Reason   string    // of its last failure: valid UTF-8, at most 1024 bytes
	Time     time.Time // of that failure
	Attempts int
}

// QueueInfo describes a queue at one moment.
type QueueInfo struct {
	QueueStats // of all partitions
	Partitions map[TopicPartition]QueueStats
	Topics     []string // all that it has been opened with
	Open       int      // Queue values
	// The settings of the last NewQueue, with defaults filled in.
	MaxAttempts int
	Lease       time.Duration
	DeadLetter  string
}

// QueueStats counts the records of a queue that are not accepted. Records behind an open transaction do not count yet.
type QueueStats struct {
	Ready  int64 // wait for a worker
	InWork int64
	// Waiting records wait for the end of a delay or for their dead-letter copy, or are damaged.
	Waiting int64
	Dead    int64
	// WaitingUntil is when the first waiting record is due; zero if there is none.
	WaitingUntil time.Time
	// Oldest is the age, by its timestamp, of a partition's first record that is neither accepted nor dead. Over
	// several partitions it is the greatest.
	Oldest time.Duration
}

// queueStats sums up partitions.
func (e *Engine) queueStats(ps ...queue.PartitionDescription) (s QueueStats) {
	now := time.UnixMilli(e.b.NowMillis())
	for _, p := range ps {
		s.Ready += p.Ready
		s.InWork += p.InWork
		s.Waiting += p.Waiting
		s.Dead += p.Dead
		due := time.UnixMilli(p.Due)
		if p.Due != kafka.NoTimestamp && (s.WaitingUntil.IsZero() || due.Before(s.WaitingUntil)) {
			s.WaitingUntil = due
		}
		if p.Oldest != kafka.NoTimestamp {
			s.Oldest = max(s.Oldest, now.Sub(time.UnixMilli(p.Oldest)))
		}
	}
	return s
}

func newDeadLetter(d *queue.DeadRecord) DeadLetter {
	return DeadLetter{ownRecord(&d.Record), d.Reason, time.UnixMilli(d.Time), int(d.Attempts)}
}

func (a admin) queue(ctx context.Context, name string) (*queue.Queue, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return a.e.b.Queue(name)
}

func (a admin) DeadLetters(ctx context.Context, name string) iter.Seq2[DeadLetter, error] {
	ctx = usercode.OrBackground(ctx)
	return func(yield func(DeadLetter, error) bool) {
		q, err := a.queue(ctx, name)
		if err != nil {
			yield(DeadLetter{}, err)
			return
		}
		for d, err := range q.DeadRecords(ctx) {
			var letter DeadLetter
			if err == nil {
				letter = newDeadLetter(&d)
			}
			if !yield(letter, err) {
				return
			}
		}
	}
}

func (a admin) Redrive(ctx context.Context, name string, only func(DeadLetter) bool) (int, error) {
	ctx = usercode.OrBackground(ctx)
	q, err := a.queue(ctx, name)
	if err != nil {
		return 0, err
	}
	var filter func(queue.DeadRecord) bool
	if only != nil {
		filter = func(d queue.DeadRecord) bool { return only(newDeadLetter(&d)) }
	}
	n, err := q.Redrive(ctx, filter)
	return int(n), err
}

func (a admin) Groups(ctx context.Context, names ...string) ([]GroupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if len(names) == 0 {
		return a.allGroups(ctx)
	}
	out := make([]GroupInfo, len(names))
	for i, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if q := a.e.b.Queues().Queue(name); q != nil {
			// An error means that the queue is deleted or the engine closed. consumerGroups reports both.
			if d, err := q.Describe(); err == nil {
				out[i] = a.queueInfo(name, d)
				continue
			}
		}
		found, err := a.consumerGroups(ctx, name)
		if err != nil {
			return nil, err
		}
		out[i] = found[0]
	}
	return out, nil
}

// allGroups is Groups without names.
func (a admin) allGroups(ctx context.Context) ([]GroupInfo, error) {
	out, err := a.consumerGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, q := range a.e.b.Queues().Queues() {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if d, err := q.Describe(); err == nil { // or it has been deleted meanwhile
			out = append(out, a.queueInfo(q.Name(), d))
		}
	}
	slices.SortStableFunc(out, func(x, y GroupInfo) int { return strings.Compare(x.Group, y.Group) })
	return out, nil
}

func (a admin) queueInfo(name string, d queue.Description) GroupInfo {
	g := GroupInfo{Group: name, State: group.Empty.String(), Offsets: Offsets{}, Lag: map[TopicPartition]Lag{}}
	if d.Members > 0 {
		g.State = group.Stable.String()
	}
	g.Queue = &QueueInfo{
		QueueStats: a.e.queueStats(d.Partitions...), Partitions: map[TopicPartition]QueueStats{},
		Topics: slices.Clone(d.Settings.Topics), Open: d.Members,
		MaxAttempts: int(d.Settings.MaxAttempts), Lease: d.Settings.Lease, DeadLetter: d.Settings.DeadLetter,
	}
	for _, p := range d.Partitions {
		if p.Floor >= 0 {
			s := a.e.queueStats(p)
			g.Queue.Partitions[p.TopicPartition] = s
			g.Offsets[p.TopicPartition] = OffsetMetadata{Offset: p.Floor, LeaderEpoch: -1}
			g.Lag[p.TopicPartition] = Lag{s.Ready + s.InWork + s.Waiting, s.Oldest}
		}
	}
	return g
}

// explainQueue is Explain for a queue.
func (a admin) explainQueue(q *queue.Queue) (out []Explanation, err error) {
	d, err := q.Describe()
	for _, topic := range d.Missing {
		out = append(out, Explanation{TopicPartition{Topic: topic}, "", "there is no topic of this name"})
	}
	for _, p := range d.Partitions {
		out = append(out, Explanation{p.TopicPartition, "", a.explainQueuePartition(p, d.Alone)})
	}
	slices.SortFunc(out, func(x, y Explanation) int { return x.Compare(y.TopicPartition) })
	return out, err
}

// explainQueuePartition gives the causes that apply, most severe first, and then the figures.
func (a admin) explainQueuePartition(d queue.PartitionDescription, alone bool) string {
	if d.Floor < 0 {
		return fmt.Sprintf("the queue cannot read the partition: %v", d.Err)
	}
	var parts []string
	say := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	if d.Err != nil {
		say("records are held back: %v", d.Err)
	}
	if p, err := a.e.b.Partition(d.TopicPartition); err == nil {
		if s, err := p.Health(); s == kafka.PartitionFailed {
			say("the partition is offline after a storage error: %v", err)
		}
		if held := (&explainer{e: a.e}).blockingTxn(p, 0); held != "" {
			say("the queue is held %s", held)
		}
	}
	s := a.e.queueStats(d)
	open := s.Ready + s.InWork + s.Waiting
	switch {
	case d.Members == 0:
		say("the queue has no worker")
	case alone && open > 0:
		say("a record that was in work at a crash runs alone")
	case s.Ready > 0 && d.Requests == 0:
		say("no worker is free")
	case open == 0 && len(parts) == 0:
		say(caughtUp)
	}
	until := ""
	if !s.WaitingUntil.IsZero() {
		until = " until " + s.WaitingUntil.UTC().Format(time.RFC3339Nano)
	}
	if s.Waiting > 1 && until != "" {
		until += " or later"
	}
	say("%d ready, %d in work, %d waiting%s, %d dead", s.Ready, s.InWork, s.Waiting, until, s.Dead)
	if open > 0 {
		say("the oldest is %v old", s.Oldest)
	}
	return strings.Join(parts, "; ")
}
