//go:build linux

package fleet

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	typed "github.com/runnelmq/runnel/stream/job"
)

var historyJobs = flag.Int("fleet.history", 200_000, "the finished jobs of TestTakeovers; a day at 100 a second has 8640000")

// oldJobBytes makes a job that is finished in bulk about as large in the state as a small one that ends alone in its millisecond.
const oldJobBytes = 400

func oldID(n int) string { return fmt.Sprintf("old-%09d", n) }

// fillHistory runs that many jobs in this process. It leaves no id in a DedupWindow.
func (f *fleet) fillHistory(client stream.Client, jobs int) {
	ctx := f.Context()
	config := stream.QueueConfig{Group: queueName, Topics: []string{jobTopic}, KeepFinished: keepFinished, Lease: hangTime}
	q := kit.Must(client.NewQueue(ctx, config))(f)
	producer := kit.Must(client.NewProducer(ctx, stream.ProducerConfig{Compression: stream.CompressionSnappy}))(f)
	random := rand.NewChaCha8([32]byte{})
	began := time.Now()
	const step = 20_000
	for first := 0; first < jobs; first += step {
		records := make([]stream.Record, min(step, jobs-first))
		for i := range records {
			value := make([]byte, oldJobBytes)
			kit.Must(random.Read(value[:oldJobBytes/4]))(f) // keys and JSON compress about as well
			records[i] = stream.Record{Topic: jobTopic, Value: value, Headers: []stream.Header{stream.JobID(oldID(first + i))}}
		}
		kit.Must(producer.ProduceAll(ctx, records, nil))(f)
		for left := len(records); left > 0; {
			taken := kit.Must(q.Receive(ctx, left))(f)
			kit.Check(f, q.Accept(ctx, taken...))
			left -= len(taken)
		}
		f.log.Printf("the history has %d jobs", first+len(records))
	}
	f.Logf("%d jobs have been finished in %v", jobs, time.Since(began).Round(time.Second))
}

// With a large history, no running job loses its lease when the keeper is killed or deployed, and the history stays whole (K5).
func TestTakeovers(t *testing.T) {
	onKafka(t, 1, []string{"broker.session.timeout.ms=600000"}, func(f *fleet) {
		f.template.HasHardJobs = true
		filler := f.template
		filler.Dir = f.TempDir()
		client := kit.Must(filler.connect(f.Context()))(f)
		defer client.Close()
		f.createTopics(client)
		f.fillHistory(client, *historyJobs)
		kit.Check(f, client.Close())

		f.template.Lease = 30 * time.Second
		f.startInstances()
		type takeover struct {
			name         string
			began, ended time.Time
		}
		var takeovers []takeover
		for _, name := range []string{"early kill", "kill", "deploy"} {
			keeper, terms, began := f.keeper.Load(), f.terms.Load(), time.Now()
			if name == "kill" { // the others may come while the keeper still reads
				kit.Await(f, time.Hour, "the history", keeper.hasHistory.Load)
				began = time.Now()
			}
			if name == "deploy" {
				f.deploy(keeper)
			} else {
				f.replace(keeper)
			}
			kit.Await(f, hangTime, "the takeover", func() bool { return f.terms.Load() > terms })
			f.awaitWork()
			takeovers = append(takeovers, takeover{name, began, time.Now()})
		}

		client = kit.Must(filler.connect(f.Context()))(f)
		defer client.Close()
		for range 100 {
			old := kit.Must(stream.JobsOf(client, queueName).Get(f.Context(), oldID(f.random.IntN(*historyJobs))))(f)
			kit.Eq(f, "bytes of an old job", len(old.Value), oldJobBytes)
		}
		h := f.drain()
		f.check(h)
		for _, t := range takeovers {
			pause, _ := h.longestPause(t.began, t.ended)
			f.Logf("%s: jobs have paused for %v", t.name, pause.Round(100*time.Millisecond))
		}
		kit.Eq(f, "lost leases", f.count(leaseLost), 0)
	})
}

// Opening queues does not wait for their first elections, which Kafka delays by default.
func TestOpeningQueues(t *testing.T) {
	const queues, delay = 15, 20 * time.Second // a delay that no slow machine can hide
	onKafka(t, 1, []string{fmt.Sprint("group.initial.rebalance.delay.ms=", delay.Milliseconds())}, func(f *fleet) {
		f.template.Dir = f.TempDir()
		client := kit.Must(f.template.connect(f.Context()))(f)
		defer client.Close()
		began := time.Now()
		for n := range queues {
			name := fmt.Sprint("q", n)
			kit.Must(typed.Open(f.Context(), client, typed.Config{Name: name}))(f)
			f.log.Printf("%s is open", name)
		}
		took := time.Since(began)
		f.Logf("%d queues have been opened in %v", queues, took.Round(100*time.Millisecond))
		kit.Eq(f, "it has not waited for each election", took < queues*delay/2, true)
	})
}
