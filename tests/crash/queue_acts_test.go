package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// produce sends bursts of jobs, with or without transactions. It stops at the first error.
func (b *recordsBoot) produce(r *rand.Rand) {
	config := stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}
	if chance(r, 0.4) {
		config.TransactionalID, config.TransactionTimeout = fmt.Sprint(r.Uint64()), queueTxnTimeout
	}
	p, err := b.eng.NewProducer(b.ctx, config)
	for n := between(r, 1, 5); err == nil && n > 0 && kit.Pause(b.ctx, ticks(r, 0, 20)); n-- {
		if config.TransactionalID == "" {
			_, err = b.send(r, p, false)
		} else {
			err = b.transact(r, p)
		}
	}
	b.succeeded("produce", err, stream.ErrTxnAborted, stream.ErrConcurrentTransactions)
}

func (b *recordsBoot) send(r *rand.Rand, s stream.Sender, inTxn bool) (jobs []*queueJob, err error) {
	acks := []stream.Acks{stream.AcksWritten, stream.AcksSynced}[r.IntN(2)]
	var rs []stream.Record
	if !b.observe(func(m *queueModel) {
		for range between(r, 1, 8) {
			j := &queueJob{id: fmt.Sprint("job ", len(m.jobs)), committed: !inTxn, used: 1}
			if j.poison = m.poisons > 0 && chance(r, 0.05); j.poison {
				m.poisons--
			}
			tp, id := queueParts[r.IntN(len(queueParts))], []byte(j.id)
			m.note(j, "sent to %v (acks: %v, transaction: %t)", tp, acks, inTxn)
			m.stats.Jobs++
			m.jobs[j.id], jobs = j, append(jobs, j)
			rs = append(rs, stream.Record{
				Topic: tp.Topic, Partition: tp.Partition, Key: id, Value: id, Acks: acks,
				Headers: []stream.Header{{Key: "id", Value: id}},
			})
		}
	}) {
		return nil, b.ctx.Err()
	}
	if _, err = s.ProduceAll(b.ctx, rs, nil); err == nil && !inTxn && acks == stream.AcksSynced {
		b.updateJobs(jobs, func(j *queueJob) { j.durable = true })
	}
	return jobs, err
}

func (b *recordsBoot) updateJobs(jobs []*queueJob, f func(*queueJob)) {
	b.observe(func(*queueModel) {
		for _, j := range jobs {
			f(j)
		}
	})
}

func (b *recordsBoot) transact(r *rand.Rand, p stream.Producer) error {
	tx, err := p.Begin(b.ctx)
	if err != nil {
		return err
	}
	jobs, err := b.send(r, tx, true)
	if err != nil {
		return err
	}
	kit.Pause(b.ctx, ticks(r, 0, 20))
	if chance(r, 0.3) {
		return tx.Abort(b.ctx)
	}
	b.updateJobs(jobs, func(j *queueJob) { j.committed = true })
	if err = tx.Commit(b.ctx); err == nil {
		b.updateJobs(jobs, func(j *queueJob) { j.durable = true })
	}
	return err
}

// operate steps the wall clock and redrives dead records.
func (b *recordsBoot) operate(r *rand.Rand) {
	for n := r.IntN(5); n > 0 && kit.Pause(b.ctx, ticks(r, 0, 50)); n-- {
		if chance(r, 0.6) {
			b.redrive(r)
			continue
		}
		b.observe(func(m *queueModel) {
			b.boots.ClockSteps++
			m.lastStep = time.Now()
			b.skew.Store(int64(ticks(r, -100, 100)) * []int64{1, 24 * 3600}[r.IntN(2)])
		})
	}
}

// redrive revives most of the dead jobs, one by one.
func (b *recordsBoot) redrive(r *rand.Rand) {
	var dead []stream.Job
	for d, err := range b.eng.Jobs(queueName).List(b.ctx, deadJobs) {
		if !b.succeeded("listing dead jobs", err, stream.ErrUnknownGroup) {
			return
		}
		dead = append(dead, d)
	}
	for i := range dead {
		if !b.redriveOne(r, &dead[i]) {
			return
		}
	}
}

// redriveOne checks a dead job, and mostly revives it. It returns false after an error.
func (b *recordsBoot) redriveOne(r *rand.Rand, d *stream.Job) bool {
	var chosen *queueJob
	b.observe(func(m *queueModel) {
		if j := m.onDeadLetter(d); j != nil && chance(r, 0.7) {
			m.note(j, "redrive")
			j.redriven, j.used = true, j.used|1
			chosen = j
		}
	})
	if chosen == nil {
		return true
	}
	one := stream.JobFilter{States: deadJobs.States, Topic: d.Topic, Partition: &d.Partition, Offset: &d.Offset}
	n, err := b.eng.Jobs(queueName).RunNow(b.ctx, one)
	if !b.succeeded("redrive", err) {
		return false
	}
	b.observe(func(m *queueModel) {
		m.stats.Redriven += n
		if n != 1 {
			m.fail("G5: RunNow counts %d records for one", n)
		}
		m.note(chosen, "the redrive is durable")
		if chosen.redriven { // not delivered since
			chosen.last, chosen.used, chosen.redriven = nil, 1, false
		}
		b.maybeCrash("after RunNow")
	})
	return true
}

