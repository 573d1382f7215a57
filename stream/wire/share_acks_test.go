package wire

import (
	"context"
	"encoding/base64"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// delayOfRelease releases offset 0, and returns how long the worker waits until it has the job again.
func (w *shareWorker) delayOfRelease() time.Duration {
	w.t.Helper()
	kit.Eq(w.t, "code", w.ack(0, 0, ackRelease), 0)
	began := time.Now()
	req := w.request(1)
	req.MaxWaitMillis = int32(10 * time.Minute / time.Millisecond)
	kit.Eq(w.t, "the job has come again", w.acquired(call[*kmsg.ShareFetchResponse](w.rawClient, req)) != "", true)
	return time.Since(began).Round(10 * time.Millisecond)
}

func minutesBy(attempt int) time.Duration { return time.Duration(attempt) * time.Minute }

// A release is followed by the Backoff of the last NewQueue, whether that queue is still open or not. After a restart the
// default stands in for it, until the program opens the queue again.
func TestReleaseHasTheProgramsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		q := r.openQueue(stream.QueueConfig{Backoff: func(attempt int) time.Duration {
			r.queueInfo() // it may call the engine
			return minutesBy(attempt)
		}})
		r.enqueue(1)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Eq(t, "delay while the queue is open", w.delayOfRelease(), time.Minute)
		kit.Check(t, q.Close(t.Context()))
		kit.Eq(t, "delay after it has closed", w.delayOfRelease(), 2*time.Minute)

		r = newRig(t, rigConfig{sim: sim.Cut(vfs.Cut{})})
		w = r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#3")
		if d := w.delayOfRelease(); d < 7*time.Second || d > 11*time.Second {
			t.Errorf("the delay after a restart is %v, want about 9 s", d)
		}
		r.openQueue(stream.QueueConfig{Backoff: minutesBy})
		kit.Eq(t, "delay after NewQueue", w.delayOfRelease(), 4*time.Minute)
	})
}

// In a range, each job has the delay of its own attempt.
func TestBackoffOfARange(t *testing.T) {
	backoff := func(attempt int) time.Duration { return []time.Duration{0, time.Hour}[attempt-1] }
	withShareRig(t, stream.QueueConfig{Backoff: backoff}, func(t *testing.T, r *rig) {
		r.enqueue(2)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Eq(t, "code", w.ack(0, 0, ackRelease), 0)
		kit.Eq(t, "jobs", w.take(2), "0-0#2 1-1#1")
		kit.Eq(t, "code", w.ack(0, 1, ackRelease), 0)
		kit.Eq(t, "jobs", w.take(2), "1-1#2")
	})
}

func TestReleaseHasNoDelayWithoutAProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		w := r.worker("w").join()
		r.enqueue(1)
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Eq(t, "delay", w.delayOfRelease(), 0)
	})
}

// The jobs that a client has fetched ahead, and releases as it closes, are ready at once, whatever it calls its software.
func TestReleaseAtCloseHasNoDelay(t *testing.T) {
	withShareRig(t, stream.QueueConfig{Backoff: minutesBy}, func(t *testing.T, r *rig) {
		r.enqueue(3)
		cl := r.shareClient(kgo.SoftwareNameAndVersion("mailer", "1"))
		answerJob(t, cl, pollJob(t, cl), kgo.AckAccept)
		cl.Close()
		kit.Eq(t, "jobs", r.worker("w").take(3), "1-2#2")
	})
}

// A queue of stream/cluster has waited out its own backoff when it releases a job.
func TestClusterQueueHasOnlyItsOwnBackoff(t *testing.T) {
	withShareRig(t, stream.QueueConfig{Backoff: minutesBy}, func(t *testing.T, r *rig) {
		r.enqueue(1)
		o := &cluster.Options{Dial: r.s.Dial, ClientID: "shop", ShareGroups: true}
		c := kit.Must(cluster.Connect(t.Context(), []string{r.s.Addr()}, o))(t)
		defer c.Close()
		q := kit.Must(c.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		ds := kit.Must(q.Receive(ctx, 1))(t)
		began := time.Now()
		kit.Check(t, q.Release(ctx, 10*time.Second, ds...))
		kit.Eq(t, "attempt", kit.Must(q.Receive(ctx, 1))(t)[0].Attempt, 2)
		kit.Eq(t, "delay", time.Since(began).Truncate(2*time.Second), 10*time.Second)
	})
}

// The first versions of stream/cluster have franz-go's name for their software and any client id. Their member id has no
// padding, unlike that of franz-go's own share consumer.
func TestEarlierClusterQueueHasOnlyItsOwnBackoff(t *testing.T) {
	withShareRig(t, stream.QueueConfig{Backoff: minutesBy}, func(t *testing.T, r *rig) {
		r.enqueue(1)
		w := r.worker(base64.RawURLEncoding.EncodeToString(make([]byte, 16)))
		hello := &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "kgo", ClientSoftwareVersion: "1"}
		call[*kmsg.ApiVersionsResponse](w.rawClient, hello)
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Eq(t, "code", w.ack(0, 0, ackRelease), 0)
		kit.Eq(t, "jobs after the release", w.take(1), "0-0#2")
	})
}

// franz-go's own share consumer gets the backoff, whatever its client id.
func TestFranzGoIsNoClusterQueue(t *testing.T) {
	withShareRig(t, stream.QueueConfig{Backoff: minutesBy}, func(t *testing.T, r *rig) {
		r.enqueue(1)
		cl := r.shareClient(kgo.ClientID("runnel"))
		job := pollJob(t, cl)
		began := time.Now()
		answerJob(t, cl, job, kgo.AckRelease)
		kit.Eq(t, "attempt", pollJob(t, cl).DeliveryCount(), 2)
		kit.Eq(t, "delay", time.Since(began).Truncate(time.Minute), minutesBy(1))
	})
}

// An answer in a session that the queue has ended tells the client to open a new one.
func TestAnswerInAnEndedSession(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(1)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Check(t, r.eng.Admin().SetOffsets(t.Context(), "q", stream.Offsets{{Topic: "t"}: {}}))
		kit.Eq(t, "code", w.ack(0, 0, ackAccept), kerr.ShareSessionNotFound.Code)
	})
}

// Two answers for one offset are refused, and neither is applied.
func TestOverlappingAnswersAreRefused(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(2)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(2), "0-1#1")
		req := w.ackRequest(0, 1, ackAccept)
		batches := &req.Topics[0].Partitions[0].AcknowledgementBatches
		*batches = append(*batches, ackBatch{FirstOffset: 1, LastOffset: 1, AcknowledgeTypes: []int8{ackRelease}})
		resp := call[*kmsg.ShareAcknowledgeResponse](w.rawClient, req)
		kit.Eq(t, "code", resp.Topics[0].Partitions[0].ErrorCode, kerr.InvalidRequest.Code)
		r.wantInWork("after the refusal", 2)
	})
}

// A job that a client could not read, and so takes for a gap, is kept as a dead one.
func TestGapMakesItsJobDead(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(1)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		kit.Eq(t, "code", w.ack(0, 0, ackGap), 0)
		kit.Eq(t, "dead", r.queueInfo().Dead, 1)
	})
}
