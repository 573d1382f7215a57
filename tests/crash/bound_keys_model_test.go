package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Calls with a few keys meet MaxOpenJobsPerKey and MaxOpenJobs, while jobs end in each way and are revived, the settings change, and the
// engine crashes. The model takes the open jobs from Jobs.List. After each act:
//
//   - no call has passed a bound that was reached, and none waits or was refused while its key and the queue have room. So no bound
//     refuses because of work that is done, and calls that wait for one key take nothing from the others;
//   - the calls of a key have passed in the order of their arrival, and a loop of Runnel's own is never refused for a key.
//
// In the end no call is left waiting (C6, C8, C10).
func TestKeyBoundAsAModel(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(12, 1000), func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			w := &keyWorld{T: t, r: r, eng: streamtest.New(t), waiting: map[string][]*keyCall{}}
			streamtest.CreateTopic(t, w.eng, boundTopic, between(r, 1, 3))
			w.hasTinyLimits = chance(r, 0.5)
			w.start()
			w.changeSettings()
			acts := []func(){
				w.send, w.send, w.send, w.send, w.send, w.send, w.relay, w.work, w.work, w.cancel, w.revive, w.trim, w.changeSettings, w.giveUp,
				w.crash, w.idle,
			}
			for range 80 {
				acts[r.IntN(len(acts))]()
			}
			for rounds := 0; w.countWaiting() > 0; rounds++ {
				w.require(rounds < 1000, "calls wait for ever")
				w.work()
				w.cancel()
			}
		})
	})
}

var modelKeys = []string{"a", "b", "c"}

// keyWorld is an engine with a queue that bounds its keys, and the calls that wait there.
type keyWorld struct {
	*testing.T
	r             *rand.Rand
	eng           *stream.Engine
	hasTinyLimits bool
	config        stream.QueueConfig

	waiting map[string][]*keyCall // by key, oldest first
	calls   int
	history []string
}

// keyCall sends one job.
type keyCall struct {
	cancel context.CancelFunc
	result chan error
}

func (w *keyWorld) note(format string, args ...any) {
	w.history = append(w.history, fmt.Sprintf(format, args...))
}

func (w *keyWorld) require(holds bool, otherwise string) {
	w.Helper()
	if !holds {
		w.Fatalf("%s, with the open jobs %v, after:\n%s", otherwise, w.openJobs(), strings.Join(w.history, "\n"))
	}
}

func (w *keyWorld) start() {
	if w.hasTinyLimits {
		internals.Broker(w.eng).Queues().SetLimits(ledger.TinyLimits(2))
	}
}

func (w *keyWorld) anyKey() string { return modelKeys[w.r.IntN(len(modelKeys))] }

func (w *keyWorld) countWaiting() (calls int) {
	for _, line := range w.waiting {
		calls += len(line)
	}
	return calls
}

// openJobs counts the open jobs of each key, and those of the queue under "".
func (w *keyWorld) openJobs() map[string]int {
	open := map[string]int{}
	states := []stream.JobState{stream.JobReady, stream.JobScheduled, stream.JobHeld, stream.JobInWork, stream.JobRetrying}
	for job, err := range w.eng.Jobs("q").List(w.Context(), stream.JobFilter{States: states}) {
		kit.Check(w, err)
		open[string(job.Key)]++
		open[""]++
	}
	return open
}

func isAtLimit(open, limit int) bool { return limit > 0 && open >= limit }

