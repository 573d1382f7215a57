package wire

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// patientRequest is a request without a producer id, and with the timeout of most clients.
func (r *rig) patientRequest(size int, partitions ...int32) *kmsg.ProduceRequest {
	req := r.produceRequest(sizedBatch(size), partitions...)
	req.TimeoutMillis = 30_000
	return req
}

// refusedAfter returns how long a request takes to be refused.
func (r *rig) refusedAfter(req *kmsg.ProduceRequest) time.Duration {
	r.t.Helper()
	began := time.Now()
	kit.Eq(r.t, "code", r.produced(req).ErrorCode, kerr.KafkaStorageError.Code)
	return time.Since(began).Round(100 * time.Millisecond)
}

func (r *rig) endOf(partition int32) int64 {
	tp := stream.TopicPartition{Topic: "t", Partition: partition}
	return kit.Must(r.eng.Admin().EndOffsets(r.t.Context(), tp))(r.t)[tp].Offset
}

// None of a held request is appended, and it keeps no room from others. The requests before it get their answers.
func TestRequestIsHeldForRoom(t *testing.T) {
	withBound(t, func(r *rig) {
		first, held := r.patientRequest(10, 0), r.patientRequest(10, 1, 0)
		first.Acks = 1
		kit.Must(r.Write(bytes.Join([][]byte{frameOf(first, r.sent+1), frameOf(held, r.sent+2)}, nil)))(r.t)
		r.sent += 2
		r.receive(first)
		kit.Advance(9 * time.Second)
		kit.Eq(r.t, "end of the partition with room", r.endOf(1), 0)
		kit.Eq(r.t, "waiting", r.eng.Metrics().ByTopic["t"].Blocked, 1)
		r.another().put(sizedBatch(10), 1)

		r.commitOffset(1)
		for _, answer := range r.receive(held).(*kmsg.ProduceResponse).Topics[0].Partitions {
			kit.Eq(r.t, "code and offset", []int64{int64(answer.ErrorCode), answer.BaseOffset}, []int64{0, 1})
		}
		kit.Eq(r.t, "refused", r.eng.Metrics().ByTopic["t"].Refused, 0)
	})
}

// After a hold in vain, the topic's full partitions refuse at once until room has come.
func TestHoldInVain(t *testing.T) {
	withBound(t, func(r *rig) {
		r.put(sizedBatch(10), 0, 1)
		req := r.patientRequest(10, 0)
		kit.Eq(r.t, "first hold", r.refusedAfter(req), maxHold)
		kit.Eq(r.t, "refused", r.eng.Metrics().ByTopic["t"].Refused, 1)
		kit.Eq(r.t, "in another partition", r.refusedAfter(r.patientRequest(10, 1)), 0)
		for range 5 {
			kit.Advance(vainHoldLasts / 2)
			kit.Eq(r.t, "in the same outage", r.refusedAfter(req), 0)
		}

		r.commitOffset(1)
		kit.Eq(r.t, "code with room", r.produced(req).ErrorCode, 0)
		req.TimeoutMillis = 3000
		kit.Eq(r.t, "after room has come", r.refusedAfter(req), 1500*time.Millisecond)
		kit.Advance(vainHoldLasts)
		kit.Eq(r.t, "after a pause", r.refusedAfter(req), 1500*time.Millisecond)
	})
}

// Holds that fail again and again on a connection with several topics stop a pipeline each time, so they end while the topic stays busy.
func TestRecurringHoldsInVain(t *testing.T) {
	withBound(t, func(r *rig) {
		kit.Must(r.s.b.Catalog.EnsureTopic("next", 1, nil))(r.t)
		next := r.patientRequest(10, 0)
		next.Topics[0].Topic = "next"
		kit.Eq(r.t, "code in the next topic", r.produced(next).ErrorCode, 0)

		req := r.patientRequest(10, 0)
		for i, hold := range []time.Duration{maxHold, maxHold, 0, 0} {
			kit.Eq(r.t, "code with room", r.produced(req).ErrorCode, 0)
			kit.Eq(r.t, "hold", r.refusedAfter(req), hold)
			r.commitOffset(int64(i + 1))
		}
		kit.Advance(vainHoldLasts)
		r.put(sizedBatch(10), 0)
		kit.Eq(r.t, "hold after a pause", r.refusedAfter(req), maxHold)
	})
}

