package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// stored is a record that was read from the log.
type stored struct {
	position
	epoch   int32
	content content
	visible bool // to ReadCommitted; set only in a snapshot
}

func storedOf(r *stream.Record) stored {
	return stored{position: positionOf(r), epoch: r.LeaderEpoch, content: contentOf(r)}
}

func (s stored) String() string { return fmt.Sprintf("record %v at %v", s.content, s.position) }

// partition is the log of one partition.
type partition struct {
	start, end int64
	stable     int64 // the first offset of an open transaction, or end
	compacted  bool
	collected  bool     // TopicConfig.DeleteFinished may have removed records
	records    []stored // aborted ones too
}

// from returns the records at and after offset.
func (p *partition) from(offset int64) []stored {
	i, _ := slices.BinarySearchFunc(p.records, offset, func(r stored, o int64) int { return cmp.Compare(r.offset, o) })
	return p.records[i:]
}

// Snapshot holds the records and committed offsets that a history is about.
type Snapshot struct {
	began      tick // outcomes after it may not show
	order      []stream.TopicPartition
	partitions map[stream.TopicPartition]*partition
	offsets    map[string]stream.Offsets
	queues     map[string]*queueSnapshot // those that a rule names, on an engine
	counts     map[string]stats.Counts   // by queue; see countJobs
	evidence   []witness.Evidence        // of Kafka clients, whose calls are not recorded
}

// at returns the record at p, or nil.
func (s *Snapshot) at(p position) *stored {
	if log := s.partitions[p.TopicPartition]; log != nil {
		if rs := log.from(p.offset); len(rs) > 0 && rs[0].offset == p.offset {
			return &rs[0]
		}
	}
	return nil
}

// all yields the records by partition and offset.
func (s *Snapshot) all(yield func(*stored) bool) {
	for _, tp := range s.order {
		for i := range s.partitions[tp].records {
			if !yield(&s.partitions[tp].records[i]) {
				return
			}
		}
	}
}

// Read takes a snapshot of the topics and groups that the history or the rules name. It changes no record, offset or
// job.
func (h *History) Read(ctx context.Context, c stream.Client, rules ...Rule) (*Snapshot, error) {
	c = Unwrap(c)
	s := &Snapshot{partitions: map[stream.TopicPartition]*partition{}, offsets: map[string]stream.Offsets{}}
	var groups []string

	engine := EngineOf(c)
	h.note(func(now tick) {
		s.began = now
		h.addEngine(engine)
		s.evidence = h.kafkaEvidence()
	})
	topics, err := c.Admin().Topics(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the topics: %w", err)
	}
	h.note(func(tick) {
		h.selectPartitions(s, topics, rules)
		for _, r := range h.readers {
			r.group() // creates its entry in h.groups
		}
		groups = slices.Sorted(maps.Keys(h.groups))
	})

	if err := s.readLogs(ctx, c); err != nil {
		return nil, fmt.Errorf("read the log: %w", err)
	}
	for _, name := range groups { // after the logs, so that a visible transaction has its offsets
		if name == "" {
			continue
		}
		infos, err := c.Admin().Groups(ctx, name)
		if err != nil && !errors.Is(err, stream.ErrUnknownGroup) && !errors.Is(err, stream.ErrInvalidGroup) {
			return nil, fmt.Errorf("read the offsets of group %q: %w", name, err)
		}
		for _, g := range infos {
			s.offsets[name] = g.Offsets
			if engine == nil || g.Queue == nil || !slices.ContainsFunc(rules, func(r Rule) bool { return r.group == name }) {
				continue
			}
			q, err := readQueue(ctx, engine, name, g.Queue)
			if err != nil {
				return nil, fmt.Errorf("read the jobs of queue %q: %w", name, err)
			}
			put(&s.queues, name, q)
		}
		put(&s.counts, name, h.countJobs(name)) // after the jobs, so that each one that is gone has been counted
	}
	return s, nil
}

