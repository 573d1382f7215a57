package web_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// runShards starts an instance of a processor that is stuck on the value 0.
func runShards(t *testing.T, c stream.Client, address string, count int) (s *state.Shards, stop func()) {
	config := state.Config{Name: "meter", Address: address, Logger: slog.New(slog.DiscardHandler)}
	s = kit.Must(state.NewShards(c, config, count, func(p *state.Processor) {
		state.Input[int]{Topic: "events", Keyless: true}.Handle(p, func(_ context.Context, _ *state.Tx, r state.Record[int]) error {
			if r.Value == 0 {
				return errors.New("no plan")
			}
			return nil
		})
	}))(t)
	stop = streamtest.Go(t, s.Run)
	kit.Check(t, s.CatchUp(t.Context()))
	time.Sleep(10 * time.Second)
	return s, stop
}

func sendToShard(t *testing.T, eng *stream.Engine, partition int32, values ...string) {
	producer := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	for _, value := range values {
		kit.Must(producer.ProduceSync(t.Context(), &stream.Record{Topic: "events", Partition: partition, Value: []byte(value)}))(t)
	}
	kit.Check(t, producer.Close(t.Context()))
	time.Sleep(2 * time.Second)
}

// Each page has the sums of all shards, and each shard's owner and lag, whether its program has some of them or none.
func TestShardsOnSeveralInstances(t *testing.T) {
	kit.Slow(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "events", 6)
		var instances []http.Handler
		for i := range 3 {
			c := connect(t, eng)
			runShards(t, c, fmt.Sprint("host-", i), 3)
			instances = append(instances, localPage(c, nil))
		}
		for partition := range int32(3) {
			sendToShard(t, eng, partition, "bad")
		}
		sendToShard(t, eng, 5, "0", "1", "1", "1")
		reader := connect(t, eng)
		streamtest.Go(t, kit.Must(state.New(reader, state.Config{Name: "meter", ReadOnly: true}))(t).Run)
		time.Sleep(5 * time.Second)

		others := []http.Handler{localPage(eng, nil), localPage(connect(t, eng), nil), localPage(reader, nil)}
		for _, h := range slices.Concat(instances, others) {
			shows(t, read(t, h, "?processor=meter"), "Shards 3 Lag 4", "Dead letters 3", "Records of state Clock 2 ")
			shows(t, get(t, h, "?processor=meter"), `<progress value="4" max="4"`)
			shows(t, read(t, h, "?list=processors"), " 4 0 3 ")
		}
		for _, h := range others {
			shows(t, read(t, h, "?processor=meter"), "host-0", "host-1", "host-2", "Owner other instances")
		}
		for _, h := range instances {
			card := read(t, h, "?")
			shows(t, card, "this instance, for 1 of 3 shards")
			kit.Eq(t, "a part passes for the sum", strings.Contains(card, "Dead letters") && !strings.Contains(card, "Dead letters 3"), false)
		}
	})
}

// Among many shards, the one that is stuck or furthest behind comes first.
func TestShardsWithAHotOne(t *testing.T) {
	kit.Slow(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		count := kit.Size(18, 256)
		_, stop := runShards(t, eng, "host", count)
		sendToShard(t, eng, 17, "0", "1")
		h := localPage(eng, nil)
		shows(t, read(t, h, "?processor=meter"), "Records of state Clock 17 stuck on events-17 offset 0 this instance 2 ", fmt.Sprint("Show all ", count))
		stop()
		sendToShard(t, eng, 16, "1", "1", "1")
		shows(t, read(t, h, "?processor=meter"), "Records of state Clock 16 stopped none 3 ", "17 stopped none 2 ")
		kit.Eq(t, "first rows", strings.Count(read(t, h, "?processor=meter"), "stopped none"), 16)
		kit.Eq(t, "all rows", strings.Count(read(t, h, "?processor=meter&shards=all"), "stopped none"), count)
	})
}

// The pages of a table have each entry once, also where one ends among the shards of a key.
func TestShardsWithTheSameKeys(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		const shards, keys = 3, 100
		s, _ := runShards(t, eng, "", shards)
		for i, p := range s.All() {
			update(t, p, func(tx *state.Tx) {
				for key := range keys {
					totals.Put(tx, fmt.Sprintf("k%03d", key), key*shards+i)
				}
			})
		}
		var want []string
		for i := range shards * keys {
			want = append(want, fmt.Sprint(i))
		}
		for _, options := range []*web.Options{nil, {ShowState: true, Hide: func(*stream.Record) {}}} {
			h := localPage(eng, options)
			kit.Eq(t, "values", collect(t, h, "?processor=meter&table=totals", excerpts), want)
			shows(t, read(t, h, "?processor=meter&key=k001"), "k001 shard 0 3", "k001 shard 2 5")
			records := read(t, h, query("topic", "_runnel_state.meter", "search", "records", "key", "k001"))
			kit.Eq(t, "records of a key", strings.Count(records, "table totals: k001"), shards)
		}
	})
}
