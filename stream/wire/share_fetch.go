package wire

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

const (
	// maxShareBytes limits the records of a response, beyond the last one.
	maxShareBytes = 8 << 20
	// A session that holds jobs waits for more only for a time within these bounds; see shareWait.
	minBusyWait = 2 * time.Millisecond
	maxBusyWait = 500 * time.Millisecond
)

type sharedPartition = kmsg.ShareFetchResponseTopicPartition

// shareResponse collects the partitions of a ShareFetch response. Each is listed once.
type shareResponse struct {
	topics     [][16]byte // in the order of their first mention
	partitions map[[16]byte][]*sharedPartition
	index      map[sharedKey]*sharedPartition
}

type sharedKey struct {
	topic     [16]byte
	partition int32
}

func newShareResponse() *shareResponse {
	return &shareResponse{partitions: map[[16]byte][]*sharedPartition{}, index: map[sharedKey]*sharedPartition{}}
}

// partition returns an entry, which it adds if needed.
func (r *shareResponse) partition(topic [16]byte, n int32) *sharedPartition {
	p := r.index[sharedKey{topic, n}]
	if p == nil {
		p = &sharedPartition{Partition: n, Records: []byte{}}
		r.index[sharedKey{topic, n}] = p
		if r.partitions[topic] == nil {
			r.topics = append(r.topics, topic)
		}
		r.partitions[topic] = append(r.partitions[topic], p)
	}
	return p
}

func (r *shareResponse) hasErrors() bool {
	for _, p := range r.index {
		if p.ErrorCode != 0 || p.AcknowledgeErrorCode != 0 {
			return true
		}
	}
	return false
}

func (r *shareResponse) list() (topics []kmsg.ShareFetchResponseTopic) {
	for _, id := range r.topics {
		t := kmsg.ShareFetchResponseTopic{TopicID: id}
		for _, p := range r.partitions[id] {
			t.Partitions = append(t.Partitions, *p)
		}
		topics = append(topics, t)
	}
	return topics
}

func (c *conn) shareFetch(req *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
	err := c.fetchJobs(req, resp)
	resp.ErrorCode, resp.ErrorMessage = errorCode(err), errorMessage(err)
}

// fetchJobs applies the request's acknowledgements and then takes jobs, so that one sync serves both.
func (c *conn) fetchJobs(req *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) error {
	session, err := c.sessionFor(req)
	if err != nil {
		return err
	}
	out := newShareResponse()
	acks := c.newAcknowledger(session, req.ShareSessionEpoch, req.IsRenewAck)
	acks.applyAll(req, out)

	var leases []*lease.Lease
	if !acks.isLast {
		order := member.Order{Partitions: c.updatePartitions(session, req, out)}
		if req.MaxRecords > 0 && !acks.hasEnded {
			order.MaxJobs = int(req.MaxRecords)
			order.MaxBytes = c.shareBytes(req)
			order.Wait = c.shareWait(session, req, out)
			leases, err = session.jobs.Take(c.ctx, order)
			acks.hasEnded = errors.Is(err, kafka.ErrClosed)
		}
	}
	err = cmp.Or(acks.finish(), err)
	if err == nil && len(leases) > 0 {
		c.shareSessions.noteUse(session)
		resp.ThrottleMillis, err = c.addJobs(session, out, leases)
	}
	if err = cmp.Or(err, c.ctx.Err()); err != nil {
		session.jobs.Return(leases)
		return err
	}
	resp.AcquisitionLockTimeoutMillis = lockTimeout(acks.settings)
	resp.Topics = out.list()
	return nil
}

// sessionFor checks a request, and opens or finds its session.
func (c *conn) sessionFor(req *kmsg.ShareFetchRequest) (*shareSession, error) {
	key := shareKey{orEmpty(req.GroupID), orEmpty(req.MemberID)}
	if err := key.check(); err != nil {
		return nil, err
	}
	if req.IsRenewAck && (req.MaxRecords != 0 || req.MaxBytes != 0 || req.MinBytes != 0 || req.MaxWaitMillis != 0) {
		return nil, refusef(kerr.InvalidRequest, "a fetch with renewals must not ask for records or wait")
	}
	if req.ShareSessionEpoch != openingEpoch {
		return c.resumeShareSession(key, req.ShareSessionEpoch)
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if len(p.AcknowledgementBatches) > 0 {
				return nil, refusef(kerr.InvalidRequest, "a fetch that opens a session has nothing to acknowledge")
			}
		}
	}
	return c.openShareSession(key)
}

