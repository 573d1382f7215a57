package streamtest

import (
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// SlowRecord delays the n-th record that producers send to a topic from now on, counted from 1. Its batch waits for d
// in the producer's buffer, and that producer's later records for the partition wait behind it. If a record's context
// or ProducerConfig.DeliveryTimeout ends meanwhile, it fails and is not written. lift ends the delay at once. A
// record with AcksNone is acknowledged before the delay.
func SlowRecord(t testing.TB, eng *stream.Engine, topic string, n int, d time.Duration) (lift func()) {
	t.Helper()
	if n < 1 || d < 0 {
		t.Fatalf("streamtest: SlowRecord needs n >= 1 and d >= 0, not %d and %v", n, d)
	}
	s := &slowRecord{topic: topic, delay: d, left: n}
	return setFault(t, eng, &fault{slow: s, end: s.end})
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
