package crash

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldShards names the directory of a killed engine with two processors. "whole" has two shards, each with open windows and timers.
// "half" had the same, and its split into four has not finished. The topic oldExports has the export with which to repeat the split.
// The first archive has the number firstWithShards.
const (
	oldShards       = "shards"
	firstWithShards = 22

	oldExports = "exports"
)

var oldShardKeys = []string{"a", "b", "c", "d", "e", "f", "g", "h"}

// newOldShards adds each amount to the total, the hour and the timer of its key. What fires becomes a line in the topic of its Name.
func newOldShards(t *testing.T, c stream.Client, config state.Config, count int) *state.Shards {
	config.Topic.Partitions = 4
	config.Logger = slog.New(slog.DiscardHandler)
	lines := state.Output[string]{Topic: config.Name}
	hours := state.Window[int]{Name: "hours", Size: time.Hour}
	return kit.Must(state.NewShards(c, config, count, func(p *state.Processor) {
		oldAmounts.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
			total, _ := oldTotals.Get(tx, r.Key)
			oldTotals.Put(tx, r.Key, total+r.Value)
			hours.Add(tx, r.Key, r.Time, func(sum *int) { *sum += r.Value })
			oldSilence.Set(tx, r.Key, r.Time.Add(30*time.Minute), total+r.Value)
			return nil
		})
		hours.Handle(p, func(_ context.Context, tx *state.Tx, hour state.Windowed[int]) error {
			lines.Produce(tx, "", timeLine(hour.Key, "hour", hour.Value))
			return nil
		})
		oldSilence.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[int]) error {
			lines.Produce(tx, "", timeLine(due.Key, "timer", due.Value))
			return nil
		})
	}))(t)
}

func splitOldShards(t *testing.T, c stream.Client, export string) error {
	options := state.ImportOptions{Replace: true, Shards: 4, ByKey: []string{oldTotals.Name, "hours", oldSilence.Name}}
	_, err := state.Import(t.Context(), c, "half", strings.NewReader(export), options)
	return err
}

// makeOldShardsDir gives each key its index as an amount, and leaves a further amount of the first key unhandled.
func makeOldShardsDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		send := func(key string, amount int) {
			streamtest.ProduceRecords(t, c, oldAmounts.Topic, stream.Record{Key: []byte(key), Value: fmt.Append(nil, amount)})
		}
		streamtest.CreateTopic(t, c, oldAmounts.Topic, 4)
		for i, key := range oldShardKeys {
			send(key, i)
		}
		for _, name := range []string{"whole", "half"} {
			shards := newOldShards(t, c, state.Config{Name: name}, 2)
			stop := streamtest.Go(t, shards.Run)
			kit.Check(t, shards.CatchUp(t.Context()))
			stop()
		}
		send(oldShardKeys[0], 100)

		var export strings.Builder
		kit.Check(t, state.Export(t.Context(), c, "half", &export, state.ExportOptions{}))
		streamtest.CreateTopic(t, c, oldExports, 1)
		streamtest.Produce(t, c, oldExports, export.String())

		// The split ends at an entry of the last shard that is too large, so the other shards have their new records.
		small := stream.TopicConfig{Config: map[string]string{"max.message.bytes": "2000"}}
		kit.Must(c.Admin().EnsureTopic(t.Context(), "_runnel_state.half", small))(t)
		key := "large"
		for stream.KeyPartitioner().Partition(&stream.Record{Key: []byte(key)}, 4) != 3 {
			key += "r"
		}
		const end = `{"end":`
		tooLarge := fmt.Sprintf(`{"table":"totals","key":%q,"text":"%4000s"}`+"\n", key, "")
		kit.Says(t, splitOldShards(t, c, strings.Replace(export.String(), end, tooLarge+end, 1)), stream.ErrRecordTooLarge, "repeat it")
	})
}

func openOldShards(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		kit.Says(t, newOldShards(t, c, state.Config{Name: "whole"}, 4).Run(ctx), stream.ErrInvalidConfig, "2 shards")
		misplacing := state.Config{Name: "whole", Partitioner: stream.CRC32Partitioner()}
		kit.Says(t, newOldShards(t, c, misplacing, 2).Run(ctx), stream.ErrInvalidConfig, "Config.Partitioner")
		finishOldShards(t, c, "whole", 2)

		kit.Contains(t, fmt.Sprint(state.Export(t.Context(), c, "half", new(strings.Builder), state.ExportOptions{})), "has not finished")
		kit.Check(t, splitOldShards(t, c, string(streamtest.ReadAll(t, c, oldExports)[0].Value)))
		finishOldShards(t, c, "half", 4)
	})
}

// finishOldShards checks that each key has its total in its shard, and that each window and timer fires once.
func finishOldShards(t *testing.T, c stream.Client, name string, count int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	shards := newOldShards(t, c, state.Config{Name: name}, count)
	defer streamtest.Go(t, shards.Run)()
	kit.Check(t, shards.Drain(ctx))

	var got, want []string
	for i, sum := range []int{100, 1, 2, 3, 4, 5, 6, 7} {
		key := oldShardKeys[i]
		want = append(want, timeLine(key, "total", sum), timeLine(key, "hour", sum), timeLine(key, "timer", sum))
		kit.Check(t, shards.For(key).View(ctx, func(v *state.View) error {
			total, _ := oldTotals.Get(v, key)
			got = append(got, timeLine(key, "total", total))
			return nil
		}))
	}
	for _, r := range streamtest.ReadAll(t, c, name) {
		got = append(got, kit.Must(strconv.Unquote(string(r.Value)))(t))
	}
	kit.Eq(t, "F15: the extra and missing results of "+name, differingLines(got, want), nil)
}