// settle lets the waiting calls pass that can, and checks them. The act before it has only ended jobs or changed the settings.
func (w *keyWorld) settle() {
	w.Helper()
	synctest.Wait()
	passed := map[string]bool{}
	for _, key := range modelKeys {
		line := w.waiting[key]
		for len(line) > 0 && len(line[0].result) > 0 {
			kit.Check(w, <-line[0].result)
			passed[key] = true
			line = line[1:]
		}
		// Calls that get their key's room together may reach a full queue in any order.
		for i, call := range slices.Backward(line) {
			if len(call.result) > 0 {
				w.require(w.config.MaxOpenJobs > 0, "a call has overtaken another of its key")
				kit.Check(w, <-call.result)
				line = slices.Delete(line, i, i+1)
			}
		}
		w.waiting[key] = line
	}

	open := w.openJobs()
	isQueueFull := isAtLimit(open[""], w.config.MaxOpenJobs)
	for _, key := range modelKeys {
		isKeyFull := isAtLimit(open[key], w.config.MaxOpenJobsPerKey)
		w.require(len(w.waiting[key]) == 0 || isKeyFull || isQueueFull, "a call of "+key+" waits although there is room")
		// A call that waits for the queue has its key's room already, and keeps that if the key fills up meanwhile.
		if passed[key] && w.config.MaxOpenJobs == 0 {
			w.require(!isAtLimit(open[key]-1, w.config.MaxOpenJobsPerKey), "a call of "+key+" has passed the bound")
		}
	}
}

func (w *keyWorld) record(key string) *stream.Record {
	record := &stream.Record{Topic: boundTopic, Key: []byte(key), Partition: w.r.Int32N(int32(w.partitions()))}
	switch w.r.IntN(8) {
	case 0:
		record.Headers = []stream.Header{stream.NotBefore(time.Now().Add(time.Duration(w.r.IntN(3000)) * time.Millisecond))}
	case 1:
		record.Headers = []stream.Header{stream.JobID(key)}
	case 2:
		record.Headers = []stream.Header{stream.JobID(key), stream.Replace(0)}
	}
	return record
}

func (w *keyWorld) partitions() int {
	return kit.Must(internals.Broker(w.eng).Catalog.Topic(boundTopic))(w).PartitionCount()
}

func (w *keyWorld) send() {
	w.calls++
	key := w.anyKey()
	config := stream.ProducerConfig{FailWhenFull: chance(w.r, 0.5), Partitioner: stream.ManualPartitioner()}
	if chance(w.r, 0.2) {
		config.TransactionalID = fmt.Sprint("txn", w.calls)
	}
	record := w.record(key)
	w.note("a call sends %s %s; FailWhenFull %t, transaction %q", key, record.Headers, config.FailWhenFull, config.TransactionalID)
	open := w.openJobs()
	isKeyFull, isQueueFull := isAtLimit(open[key], w.config.MaxOpenJobsPerKey), isAtLimit(open[""], w.config.MaxOpenJobs)

	ctx, cancel := context.WithCancel(w.Context())
	c := &keyCall{cancel, make(chan error, 1)}
	p := kit.Must(w.eng.NewProducer(ctx, config))(w)
	go func() { c.result <- produceTogether(ctx, p, config.TransactionalID != "", []stream.Record{*record}) }()
	synctest.Wait()
	if len(c.result) == 0 {
		w.require(!config.FailWhenFull, "a call waits that should fail")
		w.waiting[key] = append(w.waiting[key], c)
		w.settle()
		return
	}

	err := <-c.result
	full, isRefused := errors.AsType[*stream.FullError](err)
	switch {
	case !isRefused:
		kit.Check(w, err)
		w.require(!isKeyFull && !isQueueFull, "a call has passed a bound")
	case full.Bound == "MaxOpenJobsPerKey":
		w.require(full.Key == key && isAtLimit(open[key]+len(w.waiting[key]), w.config.MaxOpenJobsPerKey), "a key with room is refused")
	default:
		w.require(isQueueFull, "a queue with room refuses")
	}
	w.settle()
}

// relay sends a job as the outbox and Runnel's other loops do.
func (w *keyWorld) relay() {
	key := w.anyKey()
	w.note("a loop sends %s", key)
	ctx := bound.Terms{Turns: new(bound.Turns)}.Mark(w.Context())
	p := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(w)
	isQueueFull := isAtLimit(w.openJobs()[""], w.config.MaxOpenJobs)
	_, err := p.ProduceSync(w.Context(), &stream.Record{Topic: boundTopic, Key: []byte(key)})
	w.require((err != nil) == isQueueFull, fmt.Sprintf("a loop gets %v", err))
	w.settle()
}

