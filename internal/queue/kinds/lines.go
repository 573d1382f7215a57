package kinds

import (
	"bytes"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A line is a range at the end of the index of ready jobs; see rules.LineOf. So lines need no keys of their own. A worker that names no
// kinds sees the jobs in lines as ready jobs that come last.

// Partition is what is kept in memory about a partition's lines. With the zero value, the next Sweep finds out whether there are any.
type Partition struct {
	// from maps each line that a worker has searched to an offset below which the line has no job. Without it, each search would have to
	// skip the tombstones of all jobs that have left the line.
	from map[int64]int64
	// A sweep looks at the first job of each line, for those whose wait is over.
	isSweeping bool
	sweepAt    jobtable.Entry
	nextSweep  int64 // by Clock.Elapsed; ledger.Never: there is no line
}

// firstFrom returns the first ready span at or after a position. If the position's line has no further job, the span is in a later line.
func firstFrom(p *ledger.Partition, from jobtable.Entry) (_ jobtable.Job, ok bool, _ error) {
	spans, err := p.Table.Scan(jobtable.Ready.Index(), from, 1)
	if len(spans) == 0 {
		return jobtable.Job{}, false, err
	}
	return spans[0], true, nil
}

// First returns the earliest span in the lines of a worker's kinds.
func (r *Registry) First(p *ledger.Partition, s *Set) (first jobtable.Job, ok bool, err error) {
	lines := r.of(p)
	if s == nil || (!lines.isSweeping && lines.nextSweep == ledger.Never) || p.Table.Spans(jobtable.Ready.Index()) == 0 {
		return first, false, nil
	}
	if lines.from == nil {
		lines.from = map[int64]int64{}
	}
	for _, line := range s.lines {
		from := lines.from[line]
		if from == ledger.Never || (ok && from > first.Offset) {
			continue
		}
		span, isFound, err := firstFrom(p, jobtable.Entry{At: line, Offset: from})
		switch {
		case err != nil:
			return first, false, err
		case !isFound || span.ReadyBatch != line:
			lines.from[line] = ledger.Never
		case ok && first.Offset < span.Offset:
			lines.from[line] = span.Offset
		default:
			lines.from[line] = span.Offset
			first, ok = span, true
		}
	}
	return first, ok, nil
}

// SetAside puts the first job of a span into the line of its kind. rec is the job's record. The jobs of the same kind that come directly
// after it in the span are set aside too.
func (r *Registry) SetAside(p *ledger.Partition, span jobtable.Job, rec *records.Record) error {
	kind := bytes.Clone(kindOf(rec))
	r.warnIfUnclaimed(kind)
	end := span.Offset + 1
	for end < span.End() && p.Queue.HasBudget() {
		p.Queue.Spend(ledger.RecordCost)
		if next, ok := p.KnownRecordAt(end); !ok || !bytes.Equal(kindOf(&next), kind) {
			break
		}
		end++
	}
	line := rules.LineOf(kind)
	_, err := p.Apply(span, span.Cut(span.Offset, end), rules.Event{Kind: rules.SetAside, Line: line, IsUnclaimed: !r.hasWorker(line)})
	return err
}

// AfterChange makes sure that searches and sweeps find a job that is in a line. Call it after each change that leaves a job in a line.
func (r *Registry) AfterChange(p *ledger.Partition, job *jobtable.Job) {
	lines := r.of(p)
	if from, ok := lines.from[job.ReadyBatch]; ok {
		lines.from[job.ReadyBatch] = min(from, job.Offset)
	}
	if end := r.endOfWait(job.ReadyBatch, job.Since); end < lines.nextSweep {
		lines.nextSweep = end
		p.NeedsMaintenance() // for its timer
	}
}

// Sweep checks the first job of the next line. If that job's wait is over, Sweep takes it out of the line, so that any worker gets it.
func (r *Registry) Sweep(p *ledger.Partition) (worked bool, err error) {
	q := r.queue
	lines := r.of(p)
	if !lines.isSweeping {
		if !q.IsOpen || q.Now.Elapsed < lines.nextSweep {
			return false, nil
		}
		*lines = Partition{from: lines.from, isSweeping: true, sweepAt: jobtable.Entry{At: rules.FirstLine}, nextSweep: ledger.Never}
	}
	span, ok, err := firstFrom(p, lines.sweepAt)
	if !ok {
		lines.isSweeping = err != nil
		if lines.nextSweep == ledger.Never {
			lines.from = nil
		}
		return false, err
	}

	q.Spend(ledger.JobCost)
	due := span.Since
	if rec, ok := p.KnownRecordAt(span.Offset); ok {
		due = max(due, rec.Timestamp)
	}
	if end := r.endOfWait(span.ReadyBatch, due); end > q.Now.Elapsed {
		lines.nextSweep = min(lines.nextSweep, end)
		lines.sweepAt = jobtable.Entry{At: span.ReadyBatch + 1}
		return true, nil
	}
	lines.sweepAt = span.Entry()
	_, err = p.Apply(span, span.First(), rules.Event{Kind: rules.TakenFromLine})
	return err == nil, err
}

// NextTask returns when Sweep has something to do, by Clock.Elapsed.
func (r *Registry) NextTask(p *ledger.Partition) int64 {
	if p.Table.Spans(jobtable.Ready.Index()) == 0 {
		return ledger.Never
	}
	return max(r.of(p).nextSweep, r.queue.Now.Elapsed+1)
}

// maxDescribed is how many lines Awaited looks at.
const maxDescribed = 10

// Awaited returns some of the kinds whose jobs are set aside in a partition. claimed lists the kinds that a worker runs, and unclaimed
// lists the others.
func (r *Registry) Awaited(p *ledger.Partition) (claimed, unclaimed []string) {
	from := jobtable.Entry{At: rules.FirstLine}
	for range maxDescribed {
		span, ok, _ := firstFrom(p, from) // the partition's figures have the error
		if !ok {
			break
		}
		from = jobtable.Entry{At: span.ReadyBatch + 1}
		switch rec, ok := p.KnownRecordAt(span.Offset); {
		case ok && r.hasWorker(span.ReadyBatch):
			claimed = append(claimed, string(kindOf(&rec)))
		case ok:
			unclaimed = append(unclaimed, string(kindOf(&rec)))
		}
	}
	return claimed, unclaimed
}
