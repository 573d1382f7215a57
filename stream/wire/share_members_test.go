package wire

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A member learns of new topics and partitions, changes its topics, and is removed when its heartbeats stop.
func TestShareMembership(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		w := r.worker("w")
		assigned := func(topics ...string) (counts []int) {
			resp := w.beat(topics...)
			kit.Eq(t, "code", resp.ErrorCode, 0)
			if resp.Assignment != nil {
				for _, a := range resp.Assignment.TopicPartitions {
					counts = append(counts, len(a.Partitions))
				}
			}
			return counts
		}
		kit.Eq(t, "join", assigned("t", "u", "no name"), []int{3})
		kit.Eq(t, "no change", assigned(), []int(nil))
		kit.Must(internals.Broker(r.eng).Catalog.EnsureTopic("u", 2, nil))(t)
		before := w.memberEpoch
		kit.Eq(t, "a new topic", assigned(), []int{3, 2})
		w.memberEpoch = before
		kit.Eq(t, "after a lost response", assigned(), []int{3, 2})
		kit.Eq(t, "other topics", assigned("u"), []int{2})
		kit.Eq(t, "the queue", fmt.Sprint(r.queueInfo().Topics, r.queueInfo().Open), "[t u] 1")

		kit.Eq(t, "setting", r.setGroup(timeoutSetting+"=900"), 0)
		kit.Eq(t, "interval", w.beat().HeartbeatIntervalMillis, 300)
		time.Sleep(time.Second)
		kit.Eq(t, "open", r.queueInfo().Open, 0)
		kit.Eq(t, "code", w.beat().ErrorCode, kerr.UnknownMemberID.Code)

		w.join()
		kit.Check(t, r.s.Close())
		kit.Eq(t, "open after the server's end", r.queueInfo().Open, 0)
	})
}

// A join that is refused changes nothing.
func TestShareJoinIsRefused(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		kit.Must(internals.Broker(r.eng).Catalog.EnsureTopic("dead", 1, nil))(t)
		kit.Eq(t, "setting", r.setGroup(deadLetterSetting+"=dead"), 0)
		kit.Eq(t, "the dead-letter topic", r.worker("w").beat("dead").ErrorCode, kerr.InvalidRequest.Code)
		var many []string
		for i := range 1000 {
			many = append(many, fmt.Sprint("t", i))
		}
		kit.Eq(t, "many topics", r.worker("w").beat(many...).ErrorCode, kerr.InvalidRequest.Code)
		kit.Eq(t, "a long id", r.worker(strings.Repeat("w", 256)).beat("t").ErrorCode, kerr.InvalidRequest.Code)
		for _, name := range []string{strings.Repeat("q", 256), "\xff"} {
			req := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: name, MemberID: "w", SubscribedTopicNames: many[:1]}
			resp := call[*kmsg.ShareGroupHeartbeatResponse](r.rawClient, req)
			kit.Eq(t, "a bad name", resp.ErrorCode, kerr.InvalidGroupID.Code)
		}
		kit.Eq(t, "the queue", fmt.Sprint(r.queueInfo().Topics, r.queueInfo().Open), "[t] 0")
	})
}

// A session does not keep its queue open. It ends when the queue is moved or deleted, also while it waits.
func TestShareSessionEndsWithItsQueue(t *testing.T) {
	for name, change := range map[string]func(*rig, stream.Admin) error{
		"delete": func(r *rig, a stream.Admin) error { return a.DeleteGroup(r.t.Context(), "q") },
		"move": func(r *rig, a stream.Admin) error {
			return a.SetOffsets(r.t.Context(), "q", stream.Offsets{{Topic: "t"}: {}})
		},
		"remove the topic": func(r *rig, a stream.Admin) error {
			return a.DeleteOffsets(r.t.Context(), "q", stream.TopicPartition{Topic: "t"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
				w := r.worker("w")
				req := w.request(1)
				req.MaxWaitMillis = 60_000
				w.send(req)
				synctest.Wait()
				kit.Check(t, change(r, r.eng.Admin()))
				kit.Eq(t, "code", w.receive(req).(*kmsg.ShareFetchResponse).ErrorCode, kerr.ShareSessionNotFound.Code)
			})
		})
	}
}

