package elected_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// withFinishedTopic has the topic "jobs" as job.Open creates it, and instances that do not mind hours.
func withFinishedTopic(t *testing.T, fn func(r *rig)) {
	withRig(t, func(r *rig) {
		r.ctx = context.WithoutCancel(r.ctx)
		r.tuning.Slowdown = 60
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "jobs"))
		r.ok(r.connect().Admin().CreateTopic(r.ctx, "jobs", stream.TopicConfig{DeleteFinished: true}))
		fn(r)
	})
}

func jobOfDaysAgo(id string, days time.Duration) stream.Record {
	record := job(id)
	record.Timestamp = time.Now().Add(-days * 24 * time.Hour)
	return record
}

func (r *rig) wantRecords(want int) {
	r.Helper()
	kit.Advance(2*time.Hour + 5*time.Minute)
	kit.Eq(r, "records in the topic", len(r.read("jobs")), want)
}

func TestKeeperDeletesWhatItHasCopied(t *testing.T) {
	withFinishedTopic(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		r.produce(jobOfDaysAgo("old", 30))
		r.ok(r.kafka.Admin().AlterTopic(r.ctx, "jobs", map[string]string{"segment.ms": "1"}))
		r.produce(jobOfDaysAgo("young", 6))
		r.wantRecords(2)

		in := r.open(plain)
		r.wantRecords(1)
		r.ok(in.Close())
		r.open(plain).wantJobs("old ready", "young ready")
	})
}

func TestKeeperLeavesWhatAnotherQueueLacks(t *testing.T) {
	withFinishedTopic(t, func(r *rig) {
		openOther := func() *instance {
			in := r.connect()
			kit.Must(in.NewQueue(r.ctx, stream.QueueConfig{Group: "other", Topics: []string{"jobs"}}))(r)
			return in
		}
		r.ok(openOther().Close())
		r.produce(jobOfDaysAgo("a", 30))
		r.open(plain)
		r.wantRecords(1)
		kit.Contains(r, r.log.String(), `the queue \"other\" may need them`)

		other := openOther()
		r.wantRecords(0)
		r.ok(other.Close())
		r.produce(jobOfDaysAgo("b", 30))
		r.wantRecords(1)
	})
}

// Backfilled records are old at once. They stay for a group that has paused, also in a partition that it has no offset in yet.
func TestKeeperLeavesWhatAGroupHasNotRead(t *testing.T) {
	withFinishedTopic(t, func(r *rig) {
		in := r.connect()
		kit.Must(in.Admin().EnsureTopic(r.ctx, "jobs", stream.TopicConfig{Partitions: 2, DeleteFinished: true}))(r)
		first, second := stream.TopicPartition{Topic: "jobs"}, stream.TopicPartition{Topic: "jobs", Partition: 1}
		member := kit.Must(in.NewConsumer(r.ctx, stream.ConsumerConfig{Group: "g", Topics: []string{"jobs"}, ManualCommit: true}))(r)
		r.ok(member.CommitOffsets(r.ctx, stream.Offsets{first: {}}))
		r.ok(member.Close(r.ctx))
		backfill := []stream.Record{jobOfDaysAgo("a", 30), jobOfDaysAgo("b", 30)}
		backfill[1].Partition = second.Partition
		p := kit.Must(in.NewProducer(r.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(r)
		kit.Must(p.ProduceAll(r.ctx, backfill, nil))(r)
		r.open(plain)
		wantStarts := func(want ...int64) {
			r.Helper()
			kit.Advance(2*time.Hour + 5*time.Minute)
			starts := kit.Must(in.Admin().StartOffsets(r.ctx, first, second))(r)
			kit.Eq(r, "log starts", []int64{starts[first].Offset, starts[second].Offset}, want)
		}
		wantStarts(0, 0)
		r.ok(in.Admin().SetOffsets(r.ctx, "g", stream.Offsets{second: {Offset: 1}}))
		wantStarts(0, 1)
	})
}

func TestKeeperLeavesWhatAShareGroupHasNotFinished(t *testing.T) {
	withFinishedTopic(t, func(r *rig) {
		shared := kit.Must(r.kafka.NewQueue(r.ctx, stream.QueueConfig{Group: "shared", Topics: []string{"jobs"}}))(r)
		r.produce(jobOfDaysAgo("a", 30), jobOfDaysAgo("b", 30))
		r.ok(shared.Accept(r.ctx, kit.Must(shared.Receive(r.ctx, 1))(r)...))
		r.ok(shared.Close(r.ctx))
		r.open(plain)
		r.wantRecords(1)
	})
}

// Queues that start together delete within minutes, and one that cannot says so as soon. A program may not run for an hour.
func TestKeeperRetriesSoon(t *testing.T) {
	withFinishedTopic(t, func(r *rig) {
		r.tuning.Slowdown = 0
		config := stream.QueueConfig{Group: "other", Topics: []string{"jobs"}}
		kit.Must(r.connect().NewQueue(r.ctx, config))(r)
		r.produce(jobOfDaysAgo("a", 30))
		in := r.connect()
		r.ok(in.tryOpen(plain))
		time.Sleep(4 * time.Minute)
		kit.Eq(r, "records in the topic", len(r.read("jobs")), 0)
		kit.Eq(r, "warnings", r.log.Count("cannot delete"), 0)
		r.ok(in.Close())

		config.Group = "brief"
		r.ok(kit.Must(r.connect().NewQueue(r.ctx, config))(r).Close(r.ctx))
		r.produce(jobOfDaysAgo("b", 30))
		r.open(plain)
		time.Sleep(4 * time.Minute)
		kit.Contains(r, r.log.String(), `the queue \"brief\" may need them`)
	})
}

func TestKeeperWarnsOfARetentionOfAWeek(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.kafka.Admin().AlterTopic(r.ctx, "jobs", map[string]string{"retention.ms": "604800000"}))
		r.open(plain)
		kit.Advance(time.Minute)
		kit.Contains(r, r.log.String(), "keeps records for 7 days", elected.FinishedRetention)
	})
}

// The keeper's fetches are held back, so it copies the second record only after the first job has ended.
func TestRecordIsADuplicateHoweverLateItIsCopied(t *testing.T) {
	for _, hasTakeover := range []bool{false, true} {
		t.Run(fmt.Sprint("takeover ", hasTakeover), func(t *testing.T) {
			withRig(t, func(r *rig) {
				in := r.open(plain)
				r.produce(job("a"))
				running := in.receive("a#1")
				const fetchKey = 1
				goOn := make(chan struct{})
				in.watch(func(request []byte) {
					if len(request) > 5 && request[4] == 0 && request[5] == fetchKey {
						<-goOn
					}
				})
				r.produce(job("b", nextYear())) // it ends the fetch that is waiting
				r.produce(job("a"))
				r.ok(in.queue.Accept(r.ctx, running...))
				r.produce(job("c"))
				if hasTakeover {
					in.kill()
					close(goOn)
					in = r.open(plain)
				} else {
					close(goOn)
				}
				in.receive("c#1")
			})
		})
	}
}
