package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/stream"
)

// This file packs the batches that wait for a leader into Produce requests, and sends those.

// replicationTimeout is how long a leader waits for its followers before the batch is retried.
const replicationTimeout = 10 * time.Second

// produceCall is one batch in a Produce request.
type produceCall struct {
	tp       stream.TopicPartition
	topic    topicVersion
	data     []byte
	canBeCut bool // it fails with errTooLargeForLink if it exceeds the limit of the link
	isExempt bool // see bound.Tag
	leader   int32
	done     chan struct{}
	err      error
	produceAnswer
}

// errTooLargeForLink hands a batch back unsent, to be cut into pieces.
var errTooLargeForLink = errors.New("the batch is too large for the speed of the link")

// produceAnswer is what a broker says of a batch, beside its error.
type produceAnswer struct {
	offset     int64
	appendTime int64   // -1 unless the topic uses LogAppendTime
	invalid    []int32 // the indexes of the records for which the batch was refused, if it names them (KIP-467)
}

// leaderQueue is the traffic of a producer to one leader. It exists while a goroutine runs sendRequests. The producer's lock guards it.
type leaderQueue struct {
	calls   []*produceCall // not sent yet, oldest first
	changed chans.Change   // a call was added, or a request has ended
	// The requests in flight, and their bytes.
	requests, bytes int
}

// produceRequest is the calls that share a request. A request has one batch of a partition at most.
type produceRequest struct {
	calls map[stream.TopicPartition]*produceCall
	size  int // in bytes, at most
	ahead int // bytes of the requests that were in flight before it
	// leaves is called once no later request can overtake this one on its connection.
	leaves func()
}

// submit adds a batch to the leader's next request; p.mu is held.
func (p *producer) submit(leader int32, call *produceCall) {
	call.leader = leader
	q := p.mu.leaders[leader]
	if q == nil {
		q = new(leaderQueue)
		p.mu.leaders[leader] = q
		go p.sendRequests(leader, q)
	}
	q.calls = append(q.calls, call)
	q.changed.Broadcast()
}

// withdraw takes back a call that is still queued, which is then certainly not written. It reports whether it could. p.mu is held.
func (p *producer) withdraw(call *produceCall) bool {
	q := p.mu.leaders[call.leader]
	if q == nil || !slices.Contains(q.calls, call) {
		return false
	}
	q.calls = slices.DeleteFunc(q.calls, func(queued *produceCall) bool { return queued == call })
	call.end(fmt.Errorf("%w: %w", errNotSent, errNotYet))
	return true
}

// end gives the call its result.
func (call *produceCall) end(err error) {
	call.err = err
	close(call.done)
}

// sendRequests sends a leader's batches until none is left. Those that arrive while no request may leave share the next.
func (p *producer) sendRequests(leader int32, q *leaderQueue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		if q.requests > 0 && !p.mayAddRequest(leader, q) {
			changed := q.changed.Next()
			p.mu.Unlock()
			<-changed
			p.mu.Lock()
			continue
		}
		p.probeFor(leader, q)
		if len(q.calls) == 0 {
			break
		}
		linkBytes := p.client.links.to(leader).up.Limit()
		if first := q.calls[0]; first.canBeCut && len(first.data) > linkBytes {
			q.calls = q.calls[1:]
			first.end(errTooLargeForLink)
			continue
		}

		request := q.takeRequest(min(p.backlogRoom(), linkBytes-q.bytes))
		p.mu.Unlock()
		if p.window > 1 {
			hasLeft := make(chan struct{})
			request.leaves = sync.OnceFunc(func() { close(hasLeft) })
			go p.runRequest(leader, q, request)
			<-hasLeft
		} else {
			p.runRequest(leader, q, request)
		}
		p.mu.Lock()
	}
	delete(p.mu.leaders, leader)
}

// mayAddRequest reports whether a request may join those in flight. All of them together keep to the limit of the link, so that the last
// does not time out behind the others. A probe needs the link for itself. p.mu is held.
func (p *producer) mayAddRequest(leader int32, q *leaderQueue) bool {
	if len(q.calls) == 0 || q.requests >= p.window {
		return false
	}
	link := p.client.links.to(leader)
	return q.bytes+q.calls[0].size() <= link.up.Limit() && !link.needsProbe(q.totalBytes())
}

// size returns the bytes that the call adds to a request, at most.
func (call *produceCall) size() int { return inRequest(call.tp.Topic, len(call.data)) }