// A connection whose holds have ended still gets room beside calls that wait for all of it.
func TestRoomAfterAHoldInVain(t *testing.T) {
	withBound(t, func(r *rig) {
		r.put(sizedBatch(10), 0)
		req := r.patientRequest(10, 0)
		r.refusedAfter(req)
		r.refusedAfter(req)
		other := r.another()
		other.send(req)
		synctest.Wait()
		r.commitOffset(1)
		other.receive(req)
		kit.Eq(r.t, "code", r.produced(req).ErrorCode, 0)
	})
}

func TestRequestsThatAreNotHeld(t *testing.T) {
	withBound(t, func(r *rig) {
		r.put(sizedBatch(10), 0)
		exact := r.another().producerBatches()(0)
		exact.TimeoutMillis = 30_000
		kit.Eq(r.t, "with a producer id", r.refusedAfter(exact), 0)

		for _, earlier := range []kmsg.Request{
			r.fetchRequest(0, 0), &kmsg.HeartbeatRequest{Group: "g"}, &kmsg.OffsetCommitRequest{Version: 5, Group: "g"},
			&kmsg.EndTxnRequest{TransactionalID: "x"},
		} {
			reader := r.another()
			call[kmsg.Response](reader.rawClient, earlier)
			kit.Eq(r.t, "after "+kmsg.NameForKey(earlier.Key()), reader.refusedAfter(r.patientRequest(10, 0)), 0)
		}
	})
}

// A client with acks=0 closes its connection without waiting.
func TestHeldRecordsOutliveTheirClient(t *testing.T) {
	withBound(t, func(r *rig) {
		req := r.patientRequest(10, 0)
		req.Acks = 0
		for range 3 {
			r.send(req)
		}
		kit.Check(r.t, r.Close())
		for end := range int64(3) {
			kit.Advance(9 * time.Second)
			kit.Eq(r.t, "end", r.endOf(0), end+1)
			r.commitOffset(end + 1)
		}
	})
}

func TestHoldEnds(t *testing.T) {
	for name, end := range map[string]func(r *rig) error{
		"deletion": func(r *rig) error { return r.eng.Admin().DeleteTopic(r.t.Context(), "t") },
		"no bound": func(r *rig) error { return r.eng.Admin().AlterTopic(r.t.Context(), "t", nil, broker.MaxBacklogBytes) },
		"close":    func(r *rig) error { return r.s.Close() },
	} {
		withBound(t, func(r *rig) {
			r.put(sizedBatch(10), 0)
			r.send(r.patientRequest(10, 0))
			synctest.Wait()
			began := time.Now()
			kit.Check(t, end(r))
			_, _ = r.Read(make([]byte, 1)) // an answer, or the end of the connection
			kit.Eq(t, "wait after "+name, time.Since(began).Round(time.Second), 0)
		})
	}
}

// Held requests leave RequestMemory to others. Those that exceed their own budget are refused.
func TestMemoryOfHeldRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 100 << 10
		r := newRig(t, rigConfig{MaxRequestBytes: 1 << 20, RequestMemory: 2 << 20})
		kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{broker.MaxBacklogBytes: "1"}, nil))
		r.put(sizedBatch(10), 0)
		for range 3 {
			r.another().send(r.patientRequest(size, 0))
		}
		synctest.Wait()
		kit.Eq(t, "waiting", r.eng.Metrics().ByTopic["t"].Blocked, 3)
		kit.Eq(t, "request memory", r.s.requestMemory.used, 0)
		kit.Eq(t, "beyond the budget", r.refusedAfter(r.patientRequest(size, 0)), 0)
		kit.Advance(2 * maxHold)
		kit.Eq(t, "memory afterwards", []int{r.s.requestMemory.used, r.s.holdMemory.used}, []int{0, 0})
	})
}

// A queue's bound holds a request like a topic's, and the end of a job lets it pass.
func TestHoldAtAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		q := kit.Must(r.eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}, MaxOpenJobs: 1}))(t)
		r.put(sizedBatch(10), 0)
		req := r.patientRequest(10, 0, 1)
		kit.Eq(t, "first hold", r.refusedAfter(req), maxHold)
		kit.Eq(t, "in the same outage", r.refusedAfter(req), 0)

		other := r.another()
		other.send(req)
		kit.Advance(5 * time.Second)
		kit.Eq(t, "ends during the hold", []int64{r.endOf(0), r.endOf(1)}, []int64{1, 0})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { _ = q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil }) })
		began := time.Now()
		for _, answer := range other.receive(req).(*kmsg.ProduceResponse).Topics[0].Partitions {
			kit.Eq(t, "code", answer.ErrorCode, 0)
		}
		kit.Eq(t, "further wait", time.Since(began).Round(time.Second), 0)
	})
}
