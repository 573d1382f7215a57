package move_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var fullSwitch = move.Options{Switch: true, FullQueues: true}

func (p *pair) finishFull() move.Info { p.Helper(); return kit.Must(p.move(fullSwitch))(p) }

// failSwitchAt tries a switch, which fails at such a call of the target.
func (p *pair) failSwitchAt(call string) {
	p.Helper()
	p.dst.hook = func(c string) error {
		if c == call {
			return errInjected
		}
		return nil
	}
	_, err := p.move(fullSwitch)
	kit.Says(p, err, errInjected, "")
	p.dst.hook = func(string) error { return nil }
}

// movedJobs describes the target's unfinished jobs.
func (p *pair) movedJobs() string {
	var all []string
	for job, err := range p.dst.Jobs("q").List(p.ctx, stream.JobFilter{}) {
		kit.Check(p, err)
		all = append(all, fmt.Sprintf("%s %v", job.Value, job.State))
	}
	return strings.Join(all, ", ")
}

func (p *pair) deleteBefore(e *stream.Engine, offset int64) {
	kit.Check(p, e.Admin().DeleteRecords(p.ctx, map[stream.TopicPartition]int64{t0: offset}))
}

// A switch with FullQueues fails, and says why, if a queue would not arrive as it is. The topic then gets no retention.
func TestFullQueueRefusals(t *testing.T) {
	all := stream.JobFilter{All: true}
	afterImport := func(use func(p *pair, jobs *stream.Jobs)) func(*pair, *move.Options) {
		return func(p *pair, _ *move.Options) { p.once("import done", func() { use(p, p.src.Jobs("q")) }) }
	}
	addTopic := func(p *pair) {
		streamtest.CreateTopic(p, p.src, "u", 1)
		q := kit.Must(p.src.NewQueue(p.ctx, stream.QueueConfig{Group: "q", Topics: []string{"missing", "u"}}))(p)
		kit.Check(p, q.Close(p.ctx))
	}
	for _, c := range []struct {
		text    string
		want    error
		arrange func(p *pair, o *move.Options)
	}{
		{"SkipQueues", stream.ErrInvalidConfig, func(_ *pair, o *move.Options) { o.SkipQueues = true }},
		{"AcceptQueueLoss", stream.ErrInvalidConfig, func(_ *pair, o *move.Options) { o.AcceptQueueLoss = true }},
		{"queue q also works on u;", stream.ErrInvalidConfig, func(p *pair, o *move.Options) {
			addTopic(p)
			o.Topics = []string{"t"}
			notes := kit.Must(p.move(move.Options{FullQueues: true, Topics: o.Topics}))(p).Notes
			kit.Eq(p, "announced", strings.Contains(fmt.Sprint(notes), "also works on u"), true)
		}},
		{"queue q also works on u;", stream.ErrInvalidConfig, func(p *pair, _ *move.Options) {
			addTopic(p)
			kit.Must(p.move(move.Options{Switch: true, SkipQueues: true, Topics: []string{"u"}}))(p)
		}},
		{"another queue of this name", move.ErrConflict, func(p *pair, _ *move.Options) {
			q := kit.Must(p.dst.NewQueue(p.ctx, stream.QueueConfig{Group: "q", Topics: []string{"theirs"}}))(p)
			kit.Check(p, q.Close(p.ctx))
		}},
		{"close the queue", move.ErrBusy, func(p *pair, _ *move.Options) { p.queue() }},
		{"cannot translate", stream.ErrClosed, func(p *pair, _ *move.Options) { p.once("import", func() { kit.Check(p, p.src.Close()) }) }},
		{"cannot translate its state: t-0", stream.ErrPartitionFailed, func(p *pair, _ *move.Options) {
			p.once("import", func() {
				producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(p)
				kit.Must(producer.ProduceSync(p.ctx, &stream.Record{Topic: "t"}))(p)
				p.Cleanup(streamtest.TakeOffline(p, p.src, "t", 0))
			})
		}},
		{"queue q", stream.ErrFenced, func(p *pair, _ *move.Options) { p.once("import", func() { p.dst.epoch++ }) }},
		{"was used", move.ErrBusy, afterImport(func(p *pair, _ *stream.Jobs) { p.queue() })},
		{"was used", move.ErrBusy, afterImport(func(p *pair, j *stream.Jobs) { kit.Must(j.Cancel(p.ctx, all))(p) })},
		{"was used", move.ErrBusy, afterImport(func(p *pair, j *stream.Jobs) { kit.Check(p, j.Signal(p.ctx, "a", "go", nil)) })},
		{"was used", move.ErrBusy, afterImport(func(p *pair, j *stream.Jobs) { kit.Check(p, j.Pause(p.ctx)) })},
		{"was used", move.ErrBusy, afterImport(func(p *pair, _ *stream.Jobs) {
			kit.Check(p, p.src.Admin().SetOffsets(p.ctx, "q", stream.Offsets{t0: {Offset: 1}}))
		})},
	} {
		t.Run(c.text, func(t *testing.T) {
			withPair(t, func(p *pair) {
				p.alter(p.src, "retention.ms", "3600000")
				p.enqueue(stream.JobID("a"))
				kit.Check(p, p.queue().Close(p.ctx))
				o := fullSwitch
				c.arrange(p, &o)
				_, err := p.move(o)
				kit.Says(p, err, c.want, c.text)
				for _, topic := range kit.Must(p.dst.Admin().Topics(p.ctx))(p) {
					kit.Eq(p, "retention", topic.Config["retention.ms"], "-1")
				}
			})
		})
	}
}

