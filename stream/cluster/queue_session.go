package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
)

// shareSessions schedules a queue's requests; q.mu guards it. It fetches from one broker at a time, because every
// record that it fetches uses an attempt, whether or not a worker is free. Acknowledgements go to all brokers at once.
type shareSessions struct {
	queue     *queue
	all       map[int32]*shareSession // by leader
	turn      int32                   // the leader to fetch from
	turnBegan time.Time
}

const (
	// maxTurn is how long a queue stays with a leader that has records, or does not respond.
	maxTurn = time.Second
	// renewInterval is the time between two renewals of a lock. It is short enough for the shortest Lease, because another client
	// can shorten Lease at any time.
	renewInterval = minLease / 3
)

// shareSession is a queue's session with one broker. It has one exchange at a time, which owns the fields from epoch on.
type shareSession struct {
	queue      *queue
	leader     int32
	busySince  time.Time // zero between exchanges; q.mu guards it
	epoch      int32     // of the next request; 0 opens a session
	partitions []sharePartition
	gauge      *gauge.Gauge // limits a fetch; nil before the first
	// These describe the last fetch.
	fetchBytes int
	fetchTime  time.Duration
}

// nextEpoch returns the epoch for a request, and advances it.
func (s *shareSession) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = kafka.NextEpoch(epoch)
	return epoch
}

// acknowledgement is a lease's result, or its renewal, on the way to the broker.
type acknowledgement struct {
	*lease
	kind int8
}

// run starts exchanges until the queue has stopped and all acknowledgements are sent. It also looks at intervals, because
// leases fall due without a signal.
func (s *shareSessions) run() {
	q := s.queue
	q.mu.Lock()
	for s.startExchanges() || !q.mu.stopping {
		changed := q.mu.changed.Next()
		q.mu.Unlock()
		chans.SleepUnless(context.Background(), retryInterval, changed)
		q.mu.Lock()
	}
	q.mu.Unlock()

	// Epoch -1 closes a session, upon which the broker releases whatever it still holds for this member.
	var closing sync.WaitGroup
	for _, session := range s.all {
		if session.epoch != 0 {
			req := &kmsg.ShareAcknowledgeRequest{GroupID: &q.config.Group, MemberID: &q.memberID, ShareSessionEpoch: -1}
			closing.Go(func() { _, _ = session.request(req) })
		}
	}
	closing.Wait()
}

// startExchanges gives each idle session its work, and reports whether any session is busy.
func (s *shareSessions) startExchanges() (busy bool) {
	acks := s.dueAcknowledgements()
	fetcher := s.nextFetcher()
	for leader, session := range s.all {
		if len(acks[leader]) > 0 || session == fetcher {
			session.busySince = time.Now()
			go s.exchange(session, acks[leader], session == fetcher)
		}
		if s.queue.mu.partitions[leader] == nil {
			session.setProblem(nil)
		}
		busy = busy || !session.busySince.IsZero()
	}
	return busy
}

// nextFetcher returns the idle session that should fetch now, or nil.
func (s *shareSessions) nextFetcher() *shareSession {
	if s.queue.demand() <= 0 || len(s.queue.mu.partitions) == 0 {
		return nil
	}
	if s.queue.mu.partitions[s.turn] == nil {
		s.passTurn()
	}

	for range s.queue.mu.partitions {
		if s.all[s.turn] == nil {
			s.all[s.turn] = &shareSession{queue: s.queue, leader: s.turn}
		}

		// A busy leader keeps its turn, but one that hangs must not starve the others.
		if session := s.all[s.turn]; session.busySince.IsZero() {
			return session
		} else if !session.mayHang() {
			break
		}
		s.passTurn()
	}
	return nil
}

// passTurn moves the fetching on to the leader with the next higher id, or to the first.
func (s *shareSessions) passTurn() {
	if leaders := slices.Sorted(maps.Keys(s.queue.mu.partitions)); len(leaders) > 0 {
		i, _ := slices.BinarySearch(leaders, s.turn+1)
		s.turn = leaders[i%len(leaders)]
		s.turnBegan = time.Now()
	}
}

// exchange is one session's turn, on a goroutine of its own. Acknowledgements go first: they may open the partition's
// window for the fetch.
func (s *shareSessions) exchange(session *shareSession, acks []acknowledgement, fetch bool) {
	if len(acks) > 0 {
		session.acknowledge(acks)
	}
	got := fetch && session.fetch()
	s.queue.mu.Lock()
	defer s.queue.mu.Unlock()
	if fetch && s.turn == session.leader && (!got || time.Since(s.turnBegan) > maxTurn) {
		s.passTurn()
	}
	session.busySince = time.Time{}
	s.queue.mu.changed.Broadcast()
}

// dueAcknowledgements returns the acknowledgements and renewals for the idle sessions, by leader.
func (s *shareSessions) dueAcknowledgements() map[int32][]acknowledgement {
	q := s.queue
	acks := map[int32][]acknowledgement{}
	for _, l := range q.mu.leases {
		switch {
		case !s.all[l.leader].busySince.IsZero():
		case l.isDue() || q.mu.stopping:
			if !l.ackIsFinal && q.mu.stopping {
				q.setAck(l, ackRelease, 0, errStopped)
			} else if !l.ackIsFinal {
				if q.mu.delivered[l.delivery] != nil {
					q.mu.counts.Expired++
				}
				q.setAck(l, ackRelease, 0, errLeaseOver)
			}
			acks[l.leader] = append(acks[l.leader], acknowledgement{l, l.ack})
		case time.Since(l.renewed) >= renewInterval:
			l.renewed = time.Now()
			acks[l.leader] = append(acks[l.leader], acknowledgement{l, ackRenew})
		}
	}
	return acks
}

