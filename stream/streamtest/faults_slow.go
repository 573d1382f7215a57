package streamtest

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// SlowRecord delays the n-th record that producers send to a topic from now on, counted from 1. Its batch waits for d
// in the producer's buffer, and that producer's later records for the partition wait behind it. If ProducerConfig.DeliveryTimeout,
// or the context of a ProduceSync or ProduceAll, ends meanwhile, the record fails and is not written. lift ends the delay at once. A
// record with AcksNone is acknowledged before the delay.
func SlowRecord(t testing.TB, eng *stream.Engine, topic string, n int, d time.Duration) (lift func()) {
	t.Helper()
	if n < 1 || d < 0 {
		t.Fatalf("streamtest: SlowRecord needs n >= 1 and d >= 0, not %d and %v", n, d)
	}
	s := &slowRecord{topic: topic, delay: d, left: n}
	return setFault(t, eng, &fault{name: fmt.Sprintf("SlowRecord %d of topic %q", n, topic), slow: s, end: s.end})
}

// slowRecord is the state of one SlowRecord.
type slowRecord struct {
	topic string
	delay time.Duration

	mu     sync.Mutex
	left   int // records up to and including the slow one; not positive once it has come
	timer  *time.Timer
	resume func()
}

func (fs *faults) MayDelay(topic string) bool {
	for _, f := range fs.all() {
		if f.slow != nil && f.slow.topic == topic {
			return true
		}
	}
	return false
}

func (fs *faults) Delay(topic string, records int, resume func()) bool {
	var mu sync.Mutex
	holds := 0 // the batch may have several slow records
	release := func() {
		mu.Lock()
		holds--
		last := holds == 0
		mu.Unlock()
		if last {
			resume()
		}
	}
	mu.Lock()
	defer mu.Unlock()
	for _, f := range fs.all() {
		if f.slow != nil && f.slow.topic == topic && f.slow.count(records, release) {
			f.fired.Store(true)
			holds++
		}
	}
	return holds > 0
}

// count reports whether the slow record is among the next ones. If so, it has resume called after the delay.
func (s *slowRecord) count(records int, resume func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left <= 0 {
		return false
	}
	if s.left -= records; s.left > 0 {
		return false
	}
	// In a synctest bubble, a timer that is due at once can crash the race detector.
	s.timer, s.resume = time.AfterFunc(max(s.delay, time.Nanosecond), resume), resume
	return true
}

func (s *slowRecord) end(*instance) {
	s.mu.Lock()
	s.left = 0
	waiting := s.timer != nil && s.timer.Stop()
	s.mu.Unlock()
	if waiting {
		s.resume()
	}
}

// SlowNextSync makes the next sync of one of the topic's partitions take d. Consumers wait for it as their Visibility says, and
// PowerCut loses its records. If the context of a ProduceSync or ProducerConfig.DeliveryTimeout ends first, the
// error matches ErrOutcomeUnknown, and the record is kept. lift or a crash ends the delay at once.
//
// With the topic "", the whole disk stalls: from the engine's next sync on, all syncs wait until d has passed. So do commits, jobs and
// changes of topics. Reads and writes still work. In virtual time, no partition may fill a segment during the stall, since a goroutine that
// then waits for the partition's mutex stops the clock.
func SlowNextSync(t testing.TB, eng *stream.Engine, topic string, d time.Duration) (lift func()) {
	t.Helper()
	if d < 0 {
		t.Fatalf("streamtest: SlowNextSync needs d >= 0, not %v", d)
	}
	s := &delayedSync{topic: topic, delay: d}
	f := &fault{name: fmt.Sprintf("SlowNextSync of topic %q", topic), sync: s.wait, ownSyncs: true, end: s.end, crash: s.endIfBegun}
	if topic == "" {
		f = &fault{name: "SlowNextSync of the disk", begin: prepareLogs, stall: s.waitAsDisk, end: s.end, crash: s.endIfBegun}
	}
	s.fired = &f.fired
	return setFault(t, eng, f)
}

// prepareLogs creates the files of all partitions. A first append would do that with syncs, and hold a mutex meanwhile.
func prepareLogs(in *instance) error {
	topics, err := internals.Broker(in.eng).Catalog.Topics()
	for _, topic := range topics {
		for _, p := range topic.Partitions() {
			p.Prepare()
		}
	}
	return err
}

// delayedSync is the state of one SlowNextSync.
type delayedSync struct {
	topic string
	delay time.Duration
	fired *atomic.Bool

	mu        sync.Mutex
	partition stream.TopicPartition // of the slow sync
	until     time.Time             // zero until that has begun
	isOver    bool
	ending    chans.Change
}

// wait is a broker.SyncFault. It blocks all callers that wait for the partition, since any of their syncs would cover the records.
func (s *delayedSync) wait(ctx context.Context, tp stream.TopicPartition) error {
	s.mu.Lock()
	if tp.Topic == s.topic && s.until.IsZero() {
		s.partition, s.until = tp, time.Now().Add(s.delay)
		s.fired.Store(true)
	}
	isHeld := tp == s.partition && !s.isOver
	left, ended := time.Until(s.until), s.ending.Next()
	s.mu.Unlock()

	if isHeld && !chans.SleepUnless(ctx, left, ended) {
		return kafka.ContextError(ctx)
	}
	return nil
}

// waitAsDisk is called before each sync of any file.
func (s *delayedSync) waitAsDisk() { _ = s.wait(context.Background(), stream.TopicPartition{}) }

func (s *delayedSync) end(*instance) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isOver = true
	s.ending.Broadcast()
}

// endIfBegun ends a slow sync that is under way. Otherwise the fault waits for a sync of the next engine.
func (s *delayedSync) endIfBegun() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isOver = s.isOver || !s.until.IsZero()
	s.ending.Broadcast()
}
