package cluster

import (
	"errors"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// forwarding is the state of Forward's producer, which differs from others in four ways:
//
//   - Only the broker refuses its records, since a refusal makes a dead letter. The device's clock may be wrong, the limits that
//     it knows may be old, and a record may fit them once it is compressed.
//   - Once a record has failed, it fails the topic's later records too. They would overtake the record, which a receiver would then
//     drop as a repeat.
//   - It reports the errors that it retries, because it never gives up.
//   - It hands back a batch that has surely not arrived if the topic has meanwhile got another number of partitions.
type forwarding struct {
	onRetry func(error)
	halted  map[string]error // by topic; the producer's lock guards it
	// partitions has the number of partitions for which each topic's records were placed. It changes only while none is buffered.
	partitions map[string]int
}

var errRepartitioned = errors.New("the topic has got another number of partitions")

// isRepartitioned reports whether a topic's records were placed for another number of partitions. f may be nil.
func (f *forwarding) isRepartitioned(topic string, partitions int) bool {
	return f != nil && f.partitions[topic] != partitions
}

// withoutLimits returns a topic against which no record fails.
func (t *cachedTopic) withoutLimits() *cachedTopic {
	return &cachedTopic{maxBytes: math.MaxInt32, maxAhead: math.MaxInt64, maxBehind: math.MaxInt64, batchBytes: t.batchBytes}
}

// haltTopic notes the outcome of a record or a batch. A record that can never be written halts nothing. p.mu is held.
func (p *producer) haltTopic(topic string, err error) {
	if p.forwarding != nil && err != nil && !isRefusedForGood(err) {
		p.forwarding.halted[topic] = err
	}
}

// checkNotHalted returns the error that has halted a topic, or nil; p.mu is held.
func (p *producer) checkNotHalted(topic string) error {
	if p.forwarding == nil {
		return nil
	}
	return p.forwarding.halted[topic]
}

// resumeTopics ends all halts. No record may be buffered.
func (p *producer) resumeTopics() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.forwarding.halted)
}

// isRefusedForGood reports whether a record is not in the log, and never can be.
func isRefusedForGood(err error) bool {
	return isUnwritable(err) && !errors.Is(err, kafka.ErrOutcomeUnknown)
}
