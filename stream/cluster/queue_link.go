package cluster

import (
	"context"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/gauge"
)

// A broker locks records and counts their attempts before it sends them, and a session can renew no lock while it fetches. So behind
// a slow link, a queue begins with small fetches, and never gives up a response whose bytes keep coming.

func (q *queue) dial(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := q.client.dialWithProgress(ctx, network, address, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.mu.progressAt = time.Now()
	})
	if err == nil {
		nc.(*progressConn).keepsResponses = true
	}
	return nc, err
}

// newGauge returns the gauge of a session before its first fetch. It takes a link whose requests are slow for slow in both directions.
func (s *shareSession) newGauge() *gauge.Gauge {
	const nearby = 10 * time.Millisecond // the bytes of a heartbeat take longer at 128 kbit/s
	q := s.queue
	q.mu.Lock()
	isNearby := q.mu.roundTrip < nearby
	q.mu.Unlock()
	if !isNearby {
		_ = q.client.probe(q.life.Aborted, q.conn, s.leader, partitionFetchBytes) // the fetch reports it
	}
	if q.client.links.to(s.leader).up.Limit() < partitionFetchBytes {
		return gauge.Cautious()
	}
	return new(gauge.Gauge)
}

// mayHang reports whether a busy session has been silent for longer than the link explains; q.mu is held.
func (s *shareSession) mayHang() bool {
	const roundTrips = 3 // to connect and to fetch
	patience := maxTurn + roundTrips*min(s.queue.mu.roundTrip, maxTurn)
	return time.Since(s.busySince) >= patience && time.Since(s.queue.mu.progressAt) >= patience
}

const (
	warnSlowFetch = "leases have run out while a fetch crossed a slow link, which uses up attempts; a broker sends at least one " +
		"whole batch, so lower the producers' BatchSize, raise QueueConfig.Lease, or use a queue with a keeper"
	warnRepeatedBatches = "the link is slow, and the broker sends a whole batch for a few of its records; " +
		"lower the producers' BatchSize, raise QueueConfig.Workers, or use a queue with a keeper"
)

// measure learns from a response to a fetch.
func (s *shareSession) measure(resp *kmsg.ShareFetchResponse, took time.Duration) {
	bytes := 0
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			bytes += len(p.Records)
		}
	}
	s.gauge.Completed(bytes, took)
	s.fetchBytes = bytes
	s.fetchTime = took
}

// warnOfRepeats logs, once, that most records of a slow response were not acquired; mu is held.
func (q *queue) warnOfRepeats(p *kmsg.ShareFetchResponseTopicPartition, records int, took time.Duration) {
	acquired := int64(0)
	for _, r := range p.AcquiredRecords {
		acquired += r.LastOffset - r.FirstOffset + 1
	}
	if took > gauge.Target && int64(records) > 2*acquired && !q.mu.hasWarnedOfRepeats {
		q.mu.hasWarnedOfRepeats = true
		q.warn(warnRepeatedBatches, "bytes", len(p.Records), "records", records, "acquired", acquired, "took", took)
	}
}
