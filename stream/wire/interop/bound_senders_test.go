package interop

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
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

// goProducers return a Go client's producer.
var goProducers = map[string]func(r *run) sendFunc{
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

// sendingPrograms read lines of a topic with pairs of a key and a value, and send each line without waiting. For each record they print
// its topic, its value, and "ok" or "failed".
var sendingPrograms = map[string][]string{
	"librdkafka":   append(python("bound/send.py"), "librdkafka"),
	"kafka-python": append(python("bound/send.py"), "kafka-python"),
	"kafkajs":      {"node", "bound/send.js"},
	"java":         java("bound/Send.java"),
}

// programProducer is a running one of sendingPrograms.
type programProducer struct {
	*run
	mu      sync.Mutex
	stdin   io.Writer
	results map[[2]string]chan bool // by topic and value; true if the record was sent
}

func startProgramProducer(r *run, client string) *programProducer {
	kit.Must(os.ReadDir("testdata/bound"))(r) // for the test cache
	ctx, stop := context.WithCancel(r.ctx)
	cmd := r.command(ctx, sendingPrograms[client])
	var stderr strings.Builder
	cmd.Stderr = &stderr
	p := &programProducer{run: r, stdin: kit.Must(cmd.StdinPipe())(r), results: map[[2]string]chan bool{}}
	lines := bufio.NewScanner(kit.Must(cmd.StdoutPipe())(r))
	kit.Check(r, cmd.Start())

	var reading sync.WaitGroup
	reading.Go(func() {
		for lines.Scan() {
			words := strings.Fields(lines.Text())
			p.mu.Lock()
			p.results[[2]string(words)] <- words[2] == "ok"
			p.mu.Unlock()
		}
	})
	r.Cleanup(func() {
		stop()
		reading.Wait()
		_ = cmd.Wait() // the answers count, not the exit status
		if r.Failed() {
			r.Logf("the program's output: %.8000s", &stderr)
		}
	})
	return p
}

// start passes records to the program. wait returns the values that have failed, or have no answer when the run ends.
func (p *programProducer) start(topic string, records []keyed) (wait func() []string) {
	line := topic
	var results []chan bool
	p.mu.Lock()
	for _, record := range records {
		line += " " + record.key + " " + record.value
		result := make(chan bool, 1)
		p.results[[2]string{topic, record.value}] = result
		results = append(results, result)
	}
	p.mu.Unlock()
	fmt.Fprintln(p.stdin, line)

	return func() (failed []string) {
		for i, result := range results {
			isSent := false
			select {
			case isSent = <-result:
			case <-p.ctx.Done():
			}
			if !isSent {
				failed = append(failed, records[i].value)
			}
		}
		return failed
	}
}

// newProducer returns the producer of any client.
func (r *run) newProducer(client string) sendFunc {
	if goProducers[client] != nil {
		return goProducers[client](r)
	}
	p := startProgramProducer(r, client)
	return func(topic string, records []keyed) []string { return p.start(topic, records)() }
}

// sendAll sends records to the run's topic, ten at a time, and returns the values that have failed. It waits for each call, except with a
// client whose calls are asynchronous.
func (r *run) sendAll(client string, records []keyed) (failed []string) {
	if goProducers[client] != nil || client == "kafkajs" {
		send := r.newProducer(client)
		for some := range slices.Chunk(records, 10) {
			failed = append(failed, send(r.topic, some)...)
		}
		return failed
	}

	p := startProgramProducer(r, client)
	var waits []func() []string
	for some := range slices.Chunk(records, 10) {
		waits = append(waits, p.start(r.topic, some))
		<-time.After(100 * time.Millisecond) // so that several requests are under way
	}
	for _, wait := range waits {
		failed = append(failed, wait()...)
	}
	return failed
}
