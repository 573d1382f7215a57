package round

import (
	"fmt"
	"math"
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/stream"
)

// A ledger checks the records that one group gets. Its memory follows the records under way, and not all records.
type ledger struct {
	topic *topic
	group string
	// total counts the records that have arrived.
	total atomic.Int64

	mu struct {
		sync.Mutex
		from []arrivals // by producer
		// next is the least number that keeps the order, by partition and producer. It is nil for a queue, which promises no order.
		next [][]int64
	}
}

// arrivals is the set of the numbers that have arrived from one producer.
type arrivals struct {
	below int64    // all lower numbers have arrived
	words []uint64 // a bit for each number from below on
	count int64
	sent  int64 // the producer has sent at least so many
}

const wordBits = 64

// add reports whether a number is new.
func (a *arrivals) add(number int64) bool {
	if number < a.below {
		return false
	}
	place := uint64(number - a.below)
	word, bit := place/wordBits, uint64(1)<<(place%wordBits)
	for uint64(len(a.words)) <= word {
		a.words = append(a.words, 0)
	}
	if a.words[word]&bit != 0 {
		return false
	}
	a.words[word] |= bit
	a.count++
	for len(a.words) > 0 && a.words[0] == math.MaxUint64 {
		a.words = a.words[1:]
		a.below += wordBits
	}
	return true
}

func (a *arrivals) firstMissing() int64 {
	if len(a.words) == 0 {
		return a.below
	}
	return a.below + int64(bits.TrailingZeros64(^a.words[0]))
}

// add checks and counts records. The error matches ErrFault.
func (l *ledger) add(records []stream.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range records {
		record := &records[i]
		if problem := l.check(record); problem != "" {
			return fmt.Errorf("%w: at offset %d of %s-%d, the group %s got %s",
				ErrFault, record.Offset, record.Topic, record.Partition, l.group, problem)
		}
	}
	l.total.Add(int64(len(records)))
	return nil
}

// check notes a record, and returns what is wrong with it, or "".
func (l *ledger) check(record *stream.Record) (problem string) {
	const foreign = "a record that was not sent"
	s, ok := stampOf(record.Value)
	if !ok || s.producer >= len(l.mu.from) {
		return foreign
	}
	from := &l.mu.from[s.producer]
	if s.number >= from.sent { // a load for each record would slow the producer
		from.sent = l.topic.producers[s.producer].sent.Load()
	}
	switch {
	case s.number >= from.sent:
		return foreign
	case !from.add(s.number):
		return fmt.Sprintf("record %d of producer %d a second time", s.number, s.producer)
	case l.mu.next == nil:
		return ""
	case int(record.Partition) >= len(l.mu.next):
		return "a record of a partition that was added during the run"
	}
	if l.mu.next[record.Partition] == nil {
		l.mu.next[record.Partition] = make([]int64, len(l.mu.from))
	}
	next := &l.mu.next[record.Partition][s.producer]
	if s.number < *next {
		return fmt.Sprintf("record %d of producer %d out of order, after record %d", s.number, s.producer, *next-1)
	}
	*next = s.number + 1
	return ""
}

// countFrom returns how many records of a producer have arrived.
func (l *ledger) countFrom(producer int) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.from[producer].count
}

// describeLoss names the first record that has not arrived, or returns "".
func (l *ledger) describeLoss() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.mu.from {
		from := &l.mu.from[i]
		if sent := l.topic.producers[i].sent.Load(); from.count < sent {
			return fmt.Sprintf("the group %s lacks %d of the %d records of producer %d, first record %d",
				l.group, sent-from.count, sent, i, from.firstMissing())
		}
	}
	return ""
}