// A queueWorker uses one Queue value, through either Run or Receive.
type queueWorker struct {
	*recordsBoot
	queueHolder
	r      *rand.Rand // under Run, guarded by mu
	q      stream.Queue
	config stream.QueueConfig
}

// work opens, uses and closes Queue values until the engine ends. Later ones stay open longer.
func (b *recordsBoot) work(r *rand.Rand) {
	for n := 1; kit.Pause(b.ctx, ticks(r, 0, 5*min(n, 5))); n++ {
		w := &queueWorker{recordsBoot: b, r: random(r.Uint64(), 0)}
		backoff := ticks(r, 0, 10)
		w.config = stream.QueueConfig{
			Group: queueName, Topics: []string{"a", "b"}, MaxAttempts: b.model.maxAttempts, DeadLetter: b.model.deadLetter,
			Workers: between(r, 1, 5), Lease: b.lease, MaxRunTime: ticks(r, 5, 40), DrainTimeout: ticks(r, 1, 10),
			Backoff:      func(attempt int) time.Duration { return time.Duration(attempt) * backoff },
			Interceptors: []stream.ConsumerInterceptor{w},
		}
		use, drain := w.receiveFor, time.Duration(0)
		if w.runs = chance(r, 0.5); w.runs {
			use, drain = w.runFor, w.config.DrainTimeout
		}
		closing := false
		if !b.observe(func(*queueModel) { b.holders[&w.queueHolder], closing = drain, b.closing }) || closing {
			return
		}
		var err error
		if w.q, err = b.eng.NewQueue(b.ctx, w.config); b.succeeded("new queue", err) {
			use(ticks(r, 1, 60*n))
		}
	}
}

func (w *queueWorker) OnConsume([]stream.Record) {}

func (w *queueWorker) OnCommit(o stream.Offsets) {
	w.observe(func(m *queueModel) {
		for tp, next := range o {
			if j := m.at[queuePosition{tp, next.Offset - 1}]; j == nil {
				m.fail("G5: OnCommit of %v, which was not delivered", o)
			} else if j.last == nil || j.last.answer != ackAccept {
				m.failJob(j, "G5: OnCommit without an accept")
			} else {
				m.onDurable(j.last)
			}
		}
		w.maybeCrash("in OnCommit")
	})
}

// beginWork records deliveries, and may crash. The caller holds mu.
func (w *queueWorker) beginWork(lease time.Duration, ds ...*stream.Delivery) (ls []*queueLease) {
	for _, d := range ds {
		ls = append(ls, w.model.onDelivery(&w.queueHolder, d, lease))
	}
	if slices.ContainsFunc(ls, func(l *queueLease) bool { return l != nil && l.job.poison }) {
		w.crash("at a poison record")
	}
	w.maybeCrash("at a delivery")
	return ls
}

// drawWork returns how long a worker takes: sometimes about as long as its lease.
func (w *queueWorker) drawWork(lease time.Duration) time.Duration {
	if chance(w.r, 0.1) {
		return lease + ticks(w.r, -1, 3)
	}
	return max(0, ticks(w.r, -2, 4))
}

func (w *queueWorker) drawAck() (a queueAckType, reason string) {
	reason = fmt.Sprintf("reason %08x", w.r.Uint32())
	switch n := w.r.IntN(10); {
	case n < 5:
		return ackAccept, ""
	case n < 9:
		return ackRelease, reason
	}
	return ackReject, reason
}

// runFor calls Run, and stops it after d by its context or by Close.
func (w *queueWorker) runFor(d time.Duration) {
	byClose := chance(w.r, 0.5)
	ctx, cancel := context.WithCancel(w.ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		err := w.q.Run(ctx, w.handle)
		w.succeeded("run", err, context.Canceled, stream.ErrClosed)
		if !isStorageError(err) {
			w.observe(func(m *queueModel) {
				if w.returnAt.IsZero() {
					m.fail("G1: Run has stopped by itself: %v", err)
				}
				m.onStopped(&w.queueHolder)
				w.maybeCrash("after Run")
			})
		}
	}()
	kit.Pause(ctx, d)
	w.observe(func(m *queueModel) { m.onStop(&w.queueHolder, w.config.DrainTimeout) })
	if !byClose {
		cancel()
		<-done
	}
	w.succeeded("close queue", w.q.Close(w.ctx))
	<-done
}

