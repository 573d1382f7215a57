package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// reader is a consumer, a queue or a call of Process. It is also the first of their interceptors, and so sees
// automatic commits, and records before other interceptors change them.
type reader struct {
	session   *Session
	opened    call
	era       int // History.sessions when it was opened; readers of different eras may have a restart between them
	config    stream.ConsumerConfig
	isQueue   bool
	isProcess bool
	shares    bool // its assignor may give a partition to several members
	// processor is set if it reads for one. The reader of its inputs has no group, and gets that of the processor in config.
	processor client.ProcessorReader

	// All that it has ever asked for.
	topics     []string
	patterns   []*regexp.Regexp
	partitions []stream.TopicPartition

	originals map[position]stored // only if it has interceptors of its own
	blind     bool                // an interceptor has hidden the position of a record
	seek      call                // the last one; zero: none
	uncovered []*delivery         // not yet part of a transaction

	paused map[stream.TopicPartition]error // by a PartitionError that is not retriable, with no delivery since
}

func (r *reader) String() string {
	switch {
	case r.isQueue:
		return fmt.Sprintf("queue %q", r.config.Group)
	case r.processor.Name != "":
		return fmt.Sprintf("processor %q", r.processor.Name)
	case r.config.Group != "":
		return fmt.Sprintf("group %q", r.config.Group)
	}
	return fmt.Sprintf("the consumer of %v", r.opened)
}

// group returns the reader's group, and creates it on first use. The lock is held.
func (r *reader) group() *group { return entry(&r.session.history.groups, r.config.Group) }

// isOfProgram reports whether the program's own code reads with it, and so may do that wrongly.
func (r *reader) isOfProgram() bool { return !r.session.Observer && r.processor.Name == "" }

// startsAtEnd reports whether the reader begins at the end of a partition in which it has no offset.
func (r *reader) startsAtEnd() bool {
	reset := r.config.Reset
	return reset == stream.ResetLatest || reset == stream.ResetNearest || (reset == stream.ResetDefault && r.config.Group == "")
}

// readsInputs reports whether the reader is that of a processor's inputs.
func (r *reader) readsInputs() bool { return r.processor.Term != 0 }

// noteRewind notes a call by which the offsets of the reader's group may go back. Those of a processor must not, although it seeks. The
// lock is held.
func (r *reader) noteRewind() {
	if !r.readsInputs() {
		r.group().rewound = true
	}
}

// reads reports whether the reader has ever asked for tp.
func (r *reader) reads(tp stream.TopicPartition) bool {
	return slices.Contains(r.topics, tp.Topic) || slices.Contains(r.partitions, tp) ||
		slices.ContainsFunc(r.patterns, func(re *regexp.Regexp) bool { return re.FindString(tp.Topic) == tp.Topic })
}

// poll is one handing over of records: a call of Poll or Receive, a loop body, or a call of a handler.
type poll struct {
	began, ended tick
	finished     tick                 // the program has come back for more
	member       stream.GroupMetadata // at its end
	settled      bool                 // member was the same at its beginning
	// series is the same for polls of a consumer between which nothing has moved a position; 0: not known.
	series     tick
	deliveries []*delivery
}

// delivery is a record that the program has got.
type delivery struct {
	stored
	reader *reader
	poll   *poll
}

// commitCall is an attempt to commit offsets or to accept jobs.
type commitCall struct {
	call
	group   string
	reader  *reader        // nil in a transaction
	offsets stream.Offsets // nil: the consumer's positions
}

// newReader adds the reader to the interceptors of c.
func (s *Session) newReader(opened call, c *stream.ConsumerConfig) *reader {
	r := &reader{session: s, opened: opened, config: *c, topics: slices.Clone(c.Topics)}
	r.shares = slices.ContainsFunc(c.Assignors, func(a stream.Assignor) bool {
		builtin := []string{"range", "roundrobin", "sticky", "cooperative-sticky", "uniform"}
		return a == nil || !slices.Contains(builtin, a.Name())
	})
	c.Interceptors = append([]stream.ConsumerInterceptor{r}, c.Interceptors...)
	s.history.note(func(now tick) {
		r.opened.began = now
		r.era = s.history.sessions
		s.history.readers = append(s.history.readers, r)
	})
	return r
}

