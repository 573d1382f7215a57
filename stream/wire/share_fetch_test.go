package wire

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A response has only the acquired records, however large their compressed batch is, and stops at its byte limit.
func TestFranzGoBatchIsCutToTheFetchedJobs(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		cl := kit.Must(kgo.NewClient(kgo.Dialer(r.s.Dial), kgo.ManualFlushing(), kgo.DefaultProduceTopic("t"),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.Lz4Compression())))(t)
		defer cl.Close()
		for i := range 900 {
			cl.Produce(t.Context(), &kgo.Record{Value: make([]byte, 1000), Timestamp: time.UnixMilli(int64(i + 1))}, nil)
		}
		kit.Check(t, cl.Flush(t.Context()))

		w := r.worker("w")
		kit.Eq(t, "first jobs", w.take(2), "0-1#1")
		resp := call[*kmsg.ShareFetchResponse](w.rawClient, w.request(1))
		b := batch.Batch(resp.Topics[0].Partitions[0].Records)
		kit.Check(t, batch.Check(b))
		kit.Eq(t, "offset, records, time", []int64{b.BaseOffset(), int64(b.Count()), b.MaxTimestamp()}, []int64{2, 1, 3})
		kit.Eq(t, "it is small", len(b) < 1100, true)

		for limit, want := range []string{"3-3#1", "4-6#1", "7-11#1"} {
			req := w.request(500)
			req.MaxBytes = int32(limit * 2500)
			kit.Eq(t, "jobs within a limit", w.acquired(call[*kmsg.ShareFetchResponse](w.rawClient, req)), want)
		}
		kit.Eq(t, "the rest", w.take(1000), "12-899#1")
		kit.Check(t, r.s.Close())
		kit.Eq(t, "reserved bytes", r.s.fetchMemory.used, 0)
	})
}

// A session gets jobs only of the partitions that it has named and not forgotten. A fetch waits for one.
func TestShareFetchKeepsToItsPartitions(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.put(sizedBatch(1), 1, 2)
		w := r.worker("w")
		req := w.request(10)
		req.MaxWaitMillis = 5000
		began := time.Now()
		kit.Eq(t, "jobs", w.acquired(call[*kmsg.ShareFetchResponse](w.rawClient, req)), "")
		kit.Eq(t, "wait", time.Since(began), 5*time.Second)

		req.ShareSessionEpoch = w.request(0).ShareSessionEpoch
		req.Topics = nil
		w.send(req)
		synctest.Wait()
		r.enqueue(1)
		kit.Eq(t, "jobs", w.acquired(w.receive(req).(*kmsg.ShareFetchResponse)), "0-0#1")

		r.enqueue(1)
		req = w.request(10)
		req.ForgottenTopicsData = []kmsg.ShareFetchRequestForgottenTopicsData{{TopicID: r.id, Partitions: []int32{0}}}
		kit.Eq(t, "jobs", w.acquired(call[*kmsg.ShareFetchResponse](w.rawClient, req)), "")

		kit.Eq(t, "jobs", w.take(10), "1-1#1")
		kit.Check(t, r.eng.Admin().DeleteTopic(t.Context(), "t"))
		req = w.request(10)
		req.Topics = nil
		p := call[*kmsg.ShareFetchResponse](w.rawClient, req).Topics[0].Partitions[0]
		kit.Eq(t, "code of a deleted topic", p.ErrorCode, kerr.UnknownTopicID.Code)
	})
}

