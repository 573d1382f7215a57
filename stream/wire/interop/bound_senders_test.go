package interop

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// These are the producers of bound_test.go. None has a setting that bears on delivery.

// keyed is a record without spaces.
type keyed struct{ key, value string }

// sendFunc sends records with one call, and returns the values that the client reports as failed. It is safe for concurrent use.
type sendFunc func(topic string, records []keyed) (failed []string)

// sharedProducers return a Go client's producer.
var sharedProducers = map[string]func(r *run) sendFunc{
	"franz-go": func(r *run) sendFunc {
		cl := kit.Must(kgo.NewClient(kgo.SeedBrokers(r.addr)))(r)
		r.Cleanup(cl.Close)
		return func(topic string, records []keyed) (failed []string) {
			var all []*kgo.Record
			for _, record := range records {
				all = append(all, &kgo.Record{Topic: topic, Key: []byte(record.key), Value: []byte(record.value)})
			}
			for _, result := range cl.ProduceSync(r.ctx, all...) {
				if result.Err != nil {
					failed = append(failed, string(result.Record.Value))
				}
			}
			return failed
		}
	},
	"sarama": func(r *run) sendFunc {
		config := sarama.NewConfig()
		config.Producer.Return.Successes = true // a SyncProducer demands it
		p := kit.Must(sarama.NewSyncProducer([]string{r.addr}, config))(r)
		r.Cleanup(func() { kit.Check(r, p.Close()) })
		return func(topic string, records []keyed) (failed []string) {
			var all []*sarama.ProducerMessage
			for _, record := range records {
				all = append(all, &sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(record.key), Value: sarama.StringEncoder(record.value)})
			}
			errs, _ := p.SendMessages(all).(sarama.ProducerErrors)
			for _, err := range errs {
				failed = append(failed, string(err.Msg.Value.(sarama.StringEncoder)))
			}
			return failed
		}
	},
	"kafka-go": func(r *run) sendFunc {
		// Without a balancer, a key has no partition. The default BatchTimeout would make each call take a second. The transport is only
		// not shared with other tests.
		transport := new(kafkago.Transport)
		w := &kafkago.Writer{Addr: kafkago.TCP(r.addr), Balancer: new(kafkago.Hash), BatchTimeout: 10 * time.Millisecond, Transport: transport}
		r.Cleanup(func() {
			kit.Check(r, w.Close())
			transport.CloseIdleConnections()
		})
		return func(topic string, records []keyed) (failed []string) {
			var all []kafkago.Message
			for _, record := range records {
				all = append(all, kafkago.Message{Topic: topic, Key: []byte(record.key), Value: []byte(record.value)})
			}
			err := w.WriteMessages(r.ctx, all...)
			each, _ := err.(kafkago.WriteErrors)
			for i, record := range records {
				if err != nil && (each == nil || each[i] != nil) {
					failed = append(failed, record.value)
				}
			}
			return failed
		}
	},
}

// sendingPrograms take a topic, read lines of a key and a value, and print the values that have failed.
var sendingPrograms = map[string][]string{
	"librdkafka":   append(python("bound/send.py"), "librdkafka"),
	"kafka-python": append(python("bound/send.py"), "kafka-python"),
	"kafkajs":      {"node", "bound/send.js"},
	"java":         java("bound/Send.java"),
}

// sendAll sends records to the run's topic with any client, ten at a time. It returns the values that have failed.
func (r *run) sendAll(client string, records []keyed) (failed []string) {
	if newProducer := sharedProducers[client]; newProducer != nil {
		send := newProducer(r)
		for some := range slices.Chunk(records, 10) {
			failed = append(failed, send(r.topic, some)...)
		}
		return failed
	}

	var lines []string
	for _, record := range records {
		lines = append(lines, record.key+" "+record.value)
	}
	kit.Must(os.ReadDir("testdata/bound"))(r) // for the test cache
	cmd := r.command(r.ctx, append(slices.Clone(sendingPrograms[client]), r.topic))
	cmd.Stdin = strings.NewReader(strings.Join(lines, "\n"))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		r.Fatalf("%v: %.8000s", err, &stderr)
	}
	return strings.Fields(string(output))
}