// A job whose time comes during the switch is no use of the source. After the switch, a run leaves the target's queue alone.
func TestFullQueueIsImportedOnce(t *testing.T) {
	withPair(t, func(p *pair) {
		p.enqueue(stream.JobID("a"), stream.NotBefore(time.Now().Add(time.Minute)))
		kit.Check(p, p.queue().Close(p.ctx))
		p.once("import done", func() {
			time.Sleep(2 * time.Minute)
			kit.Eq(p, "state", kit.Must(p.src.Jobs("q").Get(p.ctx, "a"))(p).State, stream.JobReady)
		})
		kit.Eq(p, "queues", p.finishFull().Queues, 1)
		kit.Eq(p, "cancelled", kit.Must(p.dst.Jobs("q").Cancel(p.ctx, stream.JobFilter{ID: "a"}))(p), 1)
		kit.Eq(p, "queues", p.finishFull().Queues, 0)
		kit.Eq(p, "jobs", p.movedJobs(), "")
	})
}

// A record that has arrived within DedupWindow is a duplicate, though no queue has read it before the window's end.
func TestFullQueueJudgesUnreadRecords(t *testing.T) {
	withPair(t, func(p *pair) {
		q := p.queueWith(stream.QueueConfig{DedupWindow: time.Minute})
		p.enqueue(stream.JobID("a"))
		kit.Check(p, errors.Join(q.Accept(p.ctx, kit.Must(q.Receive(p.ctx, 1))(p)...), q.Close(p.ctx)))
		producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{}))(p)
		for range 10_000 { // more than Groups has a queue read
			producer.Produce(p.ctx, &stream.Record{Topic: "t", Headers: []stream.Header{stream.JobID("a")}}, nil)
		}
		kit.Check(p, producer.Close(p.ctx))
		time.Sleep(time.Hour)
		streamtest.ProduceRecords(p, p.src, "t", stream.Record{Value: []byte("late"), Headers: []stream.Header{stream.JobID("a")}})
		p.finishFull()
		kit.Eq(p, "jobs", p.movedJobs(), "late ready")
	})
}

// Ids and results outlive their records, and are not taken for those of the next record that has a copy.
func TestFullQueueKeepsJobsWithoutRecords(t *testing.T) {
	for _, keep := range []time.Duration{0, time.Hour} {
		withPair(t, func(p *pair) {
			p.alter(p.src, "runnel.delete.finished", "true")
			q := p.queueWith(stream.QueueConfig{DedupWindow: 72 * time.Hour, KeepFinished: keep})
			for _, id := range []string{"a", "b"} {
				p.enqueue(stream.JobID(id))
				kit.Check(p, kit.Must(q.Receive(p.ctx, 1))(p)[0].Finish(p.ctx, []byte(id)))
			}
			kit.Check(p, q.Close(p.ctx))
			if keep > 0 {
				p.deleteBefore(p.src, 2)
			} else {
				time.Sleep(48 * time.Hour)
			}
			p.write("open")
			kit.Eq(p, "records", p.finishFull().Records, 1)

			jobs := p.dst.Jobs("q")
			producer := kit.Must(p.dst.NewProducer(p.ctx, stream.ProducerConfig{}))(p)
			for _, id := range []string{"a", "b"} {
				ticket := kit.Must(jobs.Enqueue(p.ctx, producer, &stream.Record{Topic: "t", Headers: []stream.Header{stream.JobID(id)}}))(p)
				job := kit.Must(jobs.WaitFor(p.ctx, ticket))(p)
				kit.Eq(p, "job", []any{ticket.Duplicate, job.ID, len(job.Value), job.Offset >= jobtable.NoRecord}, []any{true, id, 0, true})
				kit.Eq(p, "has its result", string(kit.Must(jobs.Get(p.ctx, id))(p).Result) == id, keep > 0)
			}
			kit.Eq(p, "jobs", p.movedJobs(), "open ready")
		})
	}
}