// Each job goes to one worker, be it the program's or a client. A client cannot answer for another's job.
func TestShareWorkersAndTheProgramShareJobs(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(3)
		w := r.worker("w").join()
		kit.Eq(t, "the client's", w.take(1), "0-0#1")
		own := kit.Must(r.openQueue(stream.QueueConfig{}).Receive(t.Context(), 1))(t)[0]
		kit.Eq(t, "the program's", own.Offset, 1)
		kit.Eq(t, "the client's", w.take(5), "2-2#1")
		for _, last := range []int64{1, 2, math.MaxInt64 - 1} {
			kit.Eq(t, "code", w.ack(0, last, ackAccept), kerr.InvalidRecordState.Code)
		}

		kit.Eq(t, "clients", r.queueInfo().Clients, []stream.QueueClient{
			{MemberID: "w", ClientID: "test", Host: "/127.0.0.1", InWork: 2},
		})
		kit.Eq(t, "open, and clients", []int{r.queueInfo().Open, r.eng.Metrics().Queues["q"].Clients}, []int{2, 1})
		why := fmt.Sprint(kit.Must(r.eng.Admin().Explain(t.Context(), "q"))(t))
		if !strings.Contains(why, `the Kafka client "test" at 127.0.0.1 holds 2 of the queue's jobs`) {
			t.Error(why)
		}
	})
}

// A lease lasts as long as the queue says, from its last renewal.
func TestShareLeaseRunsOut(t *testing.T) {
	withShareRig(t, stream.QueueConfig{Lease: 10 * time.Second}, func(t *testing.T, r *rig) {
		r.enqueue(2)
		w := r.worker("w")
		resp := call[*kmsg.ShareFetchResponse](w.rawClient, w.request(2))
		kit.Eq(t, "lock timeout", resp.AcquisitionLockTimeoutMillis, 10_000)
		time.Sleep(9 * time.Second)
		kit.Eq(t, "renewal", w.ack(1, 1, ackRenew), 0)
		time.Sleep(9 * time.Second)
		kit.Eq(t, "late accept", w.ack(0, 0, ackAccept), kerr.InvalidRecordState.Code)
		kit.Eq(t, "jobs", r.worker("other").take(2), "0-0#2")
		kit.Eq(t, "setting", r.setGroup(renewSetting+"=false"), 0)
		kit.Eq(t, "forbidden renewal", w.ack(1, 1, ackRenew), kerr.InvalidRecordState.Code)
		kit.Eq(t, "accept", w.ack(1, 1, ackAccept), 0)
	})
}

// A session that ends in order, or with its server, costs its jobs no attempt. A lost or replaced one does.
func TestShareSessionEnds(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(3)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(3), "0-2#1")
		kit.Eq(t, "code", w.ack(2, 2, ackAccept), 0)
		w.closeSession()
		kit.Eq(t, "after a close", w.take(2), "0-1#1")
		w.crash()
		w = r.worker("w")
		kit.Eq(t, "after a lost connection", w.take(2), "0-1#2")
		again := r.worker("w")
		kit.Eq(t, "in a new session", again.take(2), "0-1#3")
		w.crash()
		kit.Eq(t, "after the end of the old connection", again.ack(0, 0, ackAccept), 0)

		kit.Check(t, r.s.Close())
		r.s = kit.Must(Serve(r.eng, nil, nil))(t)
		kit.Eq(t, "after the server's end", r.worker("w").take(2), "1-1#3")
	})
}

// A job that kills its worker, or makes it hang or close, dies. Those that were fetched with it do not.
func TestOnlyThePoisonJobDies(t *testing.T) {
	const jobs, poison = 100, 40
	for name, fail := range map[string]func(*shareWorker){
		"crash": (*shareWorker).crash,
		"close": (*shareWorker).closeSession,
		"hang":  func(*shareWorker) { time.Sleep(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			withShareRig(t, stream.QueueConfig{MaxAttempts: 3}, func(t *testing.T, r *rig) {
				r.enqueue(jobs)
				for failures := 0; r.queueInfo().Ready > 0; failures++ {
					kit.Eq(t, "the failures are few", failures < 8, true)
					w := r.worker(fmt.Sprint(failures))
					if workUntil(w, poison) {
						fail(w)
						synctest.Wait()
					}
				}
				m := r.eng.Metrics().Queues["q"]
				kit.Eq(t, "accepted and dead", []int64{m.Accepted, m.Dead}, []int64{jobs - 1, 1})
			})
		})
	}
}