// OnConsume keeps the records as they are before the program's own interceptors see them.
func (r *reader) OnConsume(rs []stream.Record) {
	if len(r.config.Interceptors) == 0 {
		return
	}
	r.session.noteAlive(func(tick) {
		for i := range rs {
			put(&r.originals, positionOf(&rs[i]), storedOf(&rs[i]))
		}
	})
}

// OnCommit notes acknowledged offsets, or the jobs that a queue has accepted.
func (r *reader) OnCommit(o stream.Offsets) {
	if r.isProcess { // its offsets are part of a transaction, and are judged with that
		return
	}
	r.session.noteAlive(func(now tick) {
		g := r.group()
		g.direct = true
		for tp, at := range o {
			if r.isQueue {
				entry(&g.jobs, position{tp, at.Offset - 1}).acceptedBy = r
			} else {
				put(&g.acked, tp, ackedOffset{at.Offset, now, r})
				put(&g.highest, tp, max(g.highest[tp], at.Offset))
			}
		}
	})
}

// deliver ends a poll; the lock is held.
func (r *reader) deliver(p *poll, rs []stream.Record, now tick) {
	p.ended = now
	p.finished = never
	r.session.progress += len(rs)
	for i := range rs {
		original, known := r.originals[positionOf(&rs[i])]
		if len(r.config.Interceptors) == 0 {
			original = storedOf(&rs[i])
			known = true
		}
		r.blind = r.blind || !known
		if known {
			p.deliveries = append(p.deliveries, &delivery{original, r, p})
		}
	}
	r.session.history.deliveries = append(r.session.history.deliveries, p.deliveries...)
}

// takeCovered returns the deliveries to a member that lie below o, each only once; the lock is held.
func (r *reader) takeCovered(member stream.GroupMetadata, o stream.Offsets) (ds []*delivery) {
	r.uncovered = slices.DeleteFunc(r.uncovered, func(d *delivery) bool {
		covered := (r.readsInputs() || d.poll.member == member) && d.offset < o[d.TopicPartition].Offset
		if covered {
			ds = append(ds, d)
		}
		return covered
	})
	return ds
}

// beginCommit notes an attempt to commit offsets of the group name. r is nil in a transaction.
func (s *Session) beginCommit(c call, name string, r *reader, o stream.Offsets) {
	s.onCall()
	s.noteAlive(func(now tick) {
		c.began = now
		s.history.commits = append(s.history.commits, commitCall{c, name, r, maps.Clone(o)})
		g := entry(&s.history.groups, name)
		if r == nil {
			g.inTxns = true
		} else {
			g.direct = true
		}
		for tp, at := range o {
			g.rewound = g.rewound || at.Offset < g.highest[tp]
			put(&g.highest, tp, max(g.highest[tp], at.Offset))
		}
	})
}

// consumer is a recorded Consumer.
type consumer struct {
	stream.Consumer
	session    *Session
	reader     *reader
	last       *poll
	next       map[stream.TopicPartition]int64 // after the last delivery
	series     tick                            // see poll.series
	busy       int                             // running calls that move positions
	committing int                             // running commits
	async      bool                            // it has committed its positions without waiting
}

func (s *Session) NewConsumer(ctx context.Context, c stream.ConsumerConfig) (stream.Consumer, error) {
	s.onCall()
	r := s.newReader(newCall("NewConsumer"), &c)
	s.history.note(func(tick) {
		r.processor = client.ProcessorReaderOf(ctx)
		if r.readsInputs() {
			r.config.Group = r.processor.Name
		}
	})
	inner, err := s.Client.NewConsumer(ctx, c)
	if err != nil {
		return nil, err
	}
	s.history.note(func(tick) { s.consumers = append(s.consumers, inner) })
	return &consumer{Consumer: inner, session: s, reader: r, series: r.opened.began}, nil
}

