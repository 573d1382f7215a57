package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	defaultRequestBytes = 1 << 20 // Kafka's default for max.request.size
	backlogRequestBytes = 8 << 20 // see producer.backlogRoom
	leastRequestBytes   = 100_000 // leaves room for records beside the longest ClientID and TransactionalID
	mostRequestBytes    = 1 << 30

	// These are upper bounds for what a Produce request has beside its batches and names.
	requestFraming = 32
	batchFraming   = 20
)

// requestRoom returns the bytes that a Produce request has for its batches, each counted with inRequest.
func (o *Options) requestRoom(transactionalID string) int {
	return cmp.Or(o.MaxRequestBytes, defaultRequestBytes) - requestFraming - len(o.ClientID) - len(transactionalID)
}

// smallRequestsFor is how long a producer keeps to defaultRequestBytes after a larger request has failed.
const smallRequestsFor = 5 * time.Minute

// backlogRoom returns the bytes that a request has for the batches that wait for a broker; p.mu is held. A producer has
// few requests in flight to each broker, so on a long link their size limits its throughput. Without MaxRequestBytes it
// therefore tries larger ones. Each batch still fits into a request of the default size, and can be repeated in one.
func (p *producer) backlogRoom() int {
	if p.client.options.MaxRequestBytes != 0 || time.Now().Before(p.mu.smallUntil) {
		return p.requestRoom
	}
	return backlogRequestBytes
}

// inRequest returns the bytes that a batch of a topic adds to a request, at most.
func inRequest(topic string, batchBytes int) int { return batchFraming + len(topic) + batchBytes }

// checkAlone refuses a batch that cannot be split, if it exceeds a MaxRequestBytes that the program has set. A broker
// would hang up at each attempt.
func (o *Options) checkAlone(topic string, batchBytes, room int) error {
	if o.MaxRequestBytes == 0 || inRequest(topic, batchBytes) <= room {
		return nil
	}
	return fmt.Errorf("%w: %d bytes in a batch of its own; Options.MaxRequestBytes is %d",
		kafka.ErrRecordTooLarge, batchBytes, o.MaxRequestBytes)
}

// produceError is requestError for a Produce request with batches of this size. A broker does not answer one that is
// too large.
func produceError(err error, size int) error {
	if err = requestError(err); errors.Is(err, errNoResponse) && size > leastRequestBytes {
		return fmt.Errorf("%w (the request had about %d bytes; if the brokers accept less, set Options.MaxRequestBytes)",
			err, size)
	}
	return err
}