// selectPartitions adds the partitions to s that a send, a rule or a reader names. The lock is held.
func (h *History) selectPartitions(s *Snapshot, topics []stream.TopicInfo, rules []Rule) {
	named := map[string]bool{}
	for _, sent := range h.sends {
		named[sent.topic] = true
		named[sent.receipt.Topic] = true
	}
	for _, r := range rules {
		named[r.topic] = true
		for _, topic := range s.kafkaTopics(r.group) {
			named[topic] = true
		}
	}

	for _, t := range topics {
		noted := entry(&h.topics, t.Name)
		compacted := strings.Contains(t.Config[cleanupPolicy], "compact") || noted.policyChanged
		collected := t.Config[broker.DeleteFinished] == "true" || noted.deletionChanged
		for i := range int32(t.Partitions) {
			tp := stream.TopicPartition{Topic: t.Name, Partition: i}
			if named[t.Name] || slices.ContainsFunc(h.readers, func(r *reader) bool { return r.reads(tp) }) {
				s.order = append(s.order, tp)
				s.partitions[tp] = &partition{compacted: compacted, collected: collected}
			}
		}
	}
}

// readLogs asks for the ends first and for the starts last, so that all between them has been there to read.
func (s *Snapshot) readLogs(ctx context.Context, c stream.Client) error {
	if len(s.order) == 0 {
		return nil
	}
	ends, err := c.Admin().EndOffsets(ctx, s.order...)
	if err != nil {
		return err
	}
	for tp, p := range s.partitions {
		p.end = ends[tp].Offset
		p.stable = p.end
	}

	producers, err := c.Admin().Producers(ctx, s.order...)
	if err != nil {
		return err
	}
	for _, x := range producers {
		if p := s.partitions[x.TopicPartition]; p != nil && x.TxnStart >= 0 {
			p.stable = min(p.stable, x.TxnStart)
		}
	}

	visible := map[position]bool{} // first, so that what compaction removes meanwhile does not look aborted
	if err := s.scan(ctx, c, stream.ReadCommitted, func(r *stream.Record) { visible[positionOf(r)] = true }); err != nil {
		return err
	}
	err = s.scan(ctx, c, stream.ReadUncommitted, func(r *stream.Record) {
		x := storedOf(r)
		x.visible = visible[x.position]
		p := s.partitions[x.TopicPartition]
		p.records = append(p.records, x)
	})
	if err != nil {
		return err
	}

	starts, err := c.Admin().StartOffsets(ctx, s.order...)
	for tp, p := range s.partitions {
		p.start = starts[tp].Offset
	}
	return err
}

// On a cluster, a consumer's position need not pass the markers at the end of a log. It counts as being at the end after
// quietPolls empty polls of clusterWait.
const clusterWait, quietPolls = 100 * time.Millisecond, 20

// scan reads all partitions up to their ends.
func (s *Snapshot) scan(ctx context.Context, c stream.Client, level stream.Isolation, fn func(*stream.Record)) error {
	config := stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: level, Visibility: stream.Published, MaxWait: -1}
	patience := 1 // empty polls in a row
	if _, local := c.(*stream.Engine); !local {
		config.MaxWait = clusterWait
		patience = quietPolls
	}
	consumer, err := c.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx))
	if err := consumer.Assign(s.order...); err != nil {
		return err
	}

	behind := func(tp stream.TopicPartition) bool {
		at, err := consumer.Position(tp)
		p := s.partitions[tp]
		return err != nil || at < p.stable || (level == stream.ReadUncommitted && at < p.end)
	}
	buf := make([]stream.Record, 64)
	for quiet := 0; quiet < patience && slices.ContainsFunc(s.order, behind); quiet++ {
		n, err := consumer.PollInto(ctx, buf)
		if err != nil {
			return err
		}
		for i := range n {
			quiet = -1
			if p := s.partitions[positionOf(&buf[i]).TopicPartition]; p != nil && buf[i].Offset < p.end {
				fn(&buf[i])
			}
		}
	}
	return nil
}