// CloseConsumers closes the session's consumers, and ignores their errors. If ctx has ended, they commit nothing.
func (s *Session) CloseConsumers(ctx context.Context) {
	var all []stream.Consumer
	s.history.note(func(tick) { all = s.consumers })
	for _, c := range all {
		_ = c.Close(client.WithoutGrace(ctx))
	}
}

func (c *consumer) beginPoll() *poll {
	c.session.onCall()
	p := &poll{member: c.Group()}
	c.session.noteAlive(func(now tick) {
		if c.last != nil {
			c.last.finished = min(c.last.finished, now)
		}
		p.began = now
		p.series = c.series
		c.busy++
		if c.busy > 1 { // it overlaps another call, so a new series begins
			c.series = now
		}
	})
	return p
}

func (c *consumer) endPoll(p *poll, rs []stream.Record) {
	member := c.Group()
	c.session.noteAlive(func(now tick) {
		c.busy--
		p.settled = p.member == member
		p.member = member
		if !p.settled || p.series != c.series { // a rebalance or another call may have moved a position
			p.series = 0
			c.series = now
		}

		c.last = p
		c.reader.deliver(p, rs, now)
		c.reader.uncovered = append(c.reader.uncovered, p.deliveries...)
		for _, d := range p.deliveries {
			put(&c.next, d.TopicPartition, d.offset+1)
			delete(c.reader.paused, d.TopicPartition)
		}
	})
}

// polled notes the error of a poll, and returns it.
func (c *consumer) polled(err error) error {
	if e, ok := errors.AsType[*stream.PartitionError](err); ok && !stream.IsRetriable(err) {
		c.session.noteAlive(func(tick) { put(&c.reader.paused, e.TopicPartition, err) })
	}
	return c.session.noteFailure(err)
}

func (c *consumer) Poll(ctx context.Context, max int) ([]stream.Record, error) {
	p := c.beginPoll()
	rs, err := c.Consumer.Poll(ctx, max)
	c.endPoll(p, rs)
	return rs, c.polled(err)
}

func (c *consumer) PollInto(ctx context.Context, dst []stream.Record) (int, error) {
	p := c.beginPoll()
	n, err := c.Consumer.PollInto(ctx, dst)
	c.endPoll(p, dst[:n])
	return n, c.polled(err)
}

func (c *consumer) Records(ctx context.Context) iter.Seq2[stream.Record, error] {
	return recordLoop(c, c.Consumer.Records(ctx), func(r stream.Record) []stream.Record { return []stream.Record{r} })
}

func (c *consumer) Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]stream.Record, error] {
	return recordLoop(c, c.Consumer.Batches(ctx, max, wait), func(rs []stream.Record) []stream.Record { return rs })
}

// recordLoop treats each turn of a loop as a poll.
func recordLoop[T any](c *consumer, inner iter.Seq2[T, error], records func(T) []stream.Record) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		p := c.beginPoll()
		for v, err := range inner {
			var rs []stream.Record
			if c.polled(err) == nil {
				rs = records(v)
			}
			c.endPoll(p, rs)
			if !yield(v, err) {
				return
			}
			p = c.beginPoll()
		}
		c.endPoll(p, nil)
	}
}

// move notes a call that may move positions, until end is called. It runs fn under the lock.
func (c *consumer) move(fn func()) (end func()) {
	c.session.noteAlive(func(now tick) {
		c.busy++
		c.series = now
		fn()
	})
	return func() {
		c.session.noteAlive(func(now tick) {
			c.busy--
			c.series = now
		})
	}
}

