package queue

import (
	"context"
	"fmt"
	"iter"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// MaxReason is the greatest length in bytes of the reason that a dead record keeps.
const MaxReason = 1024

// DeadRecord is a record with the circumstances of its death.
type DeadRecord struct {
	Record
	meta.RecordStatus
	partition *partition
}

// shorten returns the reason as valid UTF-8 of at most MaxReason bytes, in memory of its own.
func shorten(reason string) string {
	const more = "..."
	cut := len(reason) > MaxReason
	reason = strings.ToValidUTF8(reason[:min(len(reason), MaxReason)], "\uFFFD")
	if cut || len(reason) > MaxReason {
		return strings.ToValidUTF8(reason[:min(len(reason), MaxReason-len(more))], "") + more
	}
	return strings.Clone(reason)
}

// kill makes the records in [from, to) dead, or dying if they need a copy.
func (p *partition) kill(from, to int64, attempts int32, reason string, wall int64) {
	st := meta.RecordStatus{State: meta.Dying, Attempts: attempts, Time: wall, Reason: shorten(reason)}
	if p.queue.settings.DeadLetter == "" {
		p.setDead(from, to, st)
		return
	}
	p.set(from, to, status{RecordStatus: st})
	p.queue.copyFrom(p)
}

// setDead ends the way of the records in [from, to). They keep their runs, for DeadRecords and Redrive.
func (p *partition) setDead(from, to int64, st meta.RecordStatus) {
	st.State = meta.Dead
	p.set(from, to, status{RecordStatus: st})

	q := p.queue
	q.counts.Died += to - from
	q.logger.Warn("record is dead", "queue", q.name, "partition", p.tp, "offset", from, "records", to-from,
		"attempts", st.Attempts, "reason", st.Reason)
}

// unchanged reports whether the record still has the status with which it was read.
func (d *DeadRecord) unchanged() bool {
	p := d.partition
	r := p.runs.at(d.Offset)
	return !p.deleted && r != nil && r.RecordStatus == d.RecordStatus
}

// DeadRecords yields the dead records by topic, partition and offset. It yields an error for what it cannot read, and
// goes on. No lock is held during the loop's body.
func (q *Queue) DeadRecords(ctx context.Context) iter.Seq2[DeadRecord, error] {
	return func(yield func(DeadRecord, error) bool) {
		if err := q.lock(); err != nil {
			yield(DeadRecord{}, err)
			return
		}
		partitions := q.partitions()
		q.listings++
		q.unlock()
		defer func() {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.listings--
			q.trimCache()
		}()

		for _, p := range partitions {
			for at := int64(0); at != never; {
				err := kafka.ContextError(ctx)
				if err == nil {
					err = q.lock()
				}
				if err != nil {
					yield(DeadRecord{}, err)
					return
				}

				var d DeadRecord
				d, at, err = p.nextDead(at)
				q.unlock()

				found := d.partition != nil
				if (found || err != nil) && !yield(d, err) {
					return
				}
			}
		}
	}
}

// nextDead tries to read the first dead record from offset at on. It returns where to go on, or never.
func (p *partition) nextDead(at int64) (d DeadRecord, next int64, err error) {
	if p.deleted {
		return d, never, nil
	}
	if !p.refresh() {
		return d, never, fmt.Errorf("%s: %w", p.tp, p.failure.err)
	}

	for r := range p.runs.from(at) {
		if r.State != meta.Dead {
			continue
		}
		rec, ok, next, err := p.seek(r.from, r.to)
		switch {
		case ok:
			return DeadRecord{rec, r.RecordStatus, p}, next + 1, nil
		case err == nil || p.refresh() && p.runs.floor > r.from:
			return d, next, nil // compaction or retention has removed it
		case damageEnd(r, err) > r.from:
			return d, damageEnd(r, err), err
		}
		return d, never, err
	}
	return d, never, nil
}

// Redrive durably makes dead records available, with no attempts used, and returns their number. only selects them;
// nil selects all. It is called without locks. Redrive goes on after what it cannot read, and returns the first error.
func (q *Queue) Redrive(ctx context.Context, only func(DeadRecord) bool) (n int64, first error) {
	if q.readOnly {
		return 0, kafka.ErrReadOnly
	}
	note := func(revived int64, err error) {
		n += revived
		if first == nil {
			first = err
		}
	}

	if only == nil {
		note(q.redriveAll())
	} else {
		for d, err := range q.DeadRecords(ctx) {
			note(0, err)
			if err == nil && only(d) {
				note(q.redriveOne(d))
			}
		}
	}
	note(0, q.Flush(ctx))
	return n, first
}

// redriveAll works on runs and reads no record, so damage does not stop it.
func (q *Queue) redriveAll() (n int64, err error) {
	if err := q.lock(); err != nil {
		return 0, err
	}
	defer q.unlock()
	for _, p := range q.partitions() {
		if !p.refresh() {
			err = fmt.Errorf("%s: %w", p.tp, p.failure.err)
			continue
		}
		for r := range p.runs.from(0) {
			if r.State == meta.Dead {
				n += p.revive(r.from, r.to)
			}
		}
	}
	return n, err
}

// redriveOne revives a record, unless it has changed since it was listed.
func (q *Queue) redriveOne(d DeadRecord) (int64, error) {
	if err := q.lock(); err != nil {
		return 0, err
	}
	defer q.unlock()
	if !d.unchanged() {
		return 0, nil
	}
	return d.partition.revive(d.Offset, d.Offset+1), nil
}

// revive makes the records in [from, to) available as if they were new, and returns their number.
func (p *partition) revive(from, to int64) int64 {
	p.set(from, to, status{})
	p.wake()
	p.queue.counts.Redriven += to - from
	return to - from
}
