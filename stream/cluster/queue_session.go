package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// shareSessions is the state of a queue's goroutine. It asks one broker at a time, because every record that it
// fetches uses an attempt, whether or not a worker is free.
type shareSessions struct {
	q         *queue
	open      map[int32]*shareSession // by leader
	turn      int                     // selects the leader to fetch from
	turnBegan time.Time
}

type shareSession struct {
	epoch      int32 // of the next request
	partitions []sharePartition
}

func (s *shareSession) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = epoch%math.MaxInt32 + 1
	return epoch
}

type acknowledgement struct {
	*lease
	kind int8
}

func (s *shareSessions) run() {
	q := s.q
	for {
		q.mu.Lock()
		acks, assignment, stopping := s.dueAcknowledgements(), q.mu.assignment, q.mu.stopping
		wanted := q.mu.wanted - len(q.mu.ready)
		fetch := wanted > 0 && len(assignment) > 0 && q.closing.Err() == nil
		if len(acks) == 0 && !fetch && !stopping {
			q.awaitChange(context.Background(), retryInterval)
		}
		q.mu.Unlock()
		for leader, acks := range acks {
			s.acknowledge(leader, acks)
		}
		if stopping {
			break
		}
		if fetch {
			s.fetchNext(assignment, wanted)
		}
	}
	for leader := range s.open {
		_, _ = s.request(leader,
			&kmsg.ShareAcknowledgeRequest{GroupID: &q.cfg.Group, MemberID: &q.memberID, ShareSessionEpoch: -1})
	}
}

// dueAcknowledgements returns the answers and renewals to send, by leader; q.mu is held.
func (s *shareSessions) dueAcknowledgements() map[int32][]acknowledgement {
	q, acks := s.q, map[int32][]acknowledgement{}
	for _, l := range q.mu.leases {
		if l.isDue() || q.mu.stopping {
			q.withdraw(l)
			acks[l.leader] = append(acks[l.leader], acknowledgement{l, l.answer})
		} else if time.Since(l.renewed) >= q.cfg.Lease/3 {
			l.renewed = time.Now()
			acks[l.leader] = append(acks[l.leader], acknowledgement{l, ackRenew})
		}
	}
	return acks
}

// request gives up early enough to renew the locks on the other brokers.
func (s *shareSessions) request(leader int32, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(s.q.aborted, s.q.cfg.Lease/2)
	defer cancel()
	resp, err := s.q.conn.Broker(int(leader)).Request(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("%w %d: %v", errNoResponse, leader, err)
	}
	return resp, nil
}

// reset gives up a session and its leases. The broker delivers their records again.
func (s *shareSessions) reset(leader int32, cause error) {
	delete(s.open, leader)
	s.q.mu.Lock()
	defer s.q.mu.Unlock()
	for _, l := range s.q.mu.leases {
		if l.leader == leader {
			s.q.finish(l, fmt.Errorf("%w: %v", kafka.ErrLeaseLost, cause))
		}
	}
}

func (s *shareSessions) acknowledgeRequest(leader int32, acks []acknowledgement) *kmsg.ShareAcknowledgeRequest {
	req := &kmsg.ShareAcknowledgeRequest{
		GroupID: &s.q.cfg.Group, MemberID: &s.q.memberID, ShareSessionEpoch: s.open[leader].nextEpoch(),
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
			FirstOffset: a.offset, LastOffset: a.last, AcknowledgeTypes: []int8{a.kind},
		})
		req.IsRenewAck = req.IsRenewAck || a.kind == ackRenew
	}
	return req
}

func (s *shareSessions) acknowledge(leader int32, acks []acknowledgement) {
	q := s.q
	raw, err := s.request(leader, s.acknowledgeRequest(leader, acks))
	resp, _ := raw.(*kmsg.ShareAcknowledgeResponse)
	if err == nil {
		err = codeError(resp.ErrorCode, q.cfg.Group, resp.ErrorMessage)
	}
	problem := err
	q.mu.Lock()
	for _, a := range acks {
		if resp == nil {
			q.finish(a.lease, kafka.OutcomeUnknown(err))
		} else if refused := cmp.Or(err, acknowledgeError(resp, a.sharePartition)); refused != nil {
			problem = refused
			q.finish(a.lease, fmt.Errorf("%w: %v", kafka.ErrLeaseLost, refused))
		} else if a.kind != ackRenew {
			q.finish(a.lease, nil)
		}
	}
	q.mu.Unlock()
	if err != nil {
		s.reset(leader, err)
	}
	if problem != nil {
		q.reportProblem(problem)
	}
}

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

