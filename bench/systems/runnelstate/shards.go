package runnelstate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
)

// scriptTimeout fails a script that hangs.
const scriptTimeout = 15 * time.Minute

// A fleet is the instances of a processor in a row of the suite catalog.Shards. Its Name is that of the processor and of its input.
type fleet struct {
	Row                catalog.Row
	Name, Dir, Address string
}

// MeasureShards is the script of a processor with shards.
func MeasureShards(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (harness.Sample, error) {
	f := fleet{Row: r, Name: c.Name(), Dir: c.Dir, Address: c.Address}
	if r.Kind == catalog.Events {
		return f.measureRate(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, scriptTimeout+10*d)
	defer cancel()
	if r.Headline == harness.PeakMemory {
		return f.measureMemory(ctx, d)
	}
	return f.measurePauses(ctx, d)
}

// MeasureOneShard is the script of the same handlers without shards, on one partition and in one instance.
func MeasureOneShard(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (harness.Sample, error) {
	if r.JobTime > 0 { // all events would take a minute, at the same rate
		r.Records = max(r.Records/r.Shards, 1)
	}
	r.Shards = 1
	r.Instances.Count = 1
	return MeasureShards(ctx, r, c, d)
}

// RemoveFromKafka deletes the topics and the group of those scripts.
func RemoveFromKafka(ctx context.Context, c store.Config) error {
	client, err := cluster.Connect(ctx, []string{c.Address}, nil)
	if err != nil {
		return err
	}
	defer client.Close()
	topics, err := client.Admin().Topics(ctx)
	for _, topic := range topics {
		if strings.Contains(topic.Name, c.Name()) {
			err = errors.Join(err, client.Admin().DeleteTopic(ctx, topic.Name))
		}
	}
	if groupErr := client.Admin().DeleteGroup(ctx, c.Name()); !errors.Is(groupErr, stream.ErrUnknownGroup) {
		err = errors.Join(err, groupErr)
	}
	return err
}

func (f fleet) connect(ctx context.Context) (stream.Client, error) {
	if f.Row.Transport == store.Server {
		return cluster.Connect(ctx, []string{f.Address}, nil)
	}
	return stream.Open(filepath.Join(f.Dir, "log"), nil)
}

func (f fleet) input() state.Input[usage.Event] {
	input := events
	input.Topic = f.Name
	return input
}

// config has a clock that stands still without events, as that of newProcessor does.
func (f fleet) config(instance int) state.Config {
	address := fmt.Sprint("instance-", instance)
	return state.Config{
		Name: f.Name, Dir: filepath.Join(f.Dir, address), Address: address, Strict: true, Idle: -1, Logger: slog.New(slog.DiscardHandler),
	}
}

// fill creates the input with a backlog.
func (f fleet) fill(ctx context.Context, event func(i int) usage.Event) (err error) {
	client, err := f.connect(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.Close()) }()
	if err := client.Admin().CreateTopic(ctx, f.Name, stream.TopicConfig{Partitions: f.Row.Shards}); err != nil {
		return err
	}
	return usage.Produce(ctx, client, f.Row.Records, func(i int) *stream.Record { return event(i).Keyed(f.Name) })
}

// awaitSpread returns when so many instances own all shards, in parts that are as equal as they can be.
func (f fleet) awaitSpread(ctx context.Context, admin stream.Admin, instances int) error {
	if instances == 1 {
		return nil
	}
	return pollUntil(ctx, func() (bool, error) {
		groups, err := admin.Groups(ctx, f.Name)
		if err != nil || groups[0].State != "Stable" || len(groups[0].Members) != instances {
			return false, err
		}
		owned := make([]int, instances)
		all := 0
		for i, member := range groups[0].Members {
			for _, tp := range member.Assignment {
				if tp.Topic == f.Name {
					owned[i]++
					all++
				}
			}
		}
		return all == f.Row.Shards && slices.Max(owned)-slices.Min(owned) <= 1, nil
	})
}

func pollUntil(ctx context.Context, isDone func() (bool, error)) error {
	for {
		if done, err := isDone(); done || err != nil {
			return err
		}
		if !chans.Sleep(ctx, 200*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// A bill is the output for a minute that has closed. A handler runs again if a rebalance aborts its commit, so only an output counts once.
type bill struct {
	Start int64
	usage.Sum
}

func (f fleet) bills() state.Output[bill] { return state.Output[bill]{Topic: f.Name + "-bills"} }

// newShards returns an instance with the handlers of a row of rates or of memory.
func (f fleet) newShards(ctx context.Context, client stream.Client, config state.Config) (*state.Shards, error) {
	if !f.Row.Meter {
		return state.NewShards(client, config, f.Row.Shards, func(p *state.Processor) { f.input().Handle(p, f.sumSlowly) })
	}
	bills := f.bills()
	if _, err := client.Admin().EnsureTopic(ctx, bills.Topic, stream.TopicConfig{Partitions: 1}); err != nil {
		return nil, err
	}
	return state.NewShards(client, config, f.Row.Shards, func(p *state.Processor) {
		f.input().Handle(p, meter)
		minutes.Handle(p, func(_ context.Context, tx *state.Tx, closed state.Windowed[usage.Sum]) error {
			bills.Produce(tx, closed.Key, bill{closed.Start.UnixMilli(), closed.Value})
			return nil
		})
	})
}

func (f fleet) sumSlowly(ctx context.Context, tx *state.Tx, r state.Record[usage.Event]) error {
	if usage.Compute(uint64(r.Value.At), f.Row.Steps) == 0 { // the compiler may drop a result that nothing uses
		return errors.New("the event has no time")
	}
	time.Sleep(f.Row.JobTime)
	return sum(ctx, tx, r)
}

// verify checks the state of all shards, and the bills.
func (f fleet) verify(ctx context.Context, client stream.Client, shards []*state.Processor) error {
	var results usage.Results
	for _, p := range shards {
		if err := p.View(ctx, func(v *state.View) error {
			addState(&results, v)
			return nil
		}); err != nil {
			return fmt.Errorf("verify: %w", err)
		}
	}
	if f.Row.Meter {
		if err := f.addBills(ctx, client, &results); err != nil {
			return fmt.Errorf("verify: %w", err)
		}
	}
	return results.Verify(f.Row)
}

// addBills reads up to a record of its own, since the topic ends with a marker, which no poll returns.
func (f fleet) addBills(ctx context.Context, client stream.Client, results *usage.Results) error {
	producer, err := client.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)
	end, err := producer.ProduceSync(ctx, &stream.Record{Topic: f.bills().Topic})
	if err != nil {
		return err
	}
	consumer, err := readCommitted(ctx, client, end.Topic)
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	for record, err := range consumer.Records(ctx) {
		if err != nil || record.Offset == end.Offset {
			return err
		}
		var b bill
		if err := json.Unmarshal(record.Value, &b); err != nil {
			return err
		}
		results.AddMinute(string(record.Key), b.Start, b.Sum)
	}
	return nil
}

func readCommitted(ctx context.Context, client stream.Client, topic string) (stream.Consumer, error) {
	return client.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{topic}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
	})
}
