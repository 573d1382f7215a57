package queue

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Jobs beyond the end of a log that has lost records are dropped, and hide none of the records that get their offsets.
func TestJobsBeyondTheLogEnd(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 3, func(f *fixture) {
		leases := f.take("0/1", "1/1", "2/1")
		f.answer(lease.Ack{Lease: leases[0], Type: lease.Reject, Reason: "bad"}, lease.Ack{Lease: leases[1], Type: lease.Reject},
			lease.Ack{Lease: leases[2], Type: lease.Release, Delay: time.Hour})

		f.coordinator.Close()
		kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: meta.TopicID{1}}, 1))(f)
		f.reopen(0)
		f.take("1/1", "2/1")
		kit.Eq(f, "dead", f.dead(), []string{"0: bad"})
		kit.Eq(f, "waiting", f.describe().Partitions[0].Waiting, 0)
	})
}

func TestRunsOfAnEarlierReleaseMoveIntoTheTable(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.coordinator.Close()
		f.log.add(repeat(12, record{})...)
		p := meta.PartitionID{Topic: meta.TopicID{1}}
		b := f.store.NewBatch()
		b.SetQueueFloor(p, "q", meta.QueueFloor{Offset: 1})
		for _, run := range []meta.QueueRun{ // they leave a gap at 1, and overlap at 5
			{From: 2, To: 4, State: meta.Finished},
			{From: 4, To: 6, State: meta.InWork, Attempts: 1},
			{From: 5, To: 7, State: meta.Dead, Attempts: 5, Reason: "bad"},
			{From: 7, To: 8, Attempts: 2, Time: time.Now().UnixMilli(), Delay: 20_000},
			{From: 8, To: 9},
			{From: 9, To: 11, State: meta.Finished},
		} {
			b.SetQueueRun(p, "q", run)
		}
		kit.Check(f, b.Commit(true))

		f.close()
		time.Sleep(5 * time.Second)
		f.start(false)
		repair := f.failStore()
		kit.Check(f, f.queue.Reader.CatchUp(t.Context()))
		f.wantError(f.queue.Flush(f.Context()), kafka.ErrOutcomeUnknown)
		repair()
		f.join()
		_, runs, _ := f.store.QueueState(p, "q")
		kit.Eq(f, "stored runs", len(runs), 0)
		f.crash()
		kit.Eq(f, "dead", f.dead(), []string{"6: bad"})
		f.wantDrained("1/1", "4/2", "5/2", "8/1", "11/1")
		f.takeAfter(15*time.Second-5*ledger.CommitDelay, "7/3")
	})
}

// A checkpoint also stores the tables that have not learnt yet that their logs have lost their ends.
func TestLostEndOutlastsACheckpoint(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 1, func(f *fixture) {
		f.take("0/1")
		f.second.add(record{}, record{})
		f.accept(f.take("jobs1:0/1", "jobs1:1/1")[1])

		image := f.disk.Crash()
		f.close()
		f.disk = image
		f.start(false)
		kit.Must(f.queue.Stats(stats.FromStore))(f) // this loads the tables, and opens no log
		kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: meta.TopicID{1}, Partition: 1}, 1))(f)
		f.close()
		f.open()
		f.wantDrained("0/2", "jobs1:0/2", "jobs1:1/1")
	})
}

// The record that gets the offset of a lost one does not inherit the steps that were only in deltas, whenever the log shows the loss.
func TestNotesInDeltasEndWithTheirRecords(t *testing.T) {
	for name, afterLoss := range map[string]func(f *fixture){
		"before the partition is attached": func(f *fixture) { f.join() },
		"before a checkpoint": func(f *fixture) {
			f.close()
			f.open()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLimits(t, ledger.DefaultLimits, meta.Queue{}, 1, func(f *fixture) {
				f.store.RaiseFormat()
				f.take("0/1")
				f.second.add(record{}, record{})
				for _, l := range f.take("jobs1:0/1", "jobs1:1/1") {
					kit.Check(f, kit.Must(l.Save(note("step", "done")))(f).Wait(f.Context()))
				}

				image := f.disk.Crash()
				f.close()
				f.disk = image
				f.start(false)
				kit.Must(f.queue.Stats(stats.FromStore))(f) // this loads the tables, and opens no log
				kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: meta.TopicID{1}, Partition: 1}, 1))(f)
				afterLoss(f)

				steps := map[string]string{}
				for leases := f.acquireNow(1); len(leases) > 0; leases = f.acquireNow(1) {
					steps[describeLeases(leases)[0]] = f.note(leases[0], "step")
					f.accept(leases...)
				}
				kit.Eq(f, "steps", steps, map[string]string{"0/2": "", "jobs1:0/2": "done", "jobs1:1/1": ""})
			})
		})
	}
}

// A repair keeps the steps of a table that it drops, but not those of the records that the log has lost in the same incident.
func TestRepairKeepsNoStepOfALostRecord(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 2, func(f *fixture) {
		f.store.RaiseFormat()
		for _, l := range f.take("0/1", "1/1") {
			kit.Check(f, kit.Must(l.Save(note("step", "done")))(f).Wait(f.Context()))
		}
		image := f.disk.Crash()
		f.close()
		f.disk = image
		f.start(false)

		// This change sets the mark of a repair, with the offset 0, for the queue "q" in partition 0 of the first topic.
		topic := meta.TopicID{1}
		key := slices.Concat([]byte{0x0b}, topic[:], []byte("\x00\x00\x00\x00\x01qx"))
		kit.Check(f, f.store.Replay(bytes.NewReader(slices.Concat([]byte{1, byte(len(key))}, key, []byte{8, 8: 0}))))
		kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: topic}, 1))(f)
		f.join()
		leases := f.take("0/1", "1/1")
		kit.Eq(f, "steps", []string{f.note(leases[0], "step"), f.note(leases[1], "step")}, []string{"done", ""})
	})
}

// Recovery gives the job that was in work its first note. A release that fails right after that can still be rolled back.
func TestRecoveryDoesNotRaiseTheFormat(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 1, func(f *fixture) {
		f.take("0/1")
		f.crash()
		kit.Eq(f, "jobs that wait", len(f.find(query.Filter{})), 1)
		kit.Check(f, f.queue.Flush(f.Context()))
		kit.Eq(f, "the format has risen after recovery", f.store.HasRaisedFormat(), false)

		f.log.add(record{})
		for _, l := range f.take("0/2", "1/1") {
			kit.Check(f, kit.Must(l.Save(note("step", "done")))(f).Wait(f.Context()))
		}
		kit.Eq(f, "the format has risen after a step", f.store.HasRaisedFormat(), true)
	})
}
