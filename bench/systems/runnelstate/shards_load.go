package runnelstate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// loadInterval is the time between two events of the live load.
const loadInterval = time.Millisecond

// An answer is the output for an event of the live load. It has the event's key, so its partition tells the shard.
type answer struct{ Event, Instance int }

func (f fleet) answers() state.Output[answer] {
	return state.Output[answer]{Topic: f.Name + "-answers"}
}

// A trip lasts from when an event was due until its committed answer was read.
type trip struct {
	shard     int32
	instance  int
	due, read time.Time
}

// A load sends events at a fixed pace, whether or not they are answered.
type load struct {
	fleet
	client    stream.Client
	began     time.Time
	shouldEnd atomic.Bool
	total     atomic.Int64 // of the events; it is set before the last one is sent
	trips     []trip
}

// underLoad calls work while events are sent. It returns their trips in the order of each shard, and fails unless each has one answer.
func (f fleet) underLoad(ctx context.Context, client stream.Client, work func(context.Context) error) ([]trip, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	l := &load{fleet: f, client: client, began: time.Now()}
	var running sync.WaitGroup
	for _, part := range []func(context.Context) error{l.send, l.receive, work} {
		running.Go(func() {
			defer l.shouldEnd.Store(true)
			if err := part(ctx); err != nil {
				fail(err)
			}
		})
	}
	running.Wait()
	return l.trips, context.Cause(ctx)
}

func (l *load) due(event int) time.Time { return l.began.Add(time.Duration(event) * loadInterval) }

func (l *load) send(ctx context.Context) error {
	producer, err := l.client.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	for i := 0; l.total.Load() == 0; i++ {
		time.Sleep(time.Until(l.due(i)))
		if l.shouldEnd.Load() {
			l.total.Store(int64(i + 1))
		}
		producer.Produce(ctx, l.event(l.Row.Records+i).Keyed(l.Name), nil)
	}
	return errors.Join(producer.Flush(ctx), producer.Close(ctx))
}

func (l *load) receive(ctx context.Context) error {
	consumer, err := readCommitted(ctx, l.client, l.answers().Topic)
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	isAnswered := map[int]bool{}
	for l.total.Load() == 0 || int64(len(l.trips)) < l.total.Load() {
		records, err := consumer.Poll(ctx, 0)
		if err != nil {
			return err
		}
		now := time.Now()
		for _, r := range records {
			var a answer
			if err := json.Unmarshal(r.Value, &a); err != nil {
				return err
			}
			if isAnswered[a.Event] {
				return fmt.Errorf("verify: event %d has two answers", a.Event)
			}
			isAnswered[a.Event] = true
			l.trips = append(l.trips, trip{shard: r.Partition, instance: a.Instance, due: l.due(a.Event), read: now})
		}
	}
	return nil
}

// A stage lasts until the next one begins. It has a figure for the shards that change their owner in it, and one for the others.
type stage struct {
	began         time.Time
	moved, stayed harness.Metric
}

// pausesOf returns the longest trip for each figure. A trip belongs to the stage in which it was due, and a move to all that it overlaps.
func pausesOf(trips []trip, stages []stage) harness.Sample {
	stageAt := func(at time.Time) int {
		next, _ := slices.BinarySearchFunc(stages, at, func(s stage, at time.Time) int { return s.began.Compare(at) })
		return next - 1
	}
	type shardInStage struct {
		shard int32
		stage int
	}
	hasMoved := map[shardInStage]bool{}
	previous := map[int32]trip{}
	for _, t := range trips {
		if before, ok := previous[t.shard]; ok && before.instance != t.instance {
			for i := stageAt(t.due); i <= stageAt(t.read); i++ {
				hasMoved[shardInStage{t.shard, i}] = true
			}
		}
		previous[t.shard] = t
	}

	pauses := harness.Sample{}
	for _, t := range trips {
		i := stageAt(t.due)
		if i < 0 {
			continue
		}
		figure := stages[i].stayed
		if hasMoved[shardInStage{t.shard, i}] {
			figure = stages[i].moved
		}
		pauses[figure] = max(pauses[figure], float64(t.read.Sub(t.due)))
	}
	return pauses
}
