package interop

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// bulkSenders send values to partition 0 without waiting in between. They are idempotent if the client can be, and have batches of ten
// records and enough retries.
var bulkSenders = map[string]func(r *run, values []string) error{
	"franz-go": func(r *run, values []string) error {
		cl := newKgo(r, kgo.ProducerBatchMaxBytes(1200), kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }), kgo.MetadataMinAge(20*time.Millisecond))
		var records []*kgo.Record
		for _, value := range values {
			records = append(records, kgo.StringRecord(value))
		}
		return cl.ProduceSync(r.ctx, records...).FirstErr()
	},
	"sarama": func(r *run, values []string) error {
		c := saramaConfig()
		c.Producer.Idempotent = true
		c.Producer.RequiredAcks = sarama.WaitForAll
		c.Producer.Flush.MaxMessages = 10
		c.Net.MaxOpenRequests = 1
		p := kit.Must(sarama.NewSyncProducer([]string{r.addr}, c))(r)
		var messages []*sarama.ProducerMessage
		for _, value := range values {
			messages = append(messages, &sarama.ProducerMessage{Topic: r.topic, Value: sarama.StringEncoder(value)})
		}
		return errors.Join(p.SendMessages(messages), p.Close())
	},
	"kafka-go": func(r *run, values []string) error {
		w := &kafkago.Writer{
			Addr: kafkago.TCP(r.addr), Topic: r.topic, RequiredAcks: kafkago.RequireAll, BatchSize: 10, MaxAttempts: 200,
		}
		var messages []kafkago.Message
		for _, value := range values {
			messages = append(messages, kafkago.Message{Value: []byte(value)})
		}
		return errors.Join(w.WriteMessages(r.ctx, messages...), w.Close())
	},
	"librdkafka": func(r *run, values []string) error {
		if *clientsDir == "" {
			r.Skip("needs -clients")
		}
		cmd := exec.CommandContext(r.ctx, "kcat", "-P", "-b", r.addr, "-t", r.topic,
			"-X", "enable.idempotence=true", "-X", "batch.num.messages=10")
		cmd.Stdin = strings.NewReader(strings.Join(values, "\n"))
		if output, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, output)
		}
		return nil
	},
}

// Each client retries what a full topic refuses, so that all records arrive once and in order. The reader commits only after a refusal.
func TestClientsAtABound(t *testing.T) {
	var values []string
	for i := range 80 {
		values = append(values, fmt.Sprintf("%0100d", i))
	}
	for name, send := range bulkSenders {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), *patience)
			defer cancel()
			eng := kit.Must(stream.OpenMemory(nil))(t)
			t.Cleanup(func() { kit.Check(t, eng.Close()) })
			kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{MaxBacklogBytes: 1500}))
			ln := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
			kit.Must(wire.Serve(eng, ln, nil))(t)
			r := &run{t, broker{addr: ln.Addr().String()}, ctx, "t"}

			go commitAfterRefusals(ctx, eng)
			kit.Check(t, send(r, values))
			kit.Eq(t, "records were refused", eng.Metrics().ByTopic["t"].Refused > 0, true)
			holds(strings.Join(values, " "))(r)
		})
	}
}

// commitAfterRefusals makes room in the topic "t" whenever it has refused records, until ctx ends.
func commitAfterRefusals(ctx context.Context, eng *stream.Engine) {
	partition := stream.TopicPartition{Topic: "t"}
	var seen int64
	for ctx.Err() == nil {
		<-time.After(20 * time.Millisecond)
		refused := eng.Metrics().ByTopic["t"].Refused
		if ends, err := eng.Admin().EndOffsets(ctx, partition); err == nil && refused > seen {
			seen = refused
			_ = eng.Admin().SetOffsets(ctx, "g", stream.Offsets{partition: {Offset: ends[partition].Offset}})
		}
	}
}