// applyAll applies the acknowledgements that come with a fetch.
func (a *acknowledger) applyAll(req *kmsg.ShareFetchRequest, out *shareResponse) {
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if len(p.AcknowledgementBatches) == 0 {
				continue
			}
			batches := make([]ackBatch, len(p.AcknowledgementBatches))
			for i, b := range p.AcknowledgementBatches {
				batches[i] = ackBatch(b)
			}
			result := out.partition(t.TopicID, p.Partition)
			a.apply(t.TopicID, p.Partition, batches, func(err error) {
				result.AcknowledgeErrorCode, result.AcknowledgeErrorMessage = errorCode(err), errorMessage(err)
			})
		}
	}
}

// shareBytes returns the size at which a response takes no further job.
func (c *conn) shareBytes(req *kmsg.ShareFetchRequest) int {
	if c.fetchMemory.scarce() {
		return min(int(req.MaxBytes), freeFetchBytes)
	}
	return min(int(req.MaxBytes), maxShareBytes)
}

// shareWait returns how long a fetch waits for a job.
//
// A client sends its next fetch while it is still working, and cannot acknowledge until that fetch has returned. With a limit per
// key, the key's next job waits for the acknowledgement, while the fetch waits for that job. So a session that holds jobs starts
// with a short wait, which grows with the time that its jobs take.
func (c *conn) shareWait(session *shareSession, req *kmsg.ShareFetchRequest, out *shareResponse) time.Duration {
	if out.hasErrors() {
		return 0
	}
	wait := min(time.Duration(req.MaxWaitMillis)*time.Millisecond, c.o.IdleTimeout)
	if session.jobs.InWork() == 0 {
		return wait
	}
	c.shareSessions.mu.Lock()
	defer c.shareSessions.mu.Unlock()
	return min(wait, max(time.Since(session.lastUsed)/2, minBusyWait), maxBusyWait)
}

// addJobs puts the jobs into the response, and returns the client's pause in ms.
func (c *conn) addJobs(session *shareSession, out *shareResponse, leases []*lease.Lease) (throttle int32, err error) {
	slices.SortFunc(leases, func(a, b *lease.Lease) int {
		return cmp.Or(a.TopicPartition.Compare(b.TopicPartition), cmp.Compare(a.Offset, b.Offset))
	})
	records := make([]*records.Record, len(leases))
	size := 0
	for i, l := range leases {
		records[i] = l.TakeRecord()
		size += records[i].Size()
	}
	if size > freeFetchBytes {
		const copies = 2 // in the response, and in its encoding
		if err := c.fetchMemory.acquire(c.ctx, copies*size); err != nil {
			return 0, err
		}
		c.copied = copies * size
	}

	var builder batch.Builder
	sent := 0
	for len(leases) > 0 {
		n := neighbours(records)
		p := out.partition(leases[0].TopicID(), leases[0].Partition)
		encoded := batchOf(&builder, records[:n])
		p.Records = append(p.Records, encoded...)
		sent += len(encoded)
		for _, l := range leases[:n] {
			addAcquired(p, l)
		}
		leases, records = leases[n:], records[n:]
	}
	session.lastResponse.Store(int64(sent))
	return c.throttle(&c.fetchQuota, sent), nil
}

// neighbours returns how many of the first records have consecutive offsets in one stored batch.
func neighbours(records []*records.Record) int {
	first := records[0]
	for i, r := range records {
		follows := r.TopicPartition == first.TopicPartition && r.Offset == first.Offset+int64(i)
		if !follows || r.Batch.BaseOffset() != first.Batch.BaseOffset() {
			return i
		}
	}
	return len(records)
}

// batchOf returns an uncompressed batch of neighbours, in the builder's memory. Kafka sends the stored batch, however
// few of its records are acquired.
func batchOf(builder *batch.Builder, records []*records.Record) batch.Batch {
	builder.Reset(builder.Buffer(maxShareBytes))
	for _, r := range records {
		builder.AppendRecord(&r.Record, math.MaxInt32)
	}
	stored := records[0].Batch
	stamp := batch.NoProducer()
	stamp.BaseOffset = records[0].Offset
	stamp.LeaderEpoch = stored.LeaderEpoch()
	stamp.Attributes = stored.Attributes() & batch.AttrLogAppendTime
	return builder.Seal(stamp)
}

// addAcquired adds a job to the partition's ranges, each of which has one delivery count.
func addAcquired(p *sharedPartition, l *lease.Lease) {
	count := int16(min(l.Attempt, math.MaxInt16))
	if n := len(p.AcquiredRecords); n > 0 {
		if last := &p.AcquiredRecords[n-1]; last.LastOffset+1 == l.Offset && last.DeliveryCount == count {
			last.LastOffset++
			return
		}
	}
	p.AcquiredRecords = append(p.AcquiredRecords, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{
		FirstOffset: l.Offset, LastOffset: l.Offset, DeliveryCount: count,
	})
}