// fetchNext stays with a leader while it has records, for up to a second.
func (s *shareSessions) fetchNext(assignment map[int32][]sharePartition, wanted int) {
	leaders := slices.Sorted(maps.Keys(assignment))
	leader, wait, start := leaders[s.turn%len(leaders)], fetchWait/time.Duration(len(leaders)), time.Now()
	got, err := s.fetch(leader, assignment[leader], wanted, wait)
	if s.q.reportProblem(err); !got {
		sleep(s.q.closing, wait-time.Since(start)) // errors come back at once
	}
	if !got || time.Since(s.turnBegan) > time.Second {
		s.turn, s.turnBegan = s.turn%len(leaders)+1, time.Now()
	}
}

func (s *shareSessions) fetchRequest(leader int32, parts []sharePartition) *kmsg.ShareFetchRequest {
	const recordLimit = 1 // acquire no more than MaxRecords, even within a batch
	session := cmp.Or(s.open[leader], &shareSession{})
	req := &kmsg.ShareFetchRequest{
		GroupID: &s.q.cfg.Group, MemberID: &s.q.memberID, ShareSessionEpoch: session.nextEpoch(),
		MinBytes: 1, MaxBytes: partitionFetchBytes, ShareAcquireMode: recordLimit,
	}
	for i, p := range parts {
		if i == 0 || p.topicID != parts[i-1].topicID {
			req.Topics = append(req.Topics, kmsg.ShareFetchRequestTopic{TopicID: p.topicID})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: p.tp.Partition})
	}
	for _, p := range session.partitions {
		if !slices.Contains(parts, p) {
			req.ForgottenTopicsData = append(req.ForgottenTopicsData,
				kmsg.ShareFetchRequestForgottenTopicsData{TopicID: p.topicID, Partitions: []int32{p.tp.Partition}})
		}
	}
	s.open[leader], session.partitions = session, parts
	return req
}

func (s *shareSessions) fetch(leader int32, parts []sharePartition, n int, wait time.Duration) (got bool, err error) {
	req := s.fetchRequest(leader, parts)
	req.MaxWaitMillis, req.MaxRecords, req.BatchSize = millis(wait), int32(pollLimit(n)), int32(pollLimit(n))
	raw, err := s.request(leader, req)
	resp, _ := raw.(*kmsg.ShareFetchResponse)
	if err == nil {
		err = codeError(resp.ErrorCode, s.q.cfg.Group, resp.ErrorMessage)
	}
	if err != nil {
		s.reset(leader, err)
		return false, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			for _, at := range parts {
				if at.topicID == t.TopicID && at.tp.Partition == p.Partition {
					err = cmp.Or(err, codeError(p.ErrorCode, at.tp, p.ErrorMessage), s.q.onAcquired(leader, at, &p))
					got = got || len(p.AcquiredRecords) > 0
				}
			}
		}
	}
	return got, err
}

// onAcquired makes leases of the acquired offsets. The batches may hold other records too.
func (q *queue) onAcquired(leader int32, at sharePartition, p *kmsg.ShareFetchResponseTopicPartition) (err error) {
	if len(p.AcquiredRecords) == 0 {
		return nil
	}
	read, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Topic: at.tp.Topic, Partition: p.Partition},
		&kmsg.FetchResponseTopicPartition{RecordBatches: p.Records}, q.c.decompressor, nil)
	missing := ackGap // markers, and what compaction has removed
	if read.Err != nil {
		missing, err = ackRelease, fmt.Errorf("%w: %s: %w", kafka.ErrCorrupt, at.tp, read.Err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, acquired := range p.AcquiredRecords {
		for offset := acquired.FirstOffset; offset <= acquired.LastOffset; {
			l := &lease{
				leaseKey: leaseKey{at, offset}, last: acquired.LastOffset, leader: leader, answer: missing,
				attempt: int(acquired.DeliveryCount), due: time.Now(), renewed: time.Now(), done: make(chan struct{}),
			}
			i, found := slices.BinarySearchFunc(read.Records, offset, func(r *kgo.Record, offset int64) int {
				return cmp.Compare(r.Offset, offset)
			})
			if found {
				l.delivery = &stream.Delivery{Record: toRecord(read.Records[i]), Attempt: l.attempt}
				l.last, l.leaderEpoch, l.answer, l.due = offset, l.delivery.LeaderEpoch, ackRelease, l.due.Add(q.cfg.Lease)
				q.mu.ready = append(q.mu.ready, l)
			} else if i < len(read.Records) {
				l.last = min(l.last, read.Records[i].Offset-1)
			}
			if old := q.mu.leases[l.leaseKey]; old != nil {
				q.finish(old, kafka.ErrLeaseLost)
			}
			q.mu.leases[l.leaseKey], offset = l, l.last+1
		}
	}
	q.mu.changed.broadcast()
	return err
}
