package ops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Consume sends the records of a topic. It joins no group and commits nothing. If it finds damage, it sends a note, continues after
// the damage, and returns the damage as its error at the end.
var Consume = define("consume", ReadLogs, consume)

// ConsumeRequest selects records. The default is all that exist at the call, one partition after the other.
type ConsumeRequest struct {
	Topic     string `json:"topic"`
	Partition *int32 `json:"partition,omitzero"`
	Committed bool   `json:"committed,omitzero"` // stream.ReadCommitted
	Window    Window `json:"window,omitzero"`    // of the partitions, without Partition
	Before    *int64 `json:"before,omitzero"`    // the offset to end at

	// At most one of these says where to start.
	Offset *int64 `json:"offset,omitzero"`
	Since  *int64 `json:"since,omitzero"` // ms since 1970
	Last   *int64 `json:"last,omitzero"`  // records before the end, over all partitions
	Group  Text   `json:"group,omitzero"` // at its committed offsets

	Max    *int64        `json:"max,omitzero"` // records
	Follow bool          `json:"follow,omitzero"`
	Idle   time.Duration `json:"idle,omitzero"` // ends Follow after this long without a record; 0: never
}

// Limits of one poll. A result has about pollBytes at most.
const (
	pollRecords = 500
	pollBytes   = 1 << 20
)

// errEnough ends the reading at ConsumeRequest.Max.
var errEnough = errors.New("enough records")

// span is the offsets [from, to) of a partition.
type span struct {
	tp       stream.TopicPartition
	from, to int64
}

// topicReader is one run of Consume.
type topicReader struct {
	e        *stream.Engine
	req      ConsumeRequest
	out      Out[[]Record]
	consumer stream.Consumer // does not wait
	sent     int64
	failed   failures
	noted    map[string]bool // Last reads some offsets twice
	// held has the lowest offset at which a scan has met a transaction that seems open. That happens only beside a program without a socket,
	// if a marker is lost or is compacted away during the scan.
	held map[stream.TopicPartition]int64
}

func consume(ctx context.Context, e *stream.Engine, req ConsumeRequest, out Out[[]Record]) error {
	if req.Last != nil && (*req.Last < 0 || *req.Last > maxLast) {
		return fmt.Errorf("--last must be between 0 and %d; for more, use --since or --offset", maxLast)
	}
	r, err := newTopicReader(ctx, e, req, out)
	if err != nil {
		return err
	}
	defer r.close(ctx)
	if err := r.read(ctx); err != nil && err != errEnough {
		return err
	}
	return r.failed.err()
}

func newTopicReader(ctx context.Context, e *stream.Engine, req ConsumeRequest, out Out[[]Record]) (*topicReader, error) {
	r := &topicReader{e: e, req: req, out: out, noted: map[string]bool{}, held: map[stream.TopicPartition]int64{}}
	var err error
	r.consumer, err = r.newConsumer(ctx, -1)
	return r, err
}

func (r *topicReader) close(ctx context.Context) {
	_ = r.consumer.Close(context.WithoutCancel(ctx)) // it has nothing to commit
}

func (r *topicReader) newConsumer(ctx context.Context, wait time.Duration) (stream.Consumer, error) {
	c := stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: wait, MaxBytes: pollBytes}
	if !r.req.Committed {
		c.Isolation = stream.ReadUncommitted
	}
	return r.e.NewConsumer(ctx, c)
}

func (r *topicReader) read(ctx context.Context) error {
	t, err := internals.Broker(r.e).Catalog.Topic(r.req.Topic)
	if err != nil {
		return err
	}
	if r.req.Partition == nil && r.req.Offset != nil && t.PartitionCount() > 1 {
		return fmt.Errorf("an offset needs --partition: %s has %d partitions", t.Name(), t.PartitionCount())
	}
	ps, err := r.partitions(t)
	if err != nil {
		return err
	}
	spans, err := r.spans(ctx, ps)
	if err != nil || (r.req.Max != nil && *r.req.Max <= 0) {
		return err
	}
	if r.req.Last != nil {
		err = r.sendLast(ctx, spans, int(*r.req.Last))
	} else {
		for i := 0; err == nil && i < len(spans); i++ {
			err = r.scan(ctx, spans[i], r.send)
		}
	}
	for i, s := range spans {
		if offset, ok := r.held[s.tp]; ok {
			spans[i].to = offset
			r.noteHeld(s.tp, offset)
		}
	}
	if err != nil || !r.req.Follow || (len(spans) == 0 && len(ps) > 0) {
		return err
	}
	return r.follow(ctx, t, ps, spans)
}

