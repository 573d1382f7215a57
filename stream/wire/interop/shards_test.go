package interop

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/IBM/sarama"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	// A client sends each number below keyedRecords, with its keyOf. The programs in testdata repeat that in their scenario "keyed".
	keyedRecords, keyCount = 600, 200
	// shardCount is no power of two, so all bits of a hash matter, and so does what a client makes of its sign.
	shardCount = 3
)

var sums = state.Table[int]{Name: "sums"}

// keyOf returns keys of several lengths, with bytes that are negative in Java.
func keyOf(number int) string { return fmt.Sprint("\u00e9", number%keyCount*37) }

// A client with its default partitioner feeds a processor with shards. With another Config.Partitioner, each shard stops and names
// the client's. With that one, the same processor goes on, and counts each record once and in the shard of its key.
func TestShardsWithEachPartitioner(t *testing.T) {
	b := newBroker(t)
	for _, c := range []struct {
		name         string
		send         func(*run)
		wrong, right stream.Partitioner
		advice       string
	}{
		{"Java", keyedBy(java("JavaClient.java")), stream.CRC32Partitioner(), nil, "stream.KeyPartitioner()"},
		{"librdkafka", keyedBy(python("librdkafka.py")), nil, stream.CRC32Partitioner(), "stream.CRC32Partitioner()"},
		{"sarama", keyedBySarama, nil, stream.FNV1aPartitioner(), "stream.FNV1aPartitioner()"},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), *patience)
			defer cancel()
			r := &run{t, b, ctx, fmt.Sprintf("interop-%x-keyed", time.Now().UnixMicro())}
			conn := kit.Must(cluster.Connect(ctx, []string{b.addr}, nil))(t)
			defer conn.Close()
			streamtest.CreateTopic(t, conn, r.topic, 2*shardCount)
			c.send(r)

			stop := streamtest.Go(t, newSummer(r, conn, c.wrong).Run)
			for shard := range shardCount {
				kit.Contains(t, awaitStuck(r, conn, shard).Error(), "its key belongs to shard", c.name, c.advice)
			}
			m := conn.Metrics().Processors[r.topic]
			t.Logf("stuck with %d keys, on %s: %v", m.Keys, m.Stuck, m.StuckErr)
			stop()

			summer := newSummer(r, conn, c.right)
			defer streamtest.Go(t, summer.Run)()
			kit.Check(t, summer.CatchUp(ctx))
			wantSums(r, summer)
		})
	}
}

func keyedBy(command []string) func(*run) {
	return func(r *run) {
		if *clientsDir == "" {
			r.Skip("needs -clients")
		}
		p := &program{command: command}
		defer p.stop()
		p.play(r, "keyed")
	}
}

func keyedBySarama(r *run) {
	config := saramaConfig()
	config.Producer.Partitioner = sarama.NewConfig().Producer.Partitioner
	var messages []*sarama.ProducerMessage
	for n := range keyedRecords {
		messages = append(messages,
			&sarama.ProducerMessage{Topic: r.topic, Key: sarama.StringEncoder(keyOf(n)), Value: sarama.StringEncoder(fmt.Sprint(n))})
	}
	kit.Check(r, saramaProducer(r, config).SendMessages(messages))
}

// newSummer returns a processor that adds up the numbers of each key. It has the name of the topic.
func newSummer(r *run, conn stream.Client, partitioner stream.Partitioner) *state.Shards {
	config := state.Config{Name: r.topic, Partitioner: partitioner, Logger: slog.New(slog.DiscardHandler)}
	return kit.Must(state.NewShards(conn, config, shardCount, func(p *state.Processor) {
		state.Input[int]{Topic: r.topic}.Handle(p, func(_ context.Context, tx *state.Tx, number state.Record[int]) error {
			sum, _ := sums.Get(tx, number.Key)
			sums.Put(tx, number.Key, sum+number.Value)
			return nil
		})
	}))(r)
}

func awaitStuck(r *run, conn stream.Client, shard int) (cause error) {
	eventually(r, fmt.Sprint("shard ", shard, " is stuck"), true, func() bool {
		if shards := conn.Metrics().Processors[r.topic].Shards; shard < len(shards) {
			cause = shards[shard].StuckErr
		}
		return cause != nil
	})
	return cause
}

func wantSums(r *run, summer *state.Shards) {
	got, want := map[string]int{}, map[string]int{}
	for n := range keyedRecords {
		want[keyOf(n)] += n
	}
	for i, shard := range summer.All() {
		kit.Check(r, shard.View(r.ctx, func(v *state.View) error {
			for key, sum := range sums.Scan(v, state.Range{}) {
				if summer.For(key) != shard {
					return fmt.Errorf("shard %d has the key %q of another", i, key)
				}
				got[key] = sum
			}
			return nil
		}))
	}
	kit.Eq(r, "sums", got, want)
}