// workUntil accepts set after set, and reports whether it has stopped at one with the poison job.
func workUntil(w *shareWorker, poison int64) bool {
	for {
		resp := call[*kmsg.ShareFetchResponse](w.rawClient, w.request(500))
		set := resp.Topics[0].Partitions[0].AcquiredRecords
		for _, a := range set {
			if a.FirstOffset <= poison && poison <= a.LastOffset {
				return true
			}
		}
		if len(set) == 0 {
			return false
		}
		for _, a := range set {
			kit.Eq(w.t, "code", w.ack(a.FirstOffset, a.LastOffset, ackAccept), 0)
		}
	}
}

// A client that fetches ahead does not lose a job to silence at its last attempt, and holds that attempt alone.
func TestLastAttemptIsHeldAlone(t *testing.T) {
	withShareRig(t, stream.QueueConfig{MaxAttempts: 1}, func(t *testing.T, r *rig) {
		r.enqueue(2)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1)+" "+w.take(1), "0-0#1 1-1#1")
		w.crash()
		w = r.worker("w")
		kit.Eq(t, "jobs", w.take(2)+w.take(2), "0-0#1")
		kit.Eq(t, "code", w.ack(0, 0, ackAccept), 0)
		kit.Eq(t, "jobs", w.take(2), "1-1#1")
		w.crash()
		kit.Eq(t, "dead", r.queueInfo().Dead, 1)
	})
}

// A job that was fetched ahead waits behind the one on which its worker hangs. That does not make it dead.
func TestJobBehindAHangingOneSurvives(t *testing.T) {
	for name, fail := range map[string]func(*shareWorker){
		"hang": func(*shareWorker) { time.Sleep(time.Minute) },
		"hang, then crash": func(w *shareWorker) {
			time.Sleep(7 * time.Second) // only the first lease runs out
			w.crash()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShareRig(t, stream.QueueConfig{MaxAttempts: 1, Lease: 10 * time.Second}, func(t *testing.T, r *rig) {
				r.enqueue(2)
				w := r.worker("w")
				kit.Eq(t, "jobs", w.take(1), "0-0#1")
				time.Sleep(5 * time.Second)
				kit.Eq(t, "jobs", w.take(1), "1-1#1")
				fail(w)
				kit.Eq(t, "dead", r.queueInfo().Dead, 0)

				kit.Eq(t, "the trial", r.worker("next").take(2), "0-0#1")
				time.Sleep(time.Minute)
				kit.Eq(t, "dead and ready", []int64{r.queueInfo().Dead, r.queueInfo().Ready}, []int64{1, 1})
			})
		})
	}
}

// A job that was fetched ahead has only itself to blame once those before it are answered.
func TestJobBehindAnAnsweredOneDies(t *testing.T) {
	withShareRig(t, stream.QueueConfig{MaxAttempts: 1}, func(t *testing.T, r *rig) {
		r.enqueue(2)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1)+" "+w.take(1), "0-0#1 1-1#1")
		kit.Eq(t, "code", w.ack(0, 0, ackAccept), 0)
		time.Sleep(time.Minute)
		kit.Eq(t, "dead", r.queueInfo().Dead, 1)
	})
}

// A client that never answers cannot make the server hold the whole backlog.
func TestShareSessionHoldsABoundedNumber(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(10_001)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(math.MaxInt32)+w.take(1), "0-9999#1")
	})
}