// share.auto.offset.reset says where a group begins in a topic, and only the first time.
func TestShareGroupStart(t *testing.T) {
	for _, c := range []struct {
		reset, want string
		byProgram   bool
	}{
		{reset: "", want: "3-3#1"},
		{reset: "", want: "0-3#1", byProgram: true},
		{reset: "latest", want: "3-3#1", byProgram: true},
		{reset: "earliest", want: "0-3#1"},
		{reset: "by_duration:PT90M", want: "2-3#1"},
		{reset: "by_duration:PT1S", want: "3-3#1"},
		{reset: "by_duration:P999999999D", want: "0-3#1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, rigConfig{})
			ago := func(hours time.Duration) int64 { return time.Now().Add(-hours * time.Hour).UnixMilli() }
			r.put(stampedBatch(batch.NoProducer(), 1, ago(3), ago(2), ago(1)), 0)
			if c.byProgram {
				kit.Must(r.eng.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"other"}}))(t)
			}
			if c.reset != "" {
				kit.Eq(t, "setting", r.setGroup(resetSetting+"="+c.reset), 0)
			}
			r.worker("first").join()
			r.enqueue(1)
			kit.Eq(t, fmt.Sprint(c), r.worker("second").join().take(10), c.want)
			kit.Eq(t, "it warns", r.logged.Count("skips the records") == 1, c.reset == "" && !c.byProgram)
		})
	}
}

// Any text is refused, or is an age that is not negative (F16).
func FuzzResetAge(f *testing.F) {
	for _, text := range []string{"P1DT2H3M4.5S", "P", "PT", "", "p999999999dt999999999h999999999m999999999999s"} {
		f.Add(resetByDuration + text)
	}
	f.Fuzz(func(t *testing.T, value string) {
		if millis, ok := parseResetAge(value); ok && (millis < 0 || !strings.ContainsAny(value, "0123456789")) {
			t.Fatalf("%q is %d ms", value, millis)
		}
	})
}

// A start belongs to the topic in which it was found. A topic that takes the name during the join is read in full.
func TestTopicIsReplacedDuringAJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		kit.Eq(t, "setting", r.setGroup(resetSetting+"=latest"), 0)
		r.enqueue(3)
		resume := r.stallQueueChanges()

		w := r.worker("w")
		join := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "q", MemberID: "w", SubscribedTopicNames: []string{"t"}}
		w.send(join)
		synctest.Wait() // the join has found its start
		r.replaceTopic()
		r.enqueue(5)
		resume()
		kit.Eq(t, "code", w.receive(join).(*kmsg.ShareGroupHeartbeatResponse).ErrorCode, 0)
		kit.Eq(t, "jobs", r.worker("w").take(10), "0-4#1")
	})
}

// Offsets that were checked against one topic are not applied to its successor.
func TestTopicIsReplacedWhileOffsetsAreAltered(t *testing.T) {
	withShareRig(t, stream.QueueConfig{}, func(t *testing.T, r *rig) {
		r.enqueue(3)
		resume := r.stallQueueChanges()

		alter := &kmsg.AlterShareGroupOffsetsRequest{GroupID: "q", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
			{Topic: "t", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 3}}},
		}}
		admin := r.another()
		admin.send(alter)
		synctest.Wait() // the offset has been checked
		r.replaceTopic()
		r.enqueue(5)
		resume()
		resp := admin.receive(alter).(*kmsg.AlterShareGroupOffsetsResponse)
		kit.Eq(t, "jobs", r.worker("w").take(10), "0-4#1")
		kit.Eq(t, "code", resp.ErrorCode, kerr.UnknownTopicOrPartition.Code)
	})
}

// failSyncs makes the syncs of the files fail whose paths have that part.
func (r *rig) failSyncs(sim *vfs.Sim, part string) {
	internals.Broker(r.eng).Injection.SuspendJournal(true)
	sim.Inject(vfs.Failing(vfs.OpSync, part, syscall.EIO))
}

// A group does not begin at an end that the log cannot make durable. It would skip the records that get those offsets.
func TestJoinNeedsADurableStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		unsynced := r.produceRequest(sizedBatch(1), 0)
		unsynced.Acks = 1
		internals.Broker(r.eng).Injection.SuspendJournal(true)
		kit.Eq(t, "code of Produce", r.produced(unsynced).ErrorCode, 0)
		r.failSyncs(sim, "/t-0/")
		kit.Eq(t, "the join fails", r.worker("w").beat("t").ErrorCode != 0, true)
		kit.Eq(t, "topics", len(r.queueInfo().Topics), 0)
	})
}

// A join that cannot be stored leaves no member behind, which would keep the queue open for good.
func TestFailedJoinLeavesNoMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		r := newRig(t, rigConfig{sim: sim})
		kit.Eq(t, "setting", r.setGroup(resetSetting+"=earliest"), 0)
		r.failSyncs(sim, "/meta/")
		kit.Eq(t, "the join fails", r.worker("w").beat("t").ErrorCode != 0, true)
		sim.Inject(nil)
		time.Sleep(time.Minute)
		kit.Check(t, r.eng.Admin().DeleteGroup(t.Context(), "q"))
	})
}
