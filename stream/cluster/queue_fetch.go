package cluster

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// fetchState is what a queue's fetches have shown of a partition.
type fetchState struct {
	end   int64 // after the highest acquired offset
	empty bool  // its leader's last response had no records
}

// fetchAhead is how early a record may be fetched, before the time at which Rate lets it start. It covers the round trip. Until it
// is fetched, the record is available to other members, and uses no attempt if this member stops.
const fetchAhead = 500 * time.Millisecond

// demand is the number of records to fetch; mu is held.
func (q *queue) demand() int {
	if q.life.IsClosing() {
		return 0
	}
	return q.startsAhead(q.mu.wanted) - len(q.mu.ready)
}

// startsAhead returns how many of the wanted records Rate lets start within fetchAhead; mu is held.
func (q *queue) startsAhead(wanted int) int {
	if q.config.Rate == 0 {
		return wanted
	}
	afterFirst := fetchAhead - max(time.Until(q.mu.pacer.Next()), 0)
	if afterFirst <= 0 {
		return 0
	}
	return int(min(1+afterFirst.Seconds()*q.config.Rate, float64(wanted)))
}

// fetchRequest returns the session's next ShareFetch, for parts, which are grouped by topic. The broker remembers a
// session's partitions, so the request also names those to forget.
func (s *shareSession) fetchRequest(parts []sharePartition) *kmsg.ShareFetchRequest {
	const recordLimit = 1 // acquire no more than MaxRecords, even within a batch
	req := &kmsg.ShareFetchRequest{
		GroupID: &s.queue.config.Group, MemberID: &s.queue.memberID, ShareSessionEpoch: s.nextEpoch(),
		MinBytes: 1, MaxBytes: partitionFetchBytes, ShareAcquireMode: recordLimit,
	}
	for i, p := range parts {
		if i == 0 || p.topicID != parts[i-1].topicID {
			req.Topics = append(req.Topics, kmsg.ShareFetchRequestTopic{TopicID: p.topicID})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: p.tp.Partition})
	}

	changed := !slices.Equal(s.partitions, parts)
	for _, p := range s.partitions {
		if changed && !slices.Contains(parts, p) {
			req.ForgottenTopicsData = append(req.ForgottenTopicsData,
				kmsg.ShareFetchRequestForgottenTopicsData{TopicID: p.topicID, Partitions: []int32{p.tp.Partition}})
		}
	}
	s.partitions = parts
	return req
}

// fetch asks for the records that callers wait for, and reports whether it got any.
func (s *shareSession) fetch() (got bool) {
	if s.gauge == nil {
		s.gauge = s.newGauge()
		if s.gauge.Limit() < partitionFetchBytes {
			return false // the probe was slow, so another leader may have the turn by now
		}
	}
	q, start := s.queue, time.Now()
	q.mu.Lock()
	n := q.demand()
	parts := q.mu.partitions[s.leader]
	assigned := q.mu.assigned
	leaders := len(q.mu.partitions)
	q.mu.Unlock()
	if n <= 0 || len(parts) == 0 {
		return false
	}

	// The leaders take turns, so they share the wait: a round over idle ones stays short.
	req := s.fetchRequest(parts)
	wait := fetchWait / time.Duration(min(leaders, 10))
	req.MaxBytes = min(req.MaxBytes, int32(s.gauge.Limit()))
	req.MaxWaitMillis = millis(wait)
	req.MaxRecords = int32(client.PollLimit(n))
	req.BatchSize = int32(client.PollLimit(n))
	raw, err := s.request(req)
	resp, _ := raw.(*kmsg.ShareFetchResponse)
	if err == nil {
		err = codeError(resp.ErrorCode, q.config.Group, resp.ErrorMessage)
	}

	var problem error
	if err == nil {
		s.measure(resp, time.Since(start))
		got, problem = s.onFetched(resp, assigned)
	} else if !isAny(err, kerr.ShareSessionNotFound) { // a session ends with its idle connection
		s.gauge.Ended(0, time.Since(start), err)
		problem = err
	}

	q.mu.Lock()
	s.setProblem(problem)
	if err != nil {
		s.warnOfLost(s.reset(err), err)
	}
	for _, p := range parts {
		q.mu.fetched[p] = fetchState{q.mu.fetched[p].end, !got}
	}
	q.mu.Unlock()
	if !got {
		chans.Sleep(q.life.Closing, wait-time.Since(start)) // errors come back at once
	}
	return got
}