// seek is move for a seek, after which the group's offsets may go back.
func (c *consumer) seek(name string) (end func()) {
	seek := newCall(name)
	return c.move(func() {
		c.reader.seek = seek
		c.reader.noteRewind()
	})
}

func (c *consumer) Subscribe(topics ...string) error {
	defer c.move(func() { c.reader.topics = append(c.reader.topics, topics...) })()
	return c.Consumer.Subscribe(topics...)
}

func (c *consumer) SubscribeRegexp(re *regexp.Regexp) error {
	defer c.move(func() {
		if re != nil {
			longest := *re
			longest.Longest()
			c.reader.patterns = append(c.reader.patterns, &longest)
		}
	})()
	return c.Consumer.SubscribeRegexp(re)
}

// Assign counts as a rewind, because nothing orders the commits of consumers that are not members.
func (c *consumer) Assign(tps ...stream.TopicPartition) error {
	defer c.move(func() {
		c.reader.partitions = append(c.reader.partitions, tps...)
		c.reader.noteRewind()
	})()
	return c.Consumer.Assign(tps...)
}

func (c *consumer) Seek(tp stream.TopicPartition, offset int64) error {
	defer c.seek("Seek")()
	return c.Consumer.Seek(tp, offset)
}

func (c *consumer) SeekToBookmark(ctx context.Context, tp stream.TopicPartition, bookmark string) error {
	defer c.seek("SeekToBookmark")()
	return c.Consumer.SeekToBookmark(ctx, tp, bookmark)
}

func (c *consumer) SeekToTime(ctx context.Context, t time.Time, tps ...stream.TopicPartition) error {
	defer c.seek("SeekToTime")()
	return c.Consumer.SeekToTime(ctx, t, tps...)
}

func (c *consumer) SeekToStart(tps ...stream.TopicPartition) error {
	defer c.seek("SeekToStart")()
	return c.Consumer.SeekToStart(tps...)
}

func (c *consumer) SeekToEnd(tps ...stream.TopicPartition) error {
	defer c.seek("SeekToEnd")()
	return c.Consumer.SeekToEnd(tps...)
}

// commit notes a commit, until end is called. The offsets can go back if commits overlap, or if one lies ahead of the
// position, which the next may commit.
func (c *consumer) commit(name string, o stream.Offsets) (end func()) {
	s := c.session
	s.beginCommit(newCall(name), c.reader.config.Group, c.reader, o)
	s.noteAlive(func(tick) {
		g := c.reader.group()
		overlaps := c.committing > 0 || c.busy > 0 || (c.async && o != nil)
		g.rewound = g.rewound || overlaps
		c.async = c.async || (name == "CommitAsync" && o == nil)
		for tp, at := range o {
			g.rewound = g.rewound || at.Offset > c.next[tp]
		}
		c.committing++
	})
	return func() { s.noteAlive(func(tick) { c.committing-- }) }
}

func (c *consumer) Commit(ctx context.Context) error {
	defer c.commit("Commit", nil)()
	return c.session.noteFailure(c.Consumer.Commit(c.session.expire(ctx)))
}

func (c *consumer) CommitRecords(ctx context.Context, rs ...stream.Record) error {
	o := stream.Offsets{}
	for i := range rs {
		p := positionOf(&rs[i])
		o[p.TopicPartition] = stream.OffsetMetadata{Offset: max(o[p.TopicPartition].Offset, p.offset+1)}
	}
	defer c.commit("CommitRecords", o)()
	return c.session.noteFailure(c.Consumer.CommitRecords(c.session.expire(ctx), rs...))
}

func (c *consumer) CommitOffsets(ctx context.Context, o stream.Offsets) error {
	defer c.commit("CommitOffsets", o)()
	return c.session.noteFailure(c.Consumer.CommitOffsets(c.session.expire(ctx), o))
}

func (c *consumer) CommitAsync(o stream.Offsets, done func(stream.Offsets, error)) {
	defer c.commit("CommitAsync", o)()
	c.Consumer.CommitAsync(o, done)
}