// takeRemotely leaves the next job with a worker in another process that is gone.
func (p *pair) takeRemotely() {
	queues := internals.Broker(p.src).Queues()
	options := member.Options{External: &member.External{}, Rejoins: true}
	settings, _ := queues.Queue("q").Use()
	worker := kit.Must(queues.Join(p.ctx, "q", settings, options))(p)
	kit.Must(worker.Take(p.ctx, 1, member.Order{MaxJobs: 1, MaxBytes: 1}))(p)
	worker.Leave()
}

// The job of a remote worker keeps the slot of its key for one more lease.
func TestFullQueueKeepsALease(t *testing.T) {
	withPair(t, func(p *pair) {
		kit.Check(p, p.queueWith(stream.QueueConfig{PerKey: 1}).Close(p.ctx))
		p.enqueue(stream.JobID("a"))
		p.enqueue()
		p.takeRemotely()
		p.finishFull()
		kit.Eq(p, "jobs", p.movedJobs(), "job "+stream.JobInWork.String()+", job held")
		time.Sleep(time.Minute)
		kit.Eq(p, "after the lease", p.movedJobs(), "job ready, job held")
		kit.Eq(p, "attempts", kit.Must(p.dst.Jobs("q").Get(p.ctx, "a"))(p).Attempts, 1)
	})
}

// A debounced job whose limit has run out goes before an earlier record of its key that has become due later.
func TestFullQueueKeepsThePlaceOfAnOverdueJob(t *testing.T) {
	withPair(t, func(p *pair) {
		p.enqueue()
		p.deleteBefore(p.src, 1) // the offsets differ on the target
		config := stream.QueueConfig{Group: "q", Topics: []string{"t"}, PerKey: 1}
		q := p.queueWith(config)
		p.enqueue(stream.JobID("holder"))
		p.enqueue(stream.JobID("later"), stream.NotBefore(time.Now().Add(30*time.Minute)))
		for range 2 {
			p.enqueue(stream.JobID("overdue"), stream.Replace(time.Minute))
			time.Sleep(20 * time.Minute)
		}
		kit.Check(p, q.Close(p.ctx))
		p.finishFull()

		q = kit.Must(p.dst.NewQueue(p.ctx, config))(p)
		defer q.Close(p.ctx)
		for _, id := range []string{"holder", "overdue", "later"} {
			d := kit.Must(q.Receive(p.ctx, 1))(p)[0]
			kit.Eq(p, "next job", d.ID, id)
			kit.Check(p, q.Accept(p.ctx, d))
		}
	})
}

// A ticket finds its job at the new offset, also if that is cancelled and still with its worker. Its id does not lead to such a job.
func TestFullQueueFindsACancelledJobInWork(t *testing.T) {
	withPair(t, func(p *pair) {
		p.enqueue()
		p.deleteBefore(p.src, 1)
		kit.Check(p, p.queueWith(stream.QueueConfig{KeepFinished: time.Hour}).Close(p.ctx))
		producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{}))(p)
		record := &stream.Record{Topic: "t", Headers: []stream.Header{stream.JobID("a")}}
		ticket := kit.Must(p.src.Jobs("q").Enqueue(p.ctx, producer, record))(p)
		kit.Check(p, producer.Close(p.ctx))
		p.takeRemotely()
		kit.Must(p.src.Jobs("q").Cancel(p.ctx, stream.JobFilter{ID: "a"}))(p)
		p.finishFull()
		_, err := p.dst.Jobs("q").WaitFor(p.ctx, ticket)
		kit.Says(p, err, stream.ErrJobCancelled, "offset 0")
	})
}