// onFetched turns the records that a response has acquired into leases, and reports whether there were any. Of the broker's errors
// it returns only the first of an assigned partition, since the group may not have set up the other partitions yet.
func (s *shareSession) onFetched(
	resp *kmsg.ShareFetchResponse, assigned map[sharePartition]bool,
) (got bool, err error) {
	results := map[sharePartition]*kmsg.ShareFetchResponseTopicPartition{}
	for _, t := range resp.Topics {
		for i, p := range t.Partitions {
			results[sharePartition{t.TopicID, partition("", p.Partition)}] = &t.Partitions[i]
		}
	}

	for _, at := range s.partitions {
		switch p := results[sharePartition{at.topicID, partition("", at.tp.Partition)}]; {
		case p == nil:
		case len(p.AcquiredRecords) > 0:
			got = true
			err = cmp.Or(err, s.onAcquired(at, p))
		case assigned[at]:
			err = cmp.Or(err, codeError(p.ErrorCode, at.tp, p.ErrorMessage))
		}
	}
	return got, err
}

// ownRecord copies a record. Each response has the whole batch, which a delayed record must not keep in memory.
func ownRecord(k *kgo.Record) stream.Record {
	r := toRecord(k)
	r.Key = bytes.Clone(r.Key)
	r.Value = bytes.Clone(r.Value)
	for i, h := range r.Headers {
		r.Headers[i] = stream.Header{Key: strings.Clone(h.Key), Value: bytes.Clone(h.Value)}
	}
	return r
}

// jobID returns the id of a record that a move or another client has written, or "". Its handler may rely on it.
func jobID(headers []stream.Header) string {
	for _, h := range slices.Backward(headers) {
		if h.Key == kafka.HeaderJobID {
			return string(h.Value)
		}
	}
	return ""
}

// onAcquired makes leases of the acquired offsets. The batches may hold other records too.
func (s *shareSession) onAcquired(at sharePartition, p *kmsg.ShareFetchResponseTopicPartition) (err error) {
	q := s.queue
	read, _ := q.client.readBatches(kgo.ProcessFetchPartitionOpts{Topic: at.tp.Topic, Partition: p.Partition},
		&kmsg.FetchResponseTopicPartition{Partition: p.Partition, RecordBatches: p.Records})
	if read.Err != nil {
		err = fmt.Errorf("%w: %s: %w", kafka.ErrCorrupt, at.tp, read.Err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.warnOfRepeats(p, len(read.Records), s.fetchTime)
	now := time.Now()
	locked := now.Add(-s.fetchTime)
	for _, acquired := range p.AcquiredRecords {
		q.mu.fetched[at] = fetchState{end: max(q.mu.fetched[at].end, acquired.LastOffset+1)}
		for offset := acquired.FirstOffset; offset <= acquired.LastOffset; {
			l := &lease{
				leaseKey: leaseKey{at, offset}, lastOffset: acquired.LastOffset, leader: s.leader, ack: ackRelease,
				attempt: int(acquired.DeliveryCount), acquired: now, renewed: locked, done: make(chan struct{}),
			}

			// A record gets a lease of its own. Offsets without one share a lease, up to the next record.
			i, found := slices.BinarySearchFunc(read.Records, offset, func(r *kgo.Record, offset int64) int {
				return cmp.Compare(r.Offset, offset)
			})
			if i < len(read.Records) {
				l.lastOffset = min(l.lastOffset, max(read.Records[i].Offset-1, offset))
			}
			switch {
			case found:
				l.delivery = &stream.Delivery{Record: ownRecord(read.Records[i]), Attempt: l.attempt}
				l.delivery.ID = jobID(l.delivery.Headers)
				hidden.Of(l.delivery).Bind(l.delivery, q.config.Group, nil)
				l.leaderEpoch = l.delivery.LeaderEpoch
				q.mu.ready = append(q.mu.ready, l)
				if !q.isLastAttempt(l) { // its caller may have left
					l.due = now.Add(q.mu.settings.lease)
				}
			case err != nil:
				q.setAck(l, ackRelease, q.mu.settings.lease, err)
			default: // markers, and what compaction has removed
				q.setAck(l, ackGap, 0, nil)
			}

			// The broker has given the record out again, so its earlier lock has run out.
			if old := q.mu.leases[l.leaseKey]; old != nil {
				q.finish(old, kafka.ErrLeaseLost)
			}
			q.mu.leases[l.leaseKey] = l
			offset = l.lastOffset + 1
		}
	}
	q.wakeCaller()
	return err
}