// partitions returns the partitions of t that the request selects.
func (r *topicReader) partitions(t *broker.Topic) (ps []*broker.Partition, _ error) {
	switch n := r.req.Partition; {
	case n != nil && t.Partition(*n) == nil:
		return nil, fmt.Errorf("%w: %s has partitions 0 to %d", stream.ErrUnknownTopic, t.Name(), t.PartitionCount()-1)
	case n != nil:
		return []*broker.Partition{t.Partition(*n)}, nil
	case r.req.Window == Window{}:
		return coveredPartitions(t), nil
	}
	from, to := r.req.Window.bounds(t.PartitionCount())
	for n := from; n < to; n++ {
		ps = append(ps, t.Partition(int32(n)))
	}
	return ps, nil
}

// spans returns the requested start and the present end of each readable partition.
func (r *topicReader) spans(ctx context.Context, ps []*broker.Partition) (spans []span, err error) {
	committed := map[*broker.Partition]int64{}
	if r.req.Group != "" {
		if _, err := consumerGroupNames(r.e, string(r.req.Group)); err != nil {
			return nil, err
		}
		group, err := internals.Broker(r.e).GroupAdmin.DescribeGroup(string(r.req.Group))
		if err != nil {
			return nil, err
		}
		for _, o := range group.Offsets {
			committed[o.Partition] = o.Offset.Offset
		}
	}
	for _, p := range ps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		at, ok := committed[p]
		if !ok && r.req.Group != "" {
			r.out.Notef("%s: the group has no committed offset, so reading begins at the log start", p.TopicPartition())
		}
		s, err := r.spanOf(p, at)
		if err == nil {
			spans = append(spans, s)
		} else if len(ps) == 1 {
			return nil, err
		} else {
			r.report(err)
		}
	}
	return spans, nil
}

func (r *topicReader) spanOf(p *broker.Partition, committed int64) (span, error) {
	l, err := p.Log()
	if err != nil {
		return span{}, err
	}
	visibleEnd := l.HighWatermark()
	start, end, _ := l.Bounds()
	s := span{p.TopicPartition(), max(start, committed), visibleEnd}
	if committed > 0 && committed < start {
		r.out.Notef("%s: offsets %d to %d were removed before the group read them", s.tp, committed, start-1)
	}
	if r.req.Offset != nil {
		if s.from = *r.req.Offset; s.from < start || s.from > end {
			return s, fmt.Errorf("%w: %s starts at %d and ends at %d", stream.ErrOffsetOutOfRange, s.tp, start, end)
		}
	}
	if r.req.Since != nil {
		s.from, err = resolveOffset(p, stream.ToTime(time.UnixMilli(*r.req.Since)))
	}
	if r.req.Committed {
		stable, err := l.FindStableOffset()
		if err != nil {
			return s, err
		}
		if s.to = min(visibleEnd, stable); s.to < visibleEnd {
			r.noteHeld(s.tp, s.to)
		}
	}
	if r.req.Before != nil {
		s.to = min(s.to, *r.req.Before)
	}
	return s, err
}

func (r *topicReader) noteHeld(tp stream.TopicPartition, offset int64) {
	if !r.req.Follow {
		r.out.Notef("%s: an open transaction holds back the records from offset %d; see 'runnel txns'", tp, offset)
	}
}

// scan calls fn with the records of a span.
func (r *topicReader) scan(ctx context.Context, s span, fn func([]stream.Record) error) error {
	if s.from >= s.to {
		return nil
	}
	if err := errors.Join(r.consumer.Assign(s.tp), r.consumer.Seek(s.tp, s.from)); err != nil {
		return err
	}
	for s.from < s.to {
		rs, err := r.consumer.Poll(ctx, int(min(pollRecords, s.to-s.from)))
		if err != nil {
			if s.from, err = r.passOver(r.consumer, err); err != nil || s.from < 0 {
				return err
			}
			continue
		}
		if len(rs) == 0 {
			r.checkHeld(s)
		}
		for len(rs) > 0 && rs[len(rs)-1].Offset >= s.to {
			rs = rs[:len(rs)-1]
		}
		if len(rs) == 0 {
			return nil
		}
		if err := fn(rs); err != nil {
			return err
		}
		s.from = rs[len(rs)-1].Offset + 1
	}
	return nil
}

