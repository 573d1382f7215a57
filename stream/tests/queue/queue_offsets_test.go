package queue_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// The position of a queue that is not open moves both ways, whatever state its jobs have.
func TestQueueOffsetsAreSet(t *testing.T) {
	withQueueRig(t, 5, func(t *testing.T, r *queueRig) {
		r.enqueue("", "5", stream.JobID("x"), in(time.Hour))
		q, _ := r.inEveryState()
		r.jobs(stream.JobFilter{}, "1 dead", "2 retrying", "3 in-work", "4 ready", "5 scheduled")
		admin := r.admin()
		kit.Is(r.t, admin.SetOffsets(r.ctx, "q", stream.Offsets{rig.Jobs0: {}}), stream.ErrGroupNotEmpty)
		r.ok(q.Close(r.ctx))
		kit.Is(r.t, admin.SetOffsets(r.ctx, "q", stream.Offsets{rig.Jobs0: {Offset: 7}}), stream.ErrOffsetOutOfRange)

		r.ok(admin.SetOffsets(r.ctx, "q", stream.Offsets{rig.Jobs0: {Offset: 2}}))
		r.powerCut()
		r.jobs(stream.JobFilter{}, "2 ready", "3 ready", "4 ready", "5 scheduled")
		kit.Eq(t, "shifted", kit.Must(r.admin().ResetOffsets(r.ctx, "q", stream.ToShift(-2)))(t)[rig.Jobs0].Offset, 0)
		r.jobs(stream.JobFilter{Offset: new(int64(0))}, "0 ready")
		kit.Must(r.admin().ResetOffsets(r.ctx, "q", stream.ToEnd()))(t)

		r.powerCut()
		r.enqueue("", "6", stream.JobID("x"))
		r.receive(r.queue(stream.QueueConfig{}), 0, "6#1")
		r.jobs(stream.JobFilter{}, "6 in-work")
	})
}

// A topic that a release no longer names can be removed, with its backlog and its ids.
func TestQueueTopicIsRemoved(t *testing.T) {
	withQueueRig(t, 4, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "new", 1)
		r.enqueue("", "4", stream.JobID("x"))
		q, _ := r.inEveryState()
		r.jobs(stream.JobFilter{ID: "x"}, "4 ready")
		kit.Is(r.t, r.admin().DeleteOffsets(r.ctx, "q", rig.Jobs0), stream.ErrGroupSubscribed)
		r.ok(q.Close(r.ctx))

		r.queue(stream.QueueConfig{Topics: []string{"new"}})
		r.ok(r.admin().DeleteOffsets(r.ctx, "q", rig.Jobs0))
		r.counts(0, 0, 0, 0)
		r.powerCut()
		kit.Eq(t, "topics", kit.Must(r.client().Admin().Groups(r.ctx, "q"))(t)[0].Queue.Topics, []string{"new"})
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#1 1#1 2#1 3#1 4#1")
	})
}

// The reset of a queue leaves out no partition that was added while the queue was closed.
func TestQueueResetCoversAnAddedPartition(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		added := rig.TP(rig.Jobs0.Topic, 1)
		r.ok(r.admin().AddPartitions(r.ctx, added.Topic, 2))
		rig.Fill(t, r.direct(), added, 0, 3)
		kit.Eq(t, "offset", kit.Must(r.admin().ResetOffsets(r.ctx, "q", stream.ToEnd()))(t)[added].Offset, 3)
	})
}

// Nor does it leave out a topic that was made again.
func TestQueueResetCoversARecreatedTopic(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		r.ok(r.admin().DeleteTopic(r.ctx, rig.Jobs0.Topic))
		rig.Create(t, r.direct(), rig.Jobs0.Topic, 1)
		rig.Fill(t, r.direct(), rig.Jobs0, 0, 3)
		kit.Eq(t, "offset", kit.Must(r.admin().ResetOffsets(r.ctx, "q", stream.ToEnd()))(t)[rig.Jobs0].Offset, 3)
	})
}