// An acknowledgement that was answered survives a power cut. The cuts count against none of the jobs that a client
// holds, since it cannot have caused them.
func TestShareAnswersAreDurable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		r.openQueue(stream.QueueConfig{MaxAttempts: 2, PerKey: 10})
		r.enqueueJobs(stream.Record{}, stream.Record{}, stream.Record{}, stream.Record{}, stream.Record{Key: []byte("k")})
		for first := range int64(3) {
			w := r.worker("w")
			kit.Eq(t, "jobs", w.take(5), fmt.Sprintf("%d-4#1", first))
			if first == 0 {
				kit.Eq(t, "code", w.ack(first, first, ackAccept), 0)
			} else {
				req := w.request(0)
				req.Topics[0].Partitions[0].AcknowledgementBatches = []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{
					{FirstOffset: first, LastOffset: first, AcknowledgeTypes: []int8{ackReject}},
				}
				call[*kmsg.ShareFetchResponse](w.rawClient, req)
			}
			sim = sim.Cut(vfs.Cut{})
			r = newRig(t, rigConfig{sim: sim})
		}
		kit.Eq(t, "dead", r.queueInfo().Dead, 2)
	})
}

// An acknowledgement that cannot be stored is not answered with success.
func TestShareAnswerOnAFailedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		r.openQueue(stream.QueueConfig{})
		r.enqueue(2)
		w := r.worker("w")
		kit.Eq(t, "jobs", w.take(1), "0-0#1")
		sim.Halt(errors.New("the disk is gone"))
		kit.Eq(t, "code", w.ack(0, 0, ackAccept), kerr.KafkaStorageError.Code)
		kit.Eq(t, "jobs", w.take(1), "")
	})
}

// Fetches of one session that wait at the same time share its limit.
func TestConcurrentShareFetchesKeepTheLimit(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		w := r.worker("w")
		connections := []*rig{w.rig, r.another()}
		var req *kmsg.ShareFetchRequest
		for _, c := range connections {
			req = w.request(math.MaxInt32)
			req.MaxWaitMillis = 5000
			c.send(req)
			synctest.Wait()
		}
		r.enqueue(10_001)
		jobs := ""
		for _, c := range connections {
			jobs += w.acquired(c.receive(req).(*kmsg.ShareFetchResponse))
		}
		kit.Eq(t, "jobs", jobs, "0-9999#1")
	})
}

// A fetch that waits gets no job of a topic that has taken the name of its own. The client would not know that topic's
// id, and so could neither run the job nor answer for it.
func TestShareFetchKeepsToItsTopicID(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		w := r.worker("w")
		req := w.request(1)
		req.MaxWaitMillis = 5000
		w.send(req)
		synctest.Wait()
		r.replaceTopic()
		r.enqueue(1)
		kit.Eq(t, "jobs under the old id", w.acquired(w.receive(req).(*kmsg.ShareFetchResponse)), "")
		kit.Eq(t, "jobs under the new id", r.worker("other").take(1), "0-0#1")
	})
}

// A fetch that fails after it has taken its jobs gives them back with their attempts, since no worker has seen them.
func TestFailedShareFetchReturnsItsJobs(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.put(sizedBatch(2*freeFetchBytes), 0)
		memory := &r.s.fetchMemory
		taken := 0
		for memory.tryAcquire(freeFetchBytes) == nil {
			taken++
		}
		w := r.worker("w")
		w.send(w.request(1))
		r.wantInWork("while the response waits for memory", 1)

		_ = w.Close()
		time.Sleep(time.Second)
		for range taken {
			memory.free(freeFetchBytes)
		}
		kit.Eq(t, "jobs", r.worker("other").take(1), "0-0#1")
	})
}

// A fetch that has an error to report does not wait for jobs.
func TestShareFetchReportsAnErrorAtOnce(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		w := r.worker("w")
		req := w.request(1)
		req.MaxWaitMillis = 60_000
		req.Topics[0].Partitions[0].Partition = 9
		began := time.Now()
		p := call[*kmsg.ShareFetchResponse](w.rawClient, req).Topics[0].Partitions[0]
		kit.Eq(t, "code", p.ErrorCode, kerr.UnknownTopicOrPartition.Code)
		kit.Eq(t, "wait", time.Since(began), 0)
	})
}
