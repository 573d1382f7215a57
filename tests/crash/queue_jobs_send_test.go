package crash

import (
	"cmp"
	"errors"
	"fmt"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A jobsTxn is a transaction with the jobs that have been sent in it.
type jobsTxn struct {
	stream.Txn
	firstJob int // the jobs from this number on were stored after it began
	jobs     []*jobModel

	// These are set for the long transaction, which stays open over several acts.
	began   time.Time
	firstIn map[stream.TopicPartition]int // the number of its first job in each partition
	isSound func() bool                   // no fault can have ended it, or have taken its records
}

// longTxnTimeout is the timeout of the long transaction. The model ends it after half of that.
const longTxnTimeout = 15 * time.Minute

// isBehindTxn reports whether a record of the long transaction certainly precedes j in its partition.
func (m *jobsModel) isBehindTxn(j *jobModel) bool {
	if m.longTxn == nil {
		return false
	}
	first, ok := m.longTxn.firstIn[j.TopicPartition]
	return ok && first < j.number && m.longTxn.isSound()
}

// drawOriginals returns the jobs whose ids the next burst repeats: none, those of the last burst, or some that have
// been accepted.
func (b *jobsBoot) drawOriginals(m *jobsModel) (jobs []*jobModel) {
	if !b.repeating && !chance(b.r, 0.15) {
		return nil
	}
	for _, j := range m.all {
		if j.id != "" && m.isRemembered(j) && len(jobs) < b.burst {
			jobs = append(jobs, j)
		}
	}
	if len(jobs) == 0 || chance(b.r, 0.3) {
		return m.lastBurst
	}
	return jobs
}

// drawJobs adds a burst of jobs to the model, and returns their records.
func (b *jobsBoot) drawJobs(m *jobsModel, tx *jobsTxn, acks stream.Acks) (jobs []*jobModel, rs []stream.Record) {
	r := b.r
	share := func() float64 { return []float64{0, 0.3, 0.7, 1}[r.IntN(4)] }
	withKey, withID, withDue, withTimestamp := max(share(), share()), share(), share(), share()
	parts := queueParts[r.IntN(len(queueParts)):]
	if tx != nil && tx == m.longTxn && m.retention {
		parts = queueParts[:2] // nothing says what waits behind a record that retention has removed
	}
	spread := []int{0, 50, 300, 100_000}[r.IntN(4)]
	first := m.wall().Add(ticks(r, -20, 100))
	originals := b.drawOriginals(m)
	count := cmp.Or(len(originals), between(r, 1, b.burst))
	for i := range count {
		j := &jobModel{txn: tx}
		j.TopicPartition = parts[r.IntN(len(parts))]
		record := stream.Record{Topic: j.Topic, Partition: j.Partition, Value: fmt.Append(nil, len(m.all)), Acks: acks}
		if chance(r, withKey) {
			j.key = fmt.Sprint("key ", r.IntN(b.keys))
			record.Key = []byte(j.key)
		}
		if len(originals) > 0 {
			j.id = originals[i].id
		} else if chance(r, withID) {
			j.id = fmt.Sprint("id ", []int{r.IntN(b.ids), b.ids + len(m.all)}[r.IntN(2)])
		}
		if j.id != "" {
			record.Headers = append(record.Headers, stream.JobID(j.id))
		}
		if chance(r, withDue) {
			j.due = first.Add(ticks(r, 0, spread))
			record.Headers = append(record.Headers, stream.NotBefore(j.due))
		}
		j.hasTimestamp = b.timestamps && chance(r, withTimestamp)
		if j.hasTimestamp {
			record.Timestamp = m.wall().AddDate([]int{-10, 10}[r.IntN(2)], 0, 0)
		}
		m.onSend(j)
		jobs, rs = append(jobs, j), append(rs, record)
	}
	m.lastBurst = jobs
	return jobs, rs
}

// enqueue sends a burst of jobs, with or without a transaction.
func (b *jobsBoot) enqueue() {
	if !chance(b.r, 0.3) {
		jobs, acks, err := b.sendBurst(nil)
		b.acknowledge(jobs, acks == stream.AcksSynced, err)
		return
	}
	if tx := b.begin(b.txn); tx != nil {
		_, _, err := b.sendBurst(tx)
		kit.Pause(b.ctx, ticks(b.r, -5, 5))
		b.endTxn(tx, err)
	}
}

// repeatUnread sends repeats while no job can start, and waits until about the end of a short window.
func (b *jobsBoot) repeatUnread() {
	switch n := b.r.IntN(3); {
	case n == 0:
		b.closeQueue()
	case n == 1 && b.stopRun != nil:
		b.stopRun()
	default:
		b.setPaused(true)
	}
	if chance(b.r, 0.5) {
		b.enqueue()
	}
	b.repeating = true
	b.enqueue()
	b.repeating = false
	kit.Pause(b.ctx, b.model.config.DedupWindow%time.Hour+ticks(b.r, -20, 50))
}

// begin returns nil after a failure.
func (b *jobsBoot) begin(p stream.Producer) *jobsTxn {
	tx, err := p.Begin(b.ctx)
	if !b.succeededUnlessShaky("begin", err) {
		return nil
	}
	return &jobsTxn{Txn: tx, firstJob: len(b.model.all)}
}

// sendBurst produces a burst of jobs, in tx unless that is nil.
func (b *jobsBoot) sendBurst(tx *jobsTxn) (jobs []*jobModel, acks stream.Acks, err error) {
	var sender stream.Sender = b.plain
	if tx != nil {
		sender = tx.Txn
	}
	acks = []stream.Acks{stream.AcksWritten, stream.AcksSynced}[b.r.IntN(2)]
	var rs []stream.Record
	if !b.observe(func(m *jobsModel) {
		jobs, rs = b.drawJobs(m, tx, acks)
		if tx == nil {
			m.onArrive(jobs)
		} else {
			tx.jobs = append(tx.jobs, jobs...)
		}
	}) {
		return nil, acks, b.ctx.Err()
	}
	results, err := sender.ProduceAll(b.ctx, rs, nil)
	if err == nil {
		for i, j := range jobs {
			j.receipt = results[i].Receipt.Offset
		}
	}
	return jobs, acks, err
}

// endTxn commits or aborts a transaction. produceErr is the result of its last produce.
func (b *jobsBoot) endTxn(tx *jobsTxn, produceErr error) {
	if produceErr != nil || chance(b.r, 0.25) {
		b.succeededUnlessShaky("abort", errors.Join(produceErr, tx.Abort(b.ctx)))
		return
	}
	synctest.Wait() // the queue takes the answers that the model has recorded
	if b.observe(func(m *jobsModel) { m.onArrive(tx.jobs) }) {
		b.acknowledge(tx.jobs, true, tx.Commit(b.ctx))
	}
}

// acknowledge records the result of the produce or the commit with which jobs arrive.
func (b *jobsBoot) acknowledge(jobs []*jobModel, isDurable bool, err error) {
	ok := b.succeededUnlessShaky("produce", err)
	b.observe(func(m *jobsModel) {
		if ok {
			for _, j := range jobs {
				j.offset, j.sent, j.durable = j.receipt, true, j.durable || isDurable
			}
		}
		m.onArrived(jobs, ok && !b.isShaky())
	})
}

// succeededUnlessShaky is succeeded for a producer, which a failure leaves unable to go on until heal replaces it.
func (b *jobsBoot) succeededUnlessShaky(call string, err error) bool {
	if b.isShaky() {
		return err == nil
	}
	return b.succeeded(call, err)
}

// advanceLongTxn begins the long transaction, adds jobs to it, or ends it.
func (b *jobsBoot) advanceLongTxn() {
	tx := b.model.longTxn
	if tx != nil && chance(b.r, 0.7) {
		b.endLongTxn(nil)
		return
	}
	if tx == nil {
		if b.isShaky() {
			return
		}
		tx = b.begin(b.otherTxn)
		if tx == nil {
			return
		}
		healed := b.healed
		tx.began, tx.firstIn = time.Now(), map[stream.TopicPartition]int{}
		tx.isSound = func() bool { return healed || !b.fault.hit() }
		if !b.observe(func(m *jobsModel) { m.longTxn = tx }) {
			return
		}
	}
	jobs, _, err := b.sendBurst(tx)
	if err != nil {
		b.endLongTxn(err)
		return
	}
	b.observe(func(*jobsModel) {
		for _, j := range jobs {
			if _, ok := tx.firstIn[j.TopicPartition]; !ok {
				tx.firstIn[j.TopicPartition] = j.number
			}
		}
	})
}

func (b *jobsBoot) endLongTxn(produceErr error) {
	tx := b.model.longTxn
	if b.observe(func(m *jobsModel) { m.longTxn = nil }) {
		b.endTxn(tx, produceErr)
	}
}

// checkPrompt fails if a call of Jobs that has just returned has waited for the long transaction. Such a call returns only when the
// transaction has timed out.
func (b *jobsBoot) checkPrompt(call string, begin time.Time) {
	b.observe(func(m *jobsModel) {
		if m.longTxn != nil && m.longTxn.isSound() && time.Since(begin) > time.Minute {
			m.fail("G12: %s has taken %v beside an open transaction", call, time.Since(begin))
		}
	})
}