// work has a worker end some attempts, one at a time.
func (w *keyWorld) work() {
	q := w.openQueue()
	for range between(w.r, 1, 4) {
		ctx, cancel := context.WithTimeout(w.Context(), 10*time.Millisecond)
		jobs, _ := q.Receive(ctx, 1)
		cancel()
		if len(jobs) == 0 {
			break
		}
		switch outcome := w.r.IntN(4); outcome {
		case 0:
			w.note("a job of %s dies", jobs[0].Key)
			kit.Check(w, q.Reject(w.Context(), errors.New("no"), jobs...))
		case 1:
			w.note("a job of %s fails", jobs[0].Key)
			kit.Check(w, q.Release(w.Context(), time.Second, jobs...))
		default:
			w.note("a job of %s succeeds", jobs[0].Key)
			kit.Check(w, q.Accept(w.Context(), jobs...))
		}
		w.settle()
	}
	kit.Check(w, q.Close(w.Context()))
	w.settle()
}

func (w *keyWorld) cancel() {
	key := w.anyKey()
	w.note("the jobs of %s are cancelled", key)
	kit.Must(w.eng.Jobs("q").Cancel(w.Context(), stream.JobFilter{Key: []byte(key)}))(w)
	w.settle()
}

// revive adds open jobs that pass no gate, which producers notice when their readings expire.
func (w *keyWorld) revive() {
	w.note("the dead jobs run again")
	kit.Must(w.eng.Jobs("q").RunNow(w.Context(), stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(w)
	time.Sleep(time.Second)
	w.settle()
}

// trim deletes the first records of a partition, as retention does. A closed queue notices that when it is next asked.
func (w *keyWorld) trim() {
	at := part(boundTopic, 0)
	end := kit.Must(w.eng.Admin().EndOffsets(w.Context(), at))(w)[at].Offset
	to := w.r.Int64N(max(end, 0) + 1)
	w.note("the records below %d are deleted", to)
	kit.Check(w, w.eng.Admin().DeleteRecords(w.Context(), map[stream.TopicPartition]int64{at: to}))
	time.Sleep(time.Second)
	w.settle()
}

func (w *keyWorld) openQueue() stream.Queue {
	return kit.Must(w.eng.NewQueue(w.Context(), w.config))(w)
}

// changeSettings first ends the waits under MaxOpenJobs, since such a call has passed its key under the old settings.
func (w *keyWorld) changeSettings() {
	config := stream.QueueConfig{Group: "q", Topics: []string{boundTopic}, PerKey: w.r.IntN(3), MaxOpenJobsPerKey: w.r.IntN(7)}
	if chance(w.r, 0.3) {
		config.MaxOpenJobs = between(w.r, 3, 12)
	}
	for w.config.MaxOpenJobs > 0 && w.countWaiting() > 0 {
		w.giveUp()
	}
	w.config = config
	w.note("PerKey %d, MaxOpenJobsPerKey %d, MaxOpenJobs %d", config.PerKey, config.MaxOpenJobsPerKey, config.MaxOpenJobs)
	kit.Check(w, w.openQueue().Close(w.Context()))
	w.settle()
}

// giveUp ends the context of a waiting call.
func (w *keyWorld) giveUp() {
	key := w.anyKey()
	line := w.waiting[key]
	if len(line) == 0 {
		return
	}
	i := w.r.IntN(len(line))
	w.note("waiting call %d of %s gives up", i, key)
	line[i].cancel()
	kit.Is(w, <-line[i].result, stream.ErrFull, context.Canceled)
	w.waiting[key] = slices.Delete(line, i, i+1)
	w.settle()
}

func (w *keyWorld) crash() {
	w.note("a crash")
	if chance(w.r, 0.5) {
		w.eng = streamtest.PowerCut(w, w.eng)
	} else {
		w.eng = streamtest.Restart(w, w.eng)
	}
	w.start()
	for _, key := range modelKeys {
		for _, c := range w.waiting[key] {
			w.require(kit.Receive(w, time.Second, "a call of the crashed engine", c.result) != nil, "a call has passed in a crash")
		}
	}
	clear(w.waiting)
}

// idle lets readings expire and jobs become due, but no transaction time out.
func (w *keyWorld) idle() {
	w.note("a pause")
	time.Sleep(time.Duration(w.r.IntN(1500)) * time.Millisecond)
	w.settle()
}
