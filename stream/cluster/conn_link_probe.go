package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/stream"
)

// The time of a Produce request does not tell a slow link from a slow broker or a dead connection, and smaller batches help only against
// the first. So before its first large request, and whenever the limit has shrunk, the client times requests that cost the broker no
// work. They ask for metadata, and are padded with a tagged field that brokers ignore (KIP-482). A first probe has little more padding
// than there are bytes in the buffer. If the broker has no tagged fields, requests start small instead, and grow with the link.

const (
	// unprobedBytes may go without a probe. They take 4 seconds at 128 kbit/s.
	unprobedBytes = 64 << 10

	// The short probe fits TCP's first window. If it is too quick to be timed, long ones follow, which also use up the burst that a
	// link may allow. Each is below leastRequestBytes.
	shortProbeBytes = 12 << 10
	timeableProbe   = 50 * time.Millisecond
	longProbeBytes  = 80 << 10
	longProbes      = 3

	// allLongProbeBytes take 15 seconds at 128 kbit/s, so as many may go on the word of the short probe.
	allLongProbeBytes = longProbes * longProbeBytes

	paddingTag = 1 << 20 // far above the tags that Kafka has assigned

	// A retry that times out too shows that the probe before it was wrong. The gauge then does without probes for distrustFor.
	retryWithin = time.Minute
	distrustFor = 5 * time.Minute
)

// needsProbe reports whether the link should be probed before it gets so many bytes.
func (l *link) needsProbe(bytes int) bool {
	limit := l.up.Limit()
	l.mu.Lock()
	defer l.mu.Unlock()
	isFirst := l.mu.probedLimit == 0 && bytes > max(unprobedBytes, l.mu.trustedBytes)
	hasShrunk := limit < cmp.Or(l.mu.probedLimit, gauge.Unlimited)
	return (isFirst || hasShrunk) && !time.Now().Before(l.mu.distrustUntil)
}

// requestTimedOut shrinks the limit of requests.
func (l *link) requestTimedOut(sentAt time.Time) {
	l.up.TimedOut()
	l.mu.Lock()
	defer l.mu.Unlock()
	if pause := sentAt.Sub(l.mu.timedOutAt); pause >= 0 && pause < retryWithin {
		l.mu.distrustUntil = time.Now().Add(distrustFor)
	}
	l.mu.timedOutAt = time.Now()
}

// probe sets the limit of requests to a broker, if the link needsProbe. It fails only if the broker does not answer at all.
func (c *clusterClient) probe(ctx context.Context, conn *conn, id int32, bytes int) error {
	if !c.links.to(id).needsProbe(bytes) {
		return nil
	}
	broker := conn.Broker(int(id))
	canPad, err := takesPadding(ctx, broker) // the first request may have to connect, so it is not timed
	if err != nil {
		return err
	}
	l := c.links.to(id)
	if err := l.probing.LockWithin(ctx); err != nil {
		return err
	}
	defer l.probing.Unlock()
	if !l.needsProbe(bytes) {
		return nil
	}

	isFirst := l.up.Limit() == gauge.Unlimited
	isComplete := true
	if canPad {
		isComplete = l.measure(ctx, broker, !isFirst || bytes > allLongProbeBytes)
	} else if isFirst {
		l.up.StartAt(unprobedBytes)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if isComplete {
		l.mu.probedLimit = l.up.Limit()
	} else {
		l.mu.trustedBytes = allLongProbeBytes
	}
	return nil
}

// takesPadding reports whether a broker has a version of Metadata with tagged fields, which is 9 or later.
func takesPadding(ctx context.Context, broker kmsg.Requestor) (bool, error) {
	resp, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}).RequestWith(ctx, broker)
	if err != nil {
		return false, requestError(err)
	}
	return resp.IsFlexible(), nil
}

// measure sets the limit by how long padding takes beyond the round trip. It reports false if that takes long probes, which it may not
// send. If the padding does not get through, the gauge has seen the timeout, or else learns from the batches.
func (l *link) measure(ctx context.Context, broker kmsg.Requestor, withLongProbes bool) (isComplete bool) {
	roundTrip, err := timeProbes(ctx, broker, 1, 0)
	if err != nil {
		return true
	}
	bytes := shortProbeBytes
	took, err := timeProbes(ctx, broker, 1, shortProbeBytes)
	if err == nil && took-roundTrip <= timeableProbe {
		if !withLongProbes {
			return false
		}
		bytes = allLongProbeBytes
		took, err = timeProbes(ctx, broker, longProbes, longProbeBytes)
	}
	if err == nil {
		l.up.Measured(bytes, took-roundTrip)
	}
	return true
}

// timeProbes sends padded requests all at once, and returns the time until the last response.
func timeProbes(ctx context.Context, broker kmsg.Requestor, count, bytes int) (time.Duration, error) {
	padding := make([]byte, bytes)
	_, _ = rand.Read(padding) // a tunnel may compress zeros
	errs := make([]error, count)
	var requests sync.WaitGroup
	start := time.Now()
	for i := range count {
		requests.Go(func() {
			req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
			if bytes > 0 {
				req.UnknownTags.Set(paddingTag, padding)
			}
			_, errs[i] = req.RequestWith(ctx, broker)
		})
	}
	requests.Wait()
	return time.Since(start), requestError(errors.Join(errs...))
}

// probeFor probes the link for the batches that wait for a leader, and fails them if it does not answer. p.mu is held, and released
// meanwhile.
func (p *producer) probeFor(leader int32, q *leaderQueue) {
	bytes := q.totalBytes()
	if bytes == 0 || q.requests > 0 || !p.client.links.to(leader).needsProbe(bytes) {
		return
	}
	// The rest of the buffer follows these batches. A second probe for it would cost four more round trips.
	bytes = max(bytes, int(p.mu.metrics.BufferBytes))
	p.mu.Unlock()
	err := p.client.probe(p.ctx, p.conn, leader, bytes)
	if err != nil {
		_, _ = p.conn.brokers(p.ctx) // the broker may have a new address
	}
	p.mu.Lock()
	if err == nil {
		return
	}
	for _, call := range q.calls {
		call.end(fmt.Errorf("%w: %w", errNotSent, err))
	}
	q.calls = nil
}

var errNotSent = errors.New("not sent")

// LinkBytes returns how many bytes reach a partition's leader in gauge.Target, for a caller that has so many to write. It implements
// elected.LinkProducer.
func (p *producer) LinkBytes(ctx context.Context, tp stream.TopicPartition, wanted int) int {
	t, ok := p.client.topics.Load(tp.Topic)
	if !ok {
		return gauge.Unlimited
	}
	leader := metadata{tp.Topic: t.(*cachedTopic).topicMetadata}.leader(tp)
	if leader >= 0 {
		_ = p.client.probe(ctx, p.conn, leader, wanted) // the write reports it
	}
	return p.client.links.to(leader).up.Limit()
}
