package elected_test

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestRetentionTakesOnlyJobsWithoutACopy(t *testing.T) {
	withRig(t, func(r *rig) {
		r.produce(job("older than the queue"))
		r.cut("jobs")
		in := r.open(plain)
		kit.Eq(r, "removed", in.Metrics().Queues["q"].Removed, 0)
		r.ok(in.jobs.Pause(r.ctx))
		r.produce(job("copied"))
		r.ok(in.Close())
		r.produce(job("lost"), job("lost too"))
		r.cut("jobs")
		r.produce(job("new"))

		in = r.open(plain)
		in.wantJobs("copied ready", "new ready")
		kit.Contains(r, r.log.String(), "records=2")
		kit.Eq(r, "removed", in.Metrics().Queues["q"].Removed, 2)
		elsewhere := r.open(plain).Metrics().Queues["q"]
		kit.Eq(r, "backlog in another instance", elsewhere.Ready == 2 && elsewhere.Paused, true)
	})
}

func TestJobTopicLosesItsEnd(t *testing.T) {
	for _, later := range []string{"c", "c d e"} { // the log is shorter than the copy, or has grown past it
		withRig(t, func(r *rig) {
			r.produce(job("kept", nextYear()))
			unsynced := []stream.Record{job("a"), job("b", nextYear())}
			unsynced[0].Acks = stream.AcksWritten
			unsynced[1].Acks = stream.AcksWritten
			r.produce(unsynced...)
			in := r.open(plain)
			in.accept("a#1")
			r.ok(in.Close())

			r.restartOn(r.disk.Cut(vfs.Cut{}))
			want := []string{"kept scheduled"}
			for id := range strings.FieldsSeq(later) {
				r.produce(job(id))
				want = append(want, id+" ready")
			}
			r.open(plain).wantJobs(want...)
			kit.Contains(r, r.log.String(), "lost offsets 1 to 2 of jobs-0")
		})
	}
}

func TestClusterLosesTheEndsOfAllTopics(t *testing.T) {
	withRig(t, func(r *rig) {
		r.open(plain)
		worker := r.open(plain)
		r.produce(job("a"))
		image := r.disk.Cut(vfs.Cut{})
		worker.accept("a#1")
		r.restartOn(image)
		worker.accept("a#1")
	})
}

func TestLookupsWaitForAnOpenTransaction(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(stream.QueueConfig{Lease: time.Hour})
		r.produce(job("parent"))
		d := in.receive("parent#1")[0]
		p := kit.Must(r.kafka.NewProducer(r.ctx, stream.ProducerConfig{TransactionalID: "t"}))(r)
		tx := kit.Must(p.Begin(r.ctx))(r)
		kit.Must(tx.ProduceSync(r.ctx, new(job("aborted"))))(r)
		r.ok(d.Save(r.ctx, "step", nil, job("child", stream.Child("c"))))
		child, _, err := d.Child("c")
		r.ok(err)
		kit.Eq(r, "outcome of a child without a copy", child.Outcome, 0)

		_, err = in.jobs.Cancel(r.ctx, stream.JobFilter{ID: "child"})
		kit.Says(r, err, stream.ErrTimeout, "open transaction")
		explanation := kit.Must(in.Admin().Explain(r.ctx, "q"))(r)[0].Text
		kit.Eq(r, explanation, strings.Contains(explanation, "open transaction"), true)
		time.AfterFunc(time.Second, func() { _ = tx.Abort(r.ctx) })
		in.wantJobs("parent in-work", "child ready")
	})
}

func TestTopicChangesWhileNoInstanceRuns(t *testing.T) {
	withRig(t, func(r *rig) {
		r.produce(job("old", nextYear()))
		r.ok(r.open(plain).Close())
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "jobs"))
		r.ok(r.kafka.Admin().CreateTopic(r.ctx, "jobs", stream.TopicConfig{}))
		r.produce(job("new"))
		in := r.open(plain)
		in.accept("new#1")

		r.ok(r.kafka.Admin().AddPartitions(r.ctx, "jobs", 2))
		r.produce(stream.Record{Topic: "jobs", Partition: 1})
		in.accept("#1")
		in.wantJobs()
	})
}

func TestCallerStandsIn(t *testing.T) {
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 1
		in := r.open(plain)
		r.produce(job("a"), job("b"))
		in.accept("a#1 b#1")
		time.Sleep(5 * time.Minute) // the copies go
		r.ok(in.Close())

		tool := r.connect()
		r.ok(tool.Admin().SetOffsets(r.ctx, "q", stream.Offsets{{Topic: "jobs"}: {Offset: 1}}))
		tool.wantJobs("b ready")
		in = r.open(plain)
		kit.Eq(r, "it gives way to an instance", r.keeper.Load() == in, true)
		r.ok(in.Close())
		tool.wantJobs("b ready")
		time.Sleep(61 * time.Second)
		kit.Eq(r, "members", len(kit.Must(r.kafka.Admin().Groups(r.ctx, "q"))(r)[0].Members), 0)
	})
}

// A record that has come while the queue had no keeper is judged by that time.
func TestRecordsFromAnOutage(t *testing.T) {
	withRig(t, func(r *rig) {
		config := stream.QueueConfig{DedupWindow: time.Minute}
		in := r.open(config)
		r.produce(job("done"))
		in.accept("done#1")
		r.produce(job("postponed"))
		r.ok(in.Close())
		time.Sleep(time.Second)
		r.produce(job("done"), job("postponed", stream.Replace(0), nextYear()))
		time.Sleep(2 * time.Minute)

		in = r.connect()
		r.ok(in.tryOpen(config))
		in.receive("")
	})
}

// A record behind an open transaction is judged by the time at which it was stored, and not by the end of the transaction.
func TestWindowCountsBehindAnOpenTransaction(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(stream.QueueConfig{DedupWindow: 15 * time.Second})
		r.produce(job("done"))
		in.accept("done#1")
		tx := r.storeInTxn(job("other"))
		r.produce(job("done"))
		time.Sleep(30 * time.Second)
		r.ok(tx.Commit(r.ctx))
		in.wantJobs("other ready")
	})
}

// storeInTxn produces a record in a new transaction, and leaves that open.
func (r *rig) storeInTxn(rec stream.Record) stream.Txn {
	p := kit.Must(r.kafka.NewProducer(r.ctx, stream.ProducerConfig{TransactionalID: "t"}))(r)
	tx := kit.Must(p.Begin(r.ctx))(r)
	kit.Must(tx.ProduceSync(r.ctx, &rec))(r)
	return tx
}

// The offset in the key of a stored mark does not lie behind the start of an open transaction; see jobtable.Arrival.HeldBack.
func TestStoredMarksEndAtAnOpenTransaction(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("x"))
		first := in.receive("x#1")
		r.storeInTxn(job("x"))
		r.ok(in.queue.Accept(r.ctx, first...))

		firstOfJobs := stream.TopicPartition{Topic: "jobs"}
		q := internals.Broker(r.engine.Load()).Queues().Queue("q")
		r.ok(q.Reader.WithPartition(r.ctx, ledger.Place{TopicPartition: firstOfJobs}, func(p *ledger.Partition) error {
			marks, err := p.Table.Entries(jobtable.Arrivals, jobtable.Start, 10)
			kit.Eq(r, "marks", len(marks), 1)
			kit.Eq(r, "end in the key", marks[0].Offset, 1)
			return err
		}))
	})
}
