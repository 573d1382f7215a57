package crash

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A timeSource produces each row of a plan once, at its arrival or as soon after it as the faults allow.
type timeSource struct {
	plan      *timePlan
	rows      []timeRow
	target    atomic.Pointer[timeTarget]
	producers sync.WaitGroup
	isOverdue atomic.Bool // a row has taken longer than the plan's slack
}

// A timeTarget is an engine until its crash.
type timeTarget struct {
	eng      *stream.Engine
	replaced chan struct{}
}

func (s *timeSource) setEngine(eng *stream.Engine) {
	if old := s.target.Swap(&timeTarget{eng, make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// untilNext returns the time to the next arrival, and false if there is none.
func (s *timeSource) untilNext() (wait time.Duration, ok bool) {
	for _, row := range s.rows {
		if left := time.Until(row.arrival); left > 0 && (!ok || left < wait) {
			wait, ok = left, true
		}
	}
	return wait, ok
}

// start starts a producer for each partition.
func (s *timeSource) start(ctx context.Context) {
	lanes := map[timeLane][]timeRow{}
	for _, row := range s.rows {
		lanes[row.lane()] = append(lanes[row.lane()], row)
	}
	for _, rows := range lanes {
		s.producers.Go(func() { s.feed(ctx, rows) })
	}
}

func (s *timeSource) feed(ctx context.Context, rows []timeRow) {
	for sent := 0; sent < len(rows) && kit.Pause(ctx, time.Until(rows[sent].arrival)); {
		due := rows
		if end := slices.IndexFunc(rows, func(row timeRow) bool { return row.arrival.After(time.Now()) }); end >= 0 {
			due = rows[:end]
		}
		target := s.target.Load()
		if err := s.store(ctx, target.eng, due); err != nil {
			select {
			case <-target.replaced:
			case <-time.After(200 * time.Millisecond):
			}
			continue
		}
		if time.Since(rows[sent].arrival) > s.plan.slack {
			s.isOverdue.Store(true)
		}
		sent = len(due)
	}
}

// store appends as one batch those of a partition's rows that it lacks. It does that as a server does for a Kafka client, since a
// stream.Producer refuses a Timestamp of -1.
func (s *timeSource) store(ctx context.Context, eng *stream.Engine, rows []timeRow) error {
	tp := stream.TopicPartition{Topic: s.plan.inputs[rows[0].Input].topic, Partition: int32(rows[0].partition)}
	partition, err := internals.Broker(eng).Catalog.Partition(tp)
	if err != nil {
		return err
	}
	log, err := partition.Log()
	if err != nil {
		return err
	}
	if _, end, _ := log.Bounds(); int(end) < len(rows) {
		var b batch.Builder
		b.Reset(nil)
		for _, row := range rows[end:] {
			b.Append(row.timestamp.UnixMilli(), []byte(row.key), row.value(), nil)
		}
		if _, err := log.Append(b.Seal(batch.NoProducer())); err != nil {
			return err
		}
	}
	return log.WaitDurable(ctx, int64(len(rows)))
}

func (row timeRow) value() []byte {
	switch row.kind {
	case timeIsTombstone:
		return nil
	case timeIsEmpty:
		return []byte("{}")
	}
	value, _ := json.Marshal(row.timeEvent) // it has only numbers and a time
	return value
}

// describe lists the rows for the report of a failure.
func (s *timeSource) describe() (text []byte) {
	for _, row := range s.rows {
		text = fmt.Appendf(text, "%s %s/%d %s %s\n",
			row.arrival.UTC().Format(time.StampMilli), s.plan.inputs[row.Input].topic, row.partition, row.key, row.value())
	}
	return text
}