// request sends a request once. It cannot be repeated, because the session's epoch has moved on.
func (s *shareSession) request(req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(s.queue.life.Aborted, s.queue.conn.timeout)
	defer cancel()
	if req.Key() == kmsg.ShareFetch.Int16() && !s.queue.client.options.hasOwnTimeout {
		ctx = s.queue.life.Aborted // the connection fails as soon as it is silent
	}
	resp, err := s.queue.conn.Broker(int(s.leader)).Request(ctx, req)
	if err = requestError(err); errors.Is(err, ErrAccessDenied) {
		return nil, err
	} else if err != nil { // must not match a caller's context error
		return nil, fmt.Errorf("broker %d: %v", s.leader, err)
	}
	return resp, nil
}

func (s *shareSession) setProblem(err error) {
	s.queue.setProblem(fmt.Sprint("broker ", s.leader), err)
}

// reset gives up the session and its leases; q.mu is held. The broker delivers their records again.
func (s *shareSession) reset(cause error) (lost int) {
	s.epoch = 0
	s.partitions = nil
	for _, l := range s.queue.mu.leases {
		if l.leader == s.leader {
			s.queue.finish(l, fmt.Errorf("%w: %w", kafka.ErrLeaseLost, cause))
			lost++
		}
	}
	return lost
}

func (s *shareSession) warnOfLost(leases int, cause error) {
	if leases > 0 {
		s.queue.warn("leases lost; their records may be delivered again", "leases", leases, "error", cause)
	}
}

// acknowledgeRequest builds the request for acks. It sorts them in place, because the broker requires each partition's offsets in
// ascending order.
func (s *shareSession) acknowledgeRequest(acks []acknowledgement) *kmsg.ShareAcknowledgeRequest {
	req := &kmsg.ShareAcknowledgeRequest{
		GroupID: &s.queue.config.Group, MemberID: &s.queue.memberID, ShareSessionEpoch: s.nextEpoch(),
	}
	slices.SortFunc(acks, func(a, b acknowledgement) int {
		return cmp.Or(slices.Compare(a.topicID[:], b.topicID[:]), a.tp.Compare(b.tp), cmp.Compare(a.offset, b.offset))
	})

	for i, a := range acks {
		if i == 0 || a.topicID != acks[i-1].topicID {
			req.Topics = append(req.Topics, kmsg.ShareAcknowledgeRequestTopic{TopicID: a.topicID})
		}
		t := &req.Topics[len(req.Topics)-1]
		if i == 0 || a.sharePartition != acks[i-1].sharePartition {
			t.Partitions = append(t.Partitions, kmsg.ShareAcknowledgeRequestTopicPartition{Partition: a.tp.Partition})
		}
		batches := &t.Partitions[len(t.Partitions)-1].AcknowledgementBatches
		*batches = append(*batches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
			FirstOffset: a.offset, LastOffset: a.lastOffset, AcknowledgeTypes: []int8{a.kind},
		})
		req.IsRenewAck = req.IsRenewAck || a.kind == ackRenew
	}
	return req
}

// acknowledge sends acknowledgements and renewals. It ends each lease except those that were renewed. An acknowledgement
// without a response may have been applied, so its outcome is unknown.
func (s *shareSession) acknowledge(acks []acknowledgement) {
	q := s.queue
	raw, err := s.request(s.acknowledgeRequest(acks))
	resp, _ := raw.(*kmsg.ShareAcknowledgeResponse)
	if err == nil {
		err = codeError(resp.ErrorCode, q.config.Group, resp.ErrorMessage)
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	lost, cause := 0, err
	for _, a := range acks {
		failure := err
		if failure == nil {
			failure = acknowledgeError(resp, a.sharePartition)
		}
		switch {
		case failure == nil && a.kind == ackRenew:
		case failure == nil:
			q.finish(a.lease, nil)
		case resp == nil && a.kind != ackRenew:
			q.finish(a.lease, kafka.OutcomeUnknown(failure))
		default:
			q.finish(a.lease, fmt.Errorf("%w: %w", kafka.ErrLeaseLost, failure))
		}
		if failure != nil {
			lost, cause = lost+1, failure
		}
	}
	if err != nil {
		lost += s.reset(err)
	}
	s.warnOfLost(lost, cause)
	if lost > 0 && s.fetchTime > q.mu.settings.lease-renewInterval {
		q.warn(warnSlowFetch, "bytes", s.fetchBytes, "took", s.fetchTime, "lease", q.mu.settings.lease)
	}
}

// acknowledgeError returns the broker's result for one partition.
func acknowledgeError(resp *kmsg.ShareAcknowledgeResponse, at sharePartition) error {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.TopicID == at.topicID && p.Partition == at.tp.Partition {
				return codeError(p.ErrorCode, at.tp, p.ErrorMessage)
			}
		}
	}
	return errNoResponse
}