// totalBytes returns the bytes of the batches that are queued or in flight.
func (q *leaderQueue) totalBytes() int {
	bytes := q.bytes
	for _, call := range q.calls {
		bytes += len(call.data)
	}
	return bytes
}

// takeRequest moves the oldest calls that fit into room bytes, and at least one, into a request, which then counts as in flight.
func (q *leaderQueue) takeRequest(room int) *produceRequest {
	request := &produceRequest{calls: map[stream.TopicPartition]*produceCall{}, ahead: q.bytes, leaves: func() {}}
	var later []*produceCall // of partitions that are in the request already
	for ; len(q.calls) > 0; q.calls = q.calls[1:] {
		call := q.calls[0]
		if request.calls[call.tp] != nil {
			later = append(later, call)
			continue
		}
		if len(request.calls) > 0 && request.size+call.size() > room {
			break
		}
		request.size += call.size()
		request.calls[call.tp] = call
	}
	if len(later) > 0 {
		q.calls = append(later, q.calls...)
	}
	q.requests++
	q.bytes += request.size
	return request
}

// runRequest sends a request, and gives each of its calls a result.
func (p *producer) runRequest(leader int32, q *leaderQueue, request *produceRequest) {
	defer request.leaves() // it may have failed before it could leave
	err := p.sendRequest(leader, request)
	for _, call := range request.calls {
		call.end(err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if unanswered := len(request.calls) > 0; unanswered && request.size > p.requestRoom {
		p.mu.smallUntil = time.Now().Add(smallRequestsFor)
	}
	q.requests--
	q.bytes -= request.size
	q.changed.Broadcast()
}

// watchedRequest tells when franz-go encodes a request. It does that on the goroutine that writes to the connection.
type watchedRequest struct {
	*kmsg.ProduceRequest
	encoding func()
}

func (r watchedRequest) AppendTo(dst []byte) []byte {
	r.encoding()
	return r.ProduceRequest.AppendTo(dst)
}

// sendRequest completes and removes the calls that the leader answers. It returns the error of the others.
func (p *producer) sendRequest(leader int32, request *produceRequest) (err error) {
	calls := request.calls

	req := &kmsg.ProduceRequest{Acks: p.acks, TimeoutMillis: millis(replicationTimeout)}
	ctx, check := p.ctx, p.topicCheckOf(leader)
	if p.session != nil {
		req.TransactionID = &p.session.name
	} else if ctx, err = check.guard(ctx, p.client.conn.Broker(int(leader)), calls); err != nil {
		return err
	}
	size := 0
	for topic, ps := range byTopic(partitionsOf(calls)) {
		t := kmsg.ProduceRequestTopic{Topic: topic}
		for _, n := range ps {
			call := calls[partition(topic, n)]
			entry := kmsg.ProduceRequestTopicPartition{Partition: n, Records: call.data}
			if call.isExempt {
				entry.UnknownTags.Set(bound.Tag, nil)
			}
			t.Partitions = append(t.Partitions, entry)
			size += len(call.data)
		}
		req.Topics = append(req.Topics, t)
	}

	if p.acks == acksNone {
		return p.sendUnanswered(ctx, leader, req, request)
	}
	start := time.Now()
	resp, err := p.conn.Broker(int(leader)).Request(ctx, watchedRequest{req, request.leaves})
	if err != nil {
		// The broker may have a new address, which franz-go learns from any metadata on these connections.
		_, _ = p.conn.brokers(p.ctx)
		return produceError(err, size)
	}
	p.client.links.to(leader).up.Completed(request.ahead+size, check.since(start))

	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for _, r := range t.Partitions {
			if call := calls[partition(t.Topic, r.Partition)]; call != nil {
				delete(calls, call.tp)
				call.offset = r.BaseOffset
				call.appendTime = r.LogAppendTime
				for _, record := range r.ErrorRecords {
					call.invalid = append(call.invalid, record.RelativeOffset)
				}
				call.err = codeError(r.ErrorCode, call.tp, r.ErrorMessage)
				if full := diskFullError(r.ErrorCode, call.tp, r.ErrorMessage); full != nil && p.client.hasFullQueues() {
					call.err = full
				}
				if full := refusalOf(&r); full != nil {
					call.err = full
				}
				close(call.done)
			}
		}
	}
	return errNoResponse
}