// A child in work whose record has left the source frees its key, and its parent learns of its end.
func TestFullQueueEndsAJobWithoutARecord(t *testing.T) {
	withPair(t, func(p *pair) {
		streamtest.CreateTopic(p, p.src, "parents", 1)
		streamtest.ProduceRecords(p, p.src, "parents", stream.Record{Value: []byte("parent")})
		kit.Check(p, p.queue().Close(p.ctx))
		q := kit.Must(p.src.NewQueue(p.ctx, stream.QueueConfig{Group: "q", Topics: []string{"parents"}, PerKey: 1}))(p)
		ctx, cancel := context.WithCancel(p.ctx)
		err := q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			defer cancel()
			child := stream.Record{Topic: "t", Key: []byte("k"), Headers: []stream.Header{stream.Child("c")}}
			return errors.Join(d.Save(ctx, "children", nil, child), stream.Suspend(time.Now().Add(time.Hour)))
		})
		kit.Says(p, errors.Join(err, q.Close(p.ctx)), context.Canceled, "")
		p.enqueue()
		p.takeRemotely()
		p.deleteBefore(p.src, 1)
		p.finishFull()
		kit.Must(p.dst.Admin().Groups(p.ctx, "q"))(p) // a queue that is not open passes on reports only when it is asked
		kit.Eq(p, "jobs", p.movedJobs(), "parent ready, job ready")
	})
}

// A dead letter that the source writes only when the switch loads the queue arrives once.
func TestFullQueueMovesALateDeadLetter(t *testing.T) {
	withPair(t, func(p *pair) {
		streamtest.CreateTopic(p, p.src, "dead", 1)
		q := p.queueWith(stream.QueueConfig{DeadLetter: "dead"})
		kit.Check(p, p.src.Admin().DeleteTopic(p.ctx, "dead"))
		p.enqueue()
		kit.Says(p, q.Reject(p.ctx, errInjected, kit.Must(q.Receive(p.ctx, 1))(p)...), stream.ErrUnknownTopic, "")
		kit.Eq(p, "notes", kit.Must(p.move(move.Options{FullQueues: true}))(p).Notes,
			[]string{"queue q: its dead-letter topic dead does not move with it, and has to exist on the cluster"})
		kit.Check(p, q.Close(p.ctx))
		p.src = streamtest.Restart(p, p.src)
		streamtest.CreateTopic(p, p.src, "dead", 1)
		p.finishFull()
		kit.Eq(p, "jobs", p.movedJobs(), "job dead")
		streamtest.RequireValues(p, streamtest.ReadAll(p, p.dst.Engine, "dead"), "job")
	})
}

// A switch that fails at its end leaves retention on. The next one must not import jobs whose records that has taken.
func TestFullQueueAfterRetentionOnTheTarget(t *testing.T) {
	for _, call := range []string{"fence", "import"} {
		withPair(t, func(p *pair) {
			p.write("old", "new")
			kit.Check(p, p.queue().Close(p.ctx))
			p.failSwitchAt("alter done")
			p.once(call, func() { p.deleteBefore(p.dst.Engine, 1) })
			kit.Eq(p, "copied again", p.finishFull().Copied, 2)
			kit.Eq(p, "jobs", p.movedJobs(), "old ready, new ready")
			p.requireSame(t0, 0, 0)
		})
	}
}

// The child has only its verdict to know that its parent was cancelled, since the queue has no history.
func TestFullQueueKeepsTheVerdictOfAnOrphan(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("gone") // so the offsets change
		p.deleteBefore(p.src, 1)
		q := p.queue()
		p.enqueue(stream.JobID("order"))
		parent := kit.Must(q.Receive(p.ctx, 1))(p)[0]
		kit.Check(p, parent.Save(p.ctx, "parts", nil, stream.Record{Topic: "t", Headers: []stream.Header{stream.Child("a")}}))
		child := kit.Must(q.Receive(p.ctx, 1))(p)[0]
		note := client.Note{Name: "undo:book", Position: 1, IsUndo: true}
		kit.Check(p, internals.SaveNote(p.ctx, child, note, []stream.Record{{Topic: "t", Value: []byte("release")}}))
		kit.Check(p, q.Reject(p.ctx, errInjected, parent, child))
		kit.Must(p.src.Jobs("q").Cancel(p.ctx, stream.JobFilter{ID: "order"}))(p)
		kit.Advance(time.Second)
		kit.Check(p, q.Close(p.ctx))
		p.finishFull()

		q = kit.Must(p.dst.NewQueue(p.ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(p)
		kit.Must(p.dst.Jobs("q").RunNow(p.ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(p)
		kit.Check(p, q.Accept(p.ctx, kit.Must(q.Receive(p.ctx, 1))(p)...))
		kit.Advance(time.Second)
		kit.Eq(p, "jobs", p.movedJobs(), "release ready")
		kit.Check(p, q.Close(p.ctx))
	})
}