// checkHeld records in r.held where a scan has stopped, if that is short of its end.
func (r *topicReader) checkHeld(s span) {
	position, err := r.consumer.Position(s.tp)
	if earlier, ok := r.held[s.tp]; err == nil && r.req.Committed && position < s.to && (!ok || position < earlier) {
		r.held[s.tp] = position
	}
}

// passOver handles the error of a poll. It moves c past records that are damaged or were removed meanwhile, and returns the new
// position, or -1 if the partition cannot be read further. It returns any other error unchanged.
func (r *topicReader) passOver(c stream.Consumer, err error) (int64, error) {
	failed, ok := errors.AsType[*stream.PartitionError](err)
	if !ok {
		return -1, err
	}
	tp := failed.TopicPartition
	if damage, ok := errors.AsType[*stream.CorruptError](err); ok {
		r.report(damage)
		if damage.To <= failed.Offset {
			return -1, nil
		}
		return damage.To, c.Seek(tp, damage.To)
	}
	if errors.Is(err, stream.ErrOffsetOutOfRange) && c.SeekToStart(tp) == nil {
		if start, _ := c.Position(tp); start > failed.Offset {
			r.out.Notef("%s: offsets %d to %d were removed before they were read", tp, failed.Offset, start-1)
			return start, nil
		}
	}
	return -1, err
}

func (r *topicReader) report(err error) {
	if !r.noted[err.Error()] {
		r.noted[err.Error()] = true
		r.failed.add(err)
		r.out.Notef("skipped: %v", err)
	}
}

func (r *topicReader) send(rs []stream.Record) error {
	records := make([]Record, len(rs))
	for i := range rs {
		records[i] = RecordOf(&rs[i])
	}
	return r.sendRecords(records)
}

func (r *topicReader) sendRecords(records []Record) (enough error) {
	if r.req.Max != nil && int64(len(records)) >= *r.req.Max-r.sent {
		records, enough = records[:*r.req.Max-r.sent], errEnough
	}
	r.sent += int64(len(records))
	if err := r.out.Send(records); err != nil {
		return err
	}
	return enough
}

// follow sends new records as they arrive, starting at the end of each span in added. first has the partitions that are known so far.
// Unless the request names one partition, follow also picks up partitions that appear later.
func (r *topicReader) follow(ctx context.Context, t *broker.Topic, first []*broker.Partition, added []span) error {
	wait := 500 * time.Millisecond
	if r.req.Idle > 0 {
		wait = min(wait, r.req.Idle)
	}
	c, err := r.newConsumer(ctx, wait)
	if err != nil {
		return err
	}
	defer c.Close(context.WithoutCancel(ctx))
	_ = r.consumer.Unsubscribe() // closes its cursor
	known := map[*broker.Partition]bool{}
	for _, p := range first {
		known[p] = true
	}
	var searched time.Time
	for last := time.Now(); r.req.Idle <= 0 || time.Since(last) < r.req.Idle; added = nil {
		if r.req.Partition == nil && time.Since(searched) >= wait {
			searched = time.Now()
			found, err := r.newPartitions(t, known)
			if err != nil {
				return err
			}
			added = append(added, found...)
		}
		if err := assignBehind(c, added); err != nil {
			return err
		}
		if len(known) == 0 { // a poll needs a partition
			if !chans.Sleep(ctx, wait) {
				return ctx.Err()
			}
			continue
		}
		rs, err := c.Poll(ctx, pollRecords)
		if err != nil {
			_, err = r.passOver(c, err)
		} else if len(rs) > 0 {
			err, last = r.send(rs), time.Now()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// newPartitions returns an empty span for each partition that has been added or has come into use, and notes it in known.
func (r *topicReader) newPartitions(t *broker.Topic, known map[*broker.Partition]bool) (found []span, err error) {
	internals.Broker(r.e).Catalog.FollowWriterIfDue()
	if t.Deleted() {
		return nil, t.Partition(0).DeletedError()
	}
	if len(known) == t.PartitionCount() {
		return nil, nil
	}
	for _, p := range coveredPartitions(t) {
		if !known[p] {
			known[p] = true
			found = append(found, span{tp: p.TopicPartition()})
		}
	}
	return found, nil
}

// assignBehind adds partitions to the assignment, each at the end of its span.
func assignBehind(c stream.Consumer, spans []span) error {
	if len(spans) == 0 {
		return nil
	}
	tps := c.Assignment()
	for _, s := range spans {
		tps = append(tps, s.tp)
	}
	err := c.Assign(tps...)
	for i := 0; err == nil && i < len(spans); i++ {
		err = c.Seek(spans[i].tp, max(spans[i].from, spans[i].to))
	}
	return err
}