// handle is the handler of Run. It works on when its context ends, and what it returns then counts.
func (w *queueWorker) handle(ctx context.Context, d *stream.Delivery) error {
	var (
		l          *queueLease
		work       time.Duration
		a          queueAckType
		reason     string
		exit, boom bool
	)
	if !w.observe(func(*queueModel) {
		l, work = w.beginWork(w.config.MaxRunTime, d)[0], w.drawWork(w.config.MaxRunTime)
		if a, reason = w.drawAck(); a == ackRelease {
			exit, boom = chance(w.r, 0.05), chance(w.r, 0.05)
		}
	}) {
		return nil
	}
	if exit {
		reason = ""
	}
	kit.Pause(w.ctx, work)
	w.observe(func(m *queueModel) {
		late := time.Now().After(l.deadline)
		if m.holds(l) && time.Now().Before(l.deadline) && ctx.Err() != nil || late && ctx.Err() == nil {
			m.failJob(l.job, "G3: the handler's context does not end with its lease: %v after %v", ctx.Err(), work)
		}
		if late {
			m.stats.Late++
		}
		m.onAnswer(l, a, reason, w.config.Backoff(l.attempt), m.holds(l))
	})
	switch {
	case a == ackAccept:
		return nil
	case a == ackReject:
		return stream.Reject(errors.New(reason))
	case exit:
		runtime.Goexit()
	case boom:
		panic(reason)
	}
	return errors.New(reason)
}

// receiveFor receives and answers records for d. Then it closes the Queue value, possibly with records in hand.
func (w *queueWorker) receiveFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(w.ctx, d)
	defer cancel()
	for ctx.Err() == nil {
		ds, err := w.q.Receive(ctx, between(w.r, 1, 6))
		var ls []*queueLease
		if !w.succeeded("receive", err, context.DeadlineExceeded) || !w.observe(func(*queueModel) {
			if !w.closing { // otherwise the records may be with another worker already
				ls = w.beginWork(w.lease, ds...)
			}
		}) || ls == nil {
			break
		}
		for len(ds) > 0 && !chance(w.r, 0.05) && kit.Pause(ctx, w.drawWork(w.lease)) {
			n := between(w.r, 1, len(ds))
			if chance(w.r, 0.2) {
				w.renew(ds[:n], ls[:n])
				continue
			}
			w.answer(ds[:n], ls[:n])
			if !chance(w.r, 0.05) { // otherwise they are answered twice
				ds, ls = ds[n:], ls[n:]
			}
		}
	}
	w.observe(func(m *queueModel) { m.onStop(&w.queueHolder, 0) })
	if w.succeeded("close queue", w.q.Close(w.ctx)) {
		w.observe(func(m *queueModel) {
			if !w.closing { // otherwise the engine's Close reports the result
				m.onStopped(&w.queueHolder)
				w.maybeCrash("after Close")
			}
		})
	}
}

// leaseState reports whether all leases certainly hold, and whether one is certainly lost. The caller holds mu.
func (w *queueWorker) leaseState(ls []*queueLease) (hold, lost bool) {
	hold = true
	for _, l := range ls {
		hold = hold && w.model.holds(l)
		lost = lost || l.applied || l.job.last != l || time.Now().After(l.deadline)
	}
	return hold, lost
}

// refused checks a call's result against the leaseState before it, and reports whether the call had no effect.
func (w *queueWorker) refused(l *queueLease, hold, lost bool, err error) bool {
	refused := isAny(err, stream.ErrLeaseLost, stream.ErrClosed) && !errors.Is(err, stream.ErrOutcomeUnknown)
	w.model.note(l.job, "the call returns %v", err)
	if lost && !refused || hold && refused && !w.closing {
		w.model.failJob(l.job, "G3: leases hold: %t, but the call returns %v", hold, err)
	}
	return refused
}

func (w *queueWorker) renew(ds []*stream.Delivery, ls []*queueLease) {
	var hold, lost bool
	w.observe(func(*queueModel) { hold, lost = w.leaseState(ls) })
	err := w.q.Renew(w.ctx, ds...)
	w.succeeded("renew", err, stream.ErrLeaseLost)
	w.observe(func(m *queueModel) {
		if w.refused(ls[0], hold, lost, err) {
			return
		}
		for i, l := range ls {
			m.note(l.job, "renewed")
			if l.deadline = ds[i].Deadline; time.Until(l.deadline) != w.lease || l.job.last != l && !w.closing {
				m.failJob(l.job, "G3: attempt %d is renewed for %v", l.attempt, time.Until(l.deadline))
			}
		}
	})
}

func (w *queueWorker) answer(ds []*stream.Delivery, ls []*queueLease) {
	a, reason := w.drawAck()
	if a == ackRelease {
		reason = ""
	}
	after := ticks(w.r, -20, 40)
	var hold, lost bool
	w.observe(func(m *queueModel) {
		if hold, lost = w.leaseState(ls); lost {
			m.stats.Late++
			return
		}
		for _, l := range ls {
			delay := after
			if after < 0 {
				delay = w.config.Backoff(l.attempt)
			}
			m.onAnswer(l, a, reason, delay, hold)
			l.calling = true
		}
	})
	err := jobAck{a, after, reason}.send(w.ctx, w.q, ds)
	w.succeeded(string(a), err, stream.ErrLeaseLost)
	w.observe(func(m *queueModel) {
		refused := w.refused(ls[0], hold, lost, err)
		if lost {
			return
		}
		for _, l := range ls {
			l.calling, l.applied = false, !refused
			if refused {
				l.answer = ""
			} else if err == nil {
				m.onDurable(l)
			}
		}
		w.maybeCrash("after an answer")
	})
}
