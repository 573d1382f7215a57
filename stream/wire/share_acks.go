package wire

import (
	"errors"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// The types of an acknowledgement.
const (
	ackGap = iota
	ackAccept
	ackRelease
	ackReject
	ackRenew
)

type ackBatch = kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch

// acknowledger applies the acknowledgements of one request, partition by partition.
type acknowledger struct {
	*conn
	session  *shareSession
	settings meta.Queue
	mayRenew bool // the request says that it has renewals
	isLast   bool // the request closes the session

	applied  []appliedAcks
	hasEnded bool // the queue has ended the session
}

// appliedAcks is a partition's acknowledgements that have been applied, and are not yet known to be durable.
type appliedAcks struct {
	commit *ledger.Commit
	report func(error)
}

func (c *conn) newAcknowledger(session *shareSession, epoch int32, mayRenew bool) *acknowledger {
	settings, _ := session.queue.Use()
	return &acknowledger{conn: c, session: session, settings: settings, mayRenew: mayRenew, isLast: epoch == closingEpoch}
}

// apply applies all of a partition's batches or none. It calls report with an error, now or in finish.
func (a *acknowledger) apply(topic [16]byte, n int32, batches []ackBatch, report func(error)) {
	tp, err := a.sharePartition(topic, n)
	if err != nil {
		report(err)
		return
	}
	acks, err := a.parse(batches)
	if err != nil {
		report(err)
		return
	}
	isReturn := func(ack member.RangeAck) bool { return !ack.Renew && ack.Type == lease.Return }
	acks = slices.DeleteFunc(acks, isReturn) // the end of the session decides about those
	commit, err := a.session.jobs.Acknowledge(tp, acks)
	switch {
	case errors.Is(err, kafka.ErrClosed):
		a.hasEnded = true
	case err != nil:
		report(err)
	case commit != nil:
		a.applied = append(a.applied, appliedAcks{commit, report})
		a.shareSessions.noteUse(a.session)
		if slices.ContainsFunc(acks, func(ack member.RangeAck) bool { return !ack.Renew }) {
			a.session.hasAcknowledged.Store(true)
		}
	}
}

// parse checks a partition's batches, and converts them to ranges. A batch has either one type for each offset, or one type for all
// its offsets.
func (a *acknowledger) parse(batches []ackBatch) (acks []member.RangeAck, err error) {
	previous := int64(-1)
	for _, b := range batches {
		types := int64(len(b.AcknowledgeTypes))
		switch {
		case b.FirstOffset <= previous || b.LastOffset < b.FirstOffset || b.LastOffset == math.MaxInt64:
			return nil, refusef(kerr.InvalidRequest, "the offsets to acknowledge overlap, or are not in ascending order")
		case types != 1 && types != b.LastOffset-b.FirstOffset+1:
			return nil, refusef(kerr.InvalidRequest, "%d types for the offsets %d to %d", types, b.FirstOffset, b.LastOffset)
		}
		previous = b.LastOffset

		for i, kind := range b.AcknowledgeTypes {
			ack, err := a.meaningOf(kind)
			if err != nil {
				return nil, err
			}
			ack.First = b.FirstOffset + int64(i)
			ack.Last = ack.First
			if types == 1 {
				ack.Last = b.LastOffset
			}
			acks = append(acks, ack)
		}
	}
	return acks, nil
}

func (a *acknowledger) meaningOf(kind int8) (ack member.RangeAck, err error) {
	switch kind {
	case ackAccept:
		ack.Type = lease.Accept
	case ackRelease:
		ack.Type = a.typeOfRelease()
		ack.Reason = "released by a Kafka client"
		// A client that closes may release jobs that it has only fetched ahead, and those have not failed.
		ack.BacksOff = !a.isLast && !a.session.isClusterQueue
	case ackReject:
		ack.Type = lease.Reject
		ack.Reason = "rejected by a Kafka client"
	case ackGap: // only records are handed out, so this one must not vanish
		ack.Type = lease.Reject
		ack.Reason = "a Kafka client has found no record at this offset"
	case ackRenew:
		ack.Renew = true
		if !a.mayRenew {
			err = refusef(kerr.InvalidRequest, "the request has a renewal, but does not say so")
		} else if !allowsRenewals(a.settings) {
			err = refusef(kerr.InvalidRecordState, "%s is false", renewSetting)
		}
	default:
		err = refusef(kerr.InvalidRequest, "%d is not a type of acknowledgement", kind)
	}
	return ack, err
}

// typeOfRelease returns the type of acknowledgement for a release: lease.Return if franz-go is closing the session, and otherwise
// lease.Release. On closing, franz-go releases the jobs that it has fetched ahead, which no worker has seen. apply ignores those
// releases and leaves the jobs to the end of the session, as Java's client does by itself.
func (a *acknowledger) typeOfRelease() lease.AckType {
	if a.isLast && a.software == franzGo {
		return lease.Return
	}
	return lease.Release
}

// finish waits until the acknowledgements are durable, and closes the session if that is due. Its error is for the
// whole request.
func (a *acknowledger) finish() error {
	if a.isLast || a.hasEnded {
		a.shareSessions.close(a.session)
	}
	for _, acks := range a.applied {
		a.session.queue.Hurry(acks.commit)
		if err := acks.commit.Wait(a.ctx); err != nil {
			acks.report(refusef(kerr.KafkaStorageError, "%v", err))
		}
	}
	if len(a.applied) > 0 {
		if err := a.b.Remote.Await(a.ctx); err != nil {
			return err
		}
	}
	if a.hasEnded {
		return errNoShareSession
	}
	return nil
}

// lockTimeout returns a queue's lease in ms.
func lockTimeout(settings meta.Queue) int32 {
	return int32(min(max(settings.Lease.Milliseconds(), 1), math.MaxInt32))
}

func (c *conn) shareAcknowledge(req *kmsg.ShareAcknowledgeRequest, resp *kmsg.ShareAcknowledgeResponse) {
	if err := c.acknowledgeJobs(req, resp); err != nil {
		resp.Topics = nil
		resp.ErrorCode, resp.ErrorMessage = errorCode(err), errorMessage(err)
	}
}

func (c *conn) acknowledgeJobs(req *kmsg.ShareAcknowledgeRequest, resp *kmsg.ShareAcknowledgeResponse) error {
	key := shareKey{orEmpty(req.GroupID), orEmpty(req.MemberID)}
	if err := key.check(); err != nil {
		return err
	}
	if req.ShareSessionEpoch == openingEpoch {
		return refusef(kerr.InvalidShareSessionEpoch, "only ShareFetch opens a session")
	}
	session, err := c.resumeShareSession(key, req.ShareSessionEpoch)
	if err != nil {
		return err
	}

	acks := c.newAcknowledger(session, req.ShareSessionEpoch, req.IsRenewAck)
	resp.AcquisitionLockTimeoutMillis = lockTimeout(acks.settings)
	for _, t := range req.Topics {
		results := make([]kmsg.ShareAcknowledgeResponseTopicPartition, len(t.Partitions))
		for i, p := range t.Partitions {
			result := &results[i]
			result.Partition = p.Partition
			acks.apply(t.TopicID, p.Partition, p.AcknowledgementBatches, func(err error) {
				result.ErrorCode, result.ErrorMessage = errorCode(err), errorMessage(err)
			})
		}
		resp.Topics = append(resp.Topics, kmsg.ShareAcknowledgeResponseTopic{TopicID: t.TopicID, Partitions: results})
	}
	return acks.finish()
}
