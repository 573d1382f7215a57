package queue

import (
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// task is one small step of the work that no caller asks for. It reports whether it had something to do.
type task func(*ledger.Partition) (worked bool, err error)

// listTasks fills q.tasks with the list of tasks for each value of query.Tasks.
func (q *Queue) listTasks() {
	ofGet := []task{
		func(p *ledger.Partition) (bool, error) { return own(p).dropTrimmed() },
		keys.PassOnSlot,
		func(p *ledger.Partition) (bool, error) { return own(p).parts.grouping.Regroup() },
		expireDead, q.unwinder.CancelExpired, q.unwinder.Advance,
	}
	ofScan := slices.Concat(ofGet, []task{q.releaseScheduled, q.releaseRetry, keys.EndWindow})
	all := slices.Concat(ofScan, []task{
		q.notes.PassOnReport, q.notes.CheckLink, q.notes.CheckParent, q.ids.ForgetExpired, history.ForgetExpired,
		history.ForgetTimeline, mail.Tidy, q.starter.Advance, q.kinds.Sweep, indexKeys,
		func(p *ledger.Partition) (bool, error) { return own(p).checkCompacted() },
	})
	q.tasks = [...][]task{query.TasksOfGet: ofGet, query.TasksOfScan: ofScan, query.AllTasks: all}
}

// needsMaintenance has the next round do the partition's tasks and set its timer.
func (p *partition) needsMaintenance() { ledger.Enlist(&p.queue.maintaining, p, &p.maintaining) }

// maintainAll maintains the partitions that need it. If the budget runs out, the remaining partitions stay in the list.
func (q *Queue) maintainAll() {
	for turns := len(q.maintaining); turns > 0 && q.ledger.HasBudget(); turns-- {
		p := q.maintaining[0]
		q.maintaining = q.maintaining[1:]
		more := !p.IsDeleted && p.maintain(query.AllTasks) // it counts as listed meanwhile, so its own tasks do not add it again
		p.maintaining = false
		if more {
			p.needsMaintenance()
		}
	}
}

// maintain runs the tasks that are due, and sets the timer for the next. It reports whether the budget ran out first. The tasks take
// turns, so that a long task does not delay the others.
func (p *partition) maintain(set query.Tasks) (more bool) {
	q := p.queue
	p.maintainedIn = q.ledger.Turn
	if !p.IsUsable() {
		return false
	}
	defer p.reportRemoved()

	for {
		idle := true
		for _, task := range q.tasks[set] {
			worked, err := task(p.Partition)
			if err != nil {
				p.FailTable(err)
				return false
			}
			idle = idle && !worked
		}
		if idle {
			p.arm()
			return false
		}
		p.activate() // it may have been parked because it did not know its next job yet
		if !q.ledger.HasBudget() {
			return true
		}
	}
}

// arm sets the partition's timer for the next task that becomes due. A queue that is not open sets no timer, and runs its tasks only when
// a call needs them.
func (p *partition) arm() {
	q := p.queue
	if !q.ledger.IsOpen {
		return
	}
	if q.ledger.Now.Elapsed < p.TableFailure.RetryAt {
		p.WakeAt(p.TableFailure.RetryAt)
		return
	}

	at := min(p.nextStart(), history.NextExpiry(p.Partition), q.ids.NextExpiry(p.Partition), q.kinds.NextTask(p.Partition))
	byWallClock := min(keys.NextWindowEnd(p.Partition), q.unwinder.NextTask(p.Partition))
	at = min(at, byWallClock, q.starter.NextTask())
	if q.ledger.Settings.KeepDead > 0 {
		at = min(at, p.FirstKeptUntil(jobtable.Dead.Index(), q.ledger.Settings.KeepDead))
	}
	if at != ledger.Never {
		p.WakeAt(at)
	}
	// A retry is late after the host has slept, which shows as a gain of the wall clock too.
	if p.Table.Spans(jobtable.Scheduled.Index())+p.Table.Spans(jobtable.Retrying.Index()) > 0 || byWallClock != ledger.Never {
		q.wallWatch.Start(q.ledger.Now)
	}
}

// nextStart returns when the next scheduled or retrying job is due, by Clock.Elapsed; ledger.Never if there is none.
func (p *partition) nextStart() int64 {
	at := int64(ledger.Never)
	if first, ok, _ := p.Table.FirstEntry(jobtable.Scheduled.Index()); ok {
		at = p.Queue.ElapsedIn(kafka.Elapsed(p.Queue.Now.Wall, first.At))
	}
	if first, ok, _ := p.Table.FirstEntry(jobtable.Retrying.Index()); ok {
		at = min(at, max(first.At-p.SteadyShift, p.Queue.Now.Elapsed+1))
	}
	return at
}

func (q *Queue) releaseScheduled(p *ledger.Partition) (worked bool, err error) {
	return q.release(p, jobtable.Scheduled, max(q.ledger.Now.Wall, 0))
}

func (q *Queue) releaseRetry(p *ledger.Partition) (worked bool, err error) {
	return q.release(p, jobtable.Retrying, p.Steady())
}

// While workers wait for a round, and a partition has enoughReady jobs for them, the round releases at most fewReleases scheduled or
// retrying jobs. Releasing more is not worth delaying the workers. Also, a job that starts soon after its release is never stored as a
// ready job, which saves keys in the store.
const (
	enoughReady = 256
	fewReleases = 32
)

// releaseLimit is how many of fewReleases are left in a turn. Other turns have no limit.
type releaseLimit struct {
	turn int64
	left int
}

// release ends the wait of the first scheduled or retrying span, if that span is due at now.
func (q *Queue) release(p *ledger.Partition, state jobtable.State, now int64) (worked bool, err error) {
	isSpent := q.releases.turn == q.ledger.Turn && q.releases.left <= 0
	if isSpent && p.Table.Count(jobtable.Ready.Index()) >= enoughReady {
		return false, nil // the partition's timer releases the rest
	}
	worked, err = p.ApplyToFirst(state, now, rules.TimeCame)
	if worked {
		q.releases.left--
	}
	return worked, err
}

// expireDead removes the oldest span of dead jobs, if they have been dead for KeepDead.
func expireDead(p *ledger.Partition) (worked bool, err error) {
	keep := p.Queue.Settings.KeepDead
	if keep == 0 {
		return false, nil
	}
	first, ok, err := p.Table.FirstEntry(jobtable.Dead.Index())
	if !ok || p.Queue.IsKept(first.At, keep) {
		return false, err
	}
	return p.ApplyToFirst(jobtable.Dead, first.At, rules.Dismissed)
}

// indexKeys builds the next chunk of the key index, in a table that was stored without one.
func indexKeys(p *ledger.Partition) (worked bool, err error) {
	if p.Table.HasKeyIndex() || p.Queue.IsReadOnly {
		return false, nil
	}
	chunk := p.Queue.Limits.Chunk
	p.Queue.Spend(chunk * ledger.JobCost)
	p.MarkUnsaved()
	return true, p.Table.IndexKeys(chunk)
}
