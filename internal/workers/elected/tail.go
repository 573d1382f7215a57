package elected

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// tail reads one partition of a queue's own topics, and follows its leader. It is not safe for concurrent use.
type tail struct {
	site    *site
	fetcher Fetcher
	cursor  Cursor
	leader  int32 // -1: unknown
}

func (s *site) newTail(tp stream.TopicPartition, onProgress func()) (*tail, error) {
	fetcher, err := s.Cluster.NewFetcher(onProgress)
	if err != nil {
		return nil, err
	}
	return &tail{site: s, fetcher: fetcher, cursor: Cursor{TopicPartition: tp, Epoch: -1}, leader: -1}, nil
}

// newTailAtEnd returns a tail that reads only later records. For onProgress, see Cluster.NewFetcher.
func (s *site) newTailAtEnd(ctx context.Context, tp stream.TopicPartition, onProgress func()) (*tail, error) {
	ends, err := s.Cluster.Ends(ctx, stream.ReadUncommitted, tp)
	if err != nil {
		return nil, err
	}
	t, err := s.newTail(tp, onProgress)
	if err == nil {
		t.cursor.Offset = ends[tp].Offset
	}
	return t, err
}

// next waits for records, and may return none. It gives up after Options.Timeout of failures.
func (t *tail) next(ctx context.Context, isolation stream.Isolation) ([]stream.Record, error) {
	var failingSince time.Time
	for failures := 1; ; failures++ {
		if t.leader < 0 {
			if err := t.findLeader(ctx); err != nil {
				return nil, err
			}
		}
		t.fetcher.Fetch(ctx, t.leader, isolation, t.site.slowed(fetchWait), &t.cursor)
		err := t.cursor.Err
		if err == nil {
			return t.cursor.Records, nil
		}
		t.leader = -1
		if failures == 1 {
			failingSince = time.Now()
		}
		switch {
		case t.cursor.LostFrom != nil, errors.Is(err, kafka.ErrOffsetOutOfRange), needsOperator(err):
			return nil, err
		case time.Since(failingSince) > t.site.Timeout:
			return nil, fmt.Errorf("%w: %v", kafka.ErrTimeout, err)
		case !chans.Sleep(ctx, retryBackoff.After(failures)):
			return nil, kafka.ContextError(ctx)
		}
	}
}

// needsOperator reports whether an error will not pass by itself.
func needsOperator(err error) bool {
	for _, kind := range []error{
		keeper.ErrAccessDenied, kafka.ErrCorrupt, kafka.ErrUnsupported, kafka.ErrInconsistentProtocol, kafka.ErrInvalidConfig,
	} {
		if errors.Is(err, kind) {
			return true
		}
	}
	return false
}

func (t *tail) findLeader(ctx context.Context) error {
	c := &t.cursor
	found, err := t.site.Cluster.Topics(ctx, []string{c.Topic})
	if err != nil {
		return err
	}
	topic := found[c.Topic]
	if int(c.Partition) >= len(topic.Leaders) || (c.TopicID != topic.ID && c.TopicID != (meta.TopicID{})) {
		return fmt.Errorf("%w: %s has been deleted", kafka.ErrUnknownTopic, c.Topic)
	}
	t.leader = topic.Leaders[c.Partition]
	c.TopicID = topic.ID
	c.LeaderEpoch = topic.Epochs[c.Partition]
	c.IsVerified = false
	return nil
}

// stateLog implements statelog.Log.
type stateLog struct {
	*tail
	producer stream.Producer
}

// newProducer returns a producer for the queue's own topics.
func (s *site) newProducer(ctx context.Context) (stream.Producer, error) {
	return s.Cluster.NewProducer(ctx, stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), Compression: stream.CompressionSnappy, DeliveryTimeout: s.Timeout,
	})
}

func (s *site) openStateLog(ctx context.Context) (*stateLog, error) {
	t, err := s.newTail(firstOf(s.state), func() {})
	if err != nil {
		return nil, err
	}
	producer, err := s.newProducer(ctx)
	if err != nil {
		t.fetcher.Close()
		return nil, err
	}
	return &stateLog{t, producer}, nil
}

func (l *stateLog) close() {
	closeProducer(l.producer)
	l.fetcher.Close()
}

func (s *site) toState(records []stream.Record) []stream.Record {
	for i := range records {
		records[i].Topic = s.state
	}
	return records
}

func (l *stateLog) LinkBytes(ctx context.Context, wanted int) int {
	producer, ok := l.producer.(LinkProducer)
	if !ok {
		return gauge.Unlimited // A view writes nothing.
	}
	return producer.LinkBytes(ctx, firstOf(l.site.state), wanted)
}

func (l *stateLog) Append(ctx context.Context, records []stream.Record) ([]int64, error) {
	results, err := l.producer.ProduceAll(ctx, l.site.toState(records), nil)
	offsets := make([]int64, len(results))
	for i, r := range results {
		offsets[i] = r.Receipt.Offset
		if err == nil && offsets[i] < 0 {
			err = errors.New("the broker has not returned the offset")
		}
	}
	if err != nil {
		return nil, fmt.Errorf("cannot write to %s: %w", l.site.state, kafka.Certain(err))
	}
	return offsets, nil
}

func (l *stateLog) Read(ctx context.Context, from int64, isolation stream.Isolation) ([]stream.Record, int64, error) {
	if l.cursor.Offset != from {
		l.cursor.Offset = from
		l.cursor.Epoch = -1
	}
	records, err := l.next(ctx, isolation)
	return records, l.cursor.Offset, err
}

func (l *stateLog) Bounds(ctx context.Context, isolation stream.Isolation) (start, end int64, err error) {
	return l.site.bounds(ctx, isolation, firstOf(l.site.state))
}

func (l *stateLog) Trim(ctx context.Context, before int64) error {
	return l.site.Cluster.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{firstOf(l.site.state): before})
}

func (s *site) bounds(ctx context.Context, isolation stream.Isolation, tp stream.TopicPartition) (start, end int64, err error) {
	starts, err := s.Cluster.Admin().StartOffsets(ctx, tp)
	if err != nil {
		return 0, 0, err
	}
	ends, err := s.Cluster.Ends(ctx, isolation, tp)
	return starts[tp].Offset, ends[tp].Offset, err
}
