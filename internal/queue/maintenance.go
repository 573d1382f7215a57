package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// task is one small step of the work that no caller asks for. It reports whether it had something to do.
type task func(*partition) (worked bool, err error)

// taskSet says which tasks are done.
type taskSet int8

const (
	// tasksOfGet are those on which the state of any one job depends, except for its own time.
	tasksOfGet taskSet = iota
	// tasksOfScan are those on which the states of all jobs depend.
	tasksOfScan
	allTasks
)

func (set taskSet) tasks() []task {
	switch set {
	case tasksOfGet:
		return []task{(*partition).dropTrimmed, (*partition).passOnSlot, (*partition).regroupSome, (*partition).dismissDead}
	case tasksOfScan:
		return append(tasksOfGet.tasks(), (*partition).releaseScheduled, (*partition).releaseRetry)
	}
	return append(tasksOfScan.tasks(), (*partition).passOnReport, (*partition).checkLink, (*partition).checkParent,
		(*partition).forgetID, (*partition).forgetHistory, (*partition).indexKeys, (*partition).checkCompacted)
}

// needsMaintenance has the next round do the partition's tasks and set its timer.
func (p *partition) needsMaintenance() { p.enlist(&p.queue.maintaining, &p.maintaining) }

// maintainAll maintains the partitions that need it. Those for which the budget does not last stay in the list.
func (q *Queue) maintainAll() {
	for turns := len(q.maintaining); turns > 0 && q.hasBudget(); turns-- {
		p := q.maintaining[0]
		q.maintaining = q.maintaining[1:]
		more := !p.deleted && p.maintain(allTasks) // it counts as listed meanwhile, so its own tasks do not add it again
		p.maintaining = false
		if more {
			p.needsMaintenance()
		}
	}
}

// maintain does the tasks that are due, and sets the timer for the next. It reports whether the budget has ended it. The
// tasks take turns, so that a long one delays no other.
func (p *partition) maintain(set taskSet) (more bool) {
	q := p.queue
	p.maintainedIn = q.turns
	if !p.isUsable() {
		return false
	}
	defer p.reportRemoved()

	for {
		idle := true
		for _, task := range q.coordinator.tasks[set] {
			worked, err := task(p)
			if err != nil {
				p.failTable(err)
				return false
			}
			idle = idle && !worked
		}
		if idle {
			p.arm()
			return false
		}
		p.activate() // it may have been parked because it did not know its next job yet
		if !q.hasBudget() {
			return true
		}
	}
}

// forgetSlack lets the ids that expire close together go with one commit.
const forgetSlack = time.Second

// arm sets the timer for the first thing that is due later. A queue that is not open does its tasks when it is asked.
func (p *partition) arm() {
	q := p.queue
	if len(q.members) == 0 {
		return
	}
	if q.now.elapsed < p.tableFailure.retryAt {
		p.wakeAt(p.tableFailure.retryAt)
		return
	}

	at := min(p.nextStart(), p.historyExpiry())
	if !p.awaitsArrivals {
		at = min(at, p.firstKeptUntil(jobtable.AcceptedIDs, kafka.SaturatingAdd(q.settings.DedupWindow, forgetSlack)))
	}
	if q.settings.KeepDead > 0 {
		at = min(at, p.firstKeptUntil(jobtable.Dead.Index(), q.settings.KeepDead))
	}
	if at != never {
		p.wakeAt(at)
	}
	if p.table.Spans(jobtable.Scheduled.Index()) > 0 {
		q.wallWatch.start(q.now)
	}
}

// nextStart returns when the next scheduled or retrying job is due, by clock.elapsed; never if there is none.
func (p *partition) nextStart() int64 {
	at := int64(never)
	if first, ok, _ := p.table.FirstEntry(jobtable.Scheduled.Index()); ok {
		at = p.queue.elapsedIn(kafka.Elapsed(p.queue.now.wall, first.At))
	}
	if first, ok, _ := p.table.FirstEntry(jobtable.Retrying.Index()); ok {
		at = min(at, max(first.At-p.steadyShift, p.queue.now.elapsed+1))
	}
	return at
}

// elapsedIn returns when a wait ends that begins now, by clock.elapsed. That is in the future.
func (q *Queue) elapsedIn(wait time.Duration) int64 {
	return q.now.elapsed + min(max(wait, time.Millisecond), maxDelay).Milliseconds()
}

// applyToFirst has an event happen to the first span of a state, if its position in that index is not after now.
func (p *partition) applyToFirst(state jobtable.State, now int64, kind eventKind) (worked bool, err error) {
	first, ok, err := p.table.FirstEntry(state.Index())
	if !ok || first.At > now {
		return false, err
	}
	span, _, err := p.table.First(state.Index())
	if err == nil {
		_, err = p.apply(span, span, event{kind: kind})
	}
	return err == nil, err
}

func (p *partition) releaseScheduled() (worked bool, err error) {
	return p.release(jobtable.Scheduled, max(p.queue.now.wall, 0))
}

func (p *partition) releaseRetry() (worked bool, err error) {
	return p.release(jobtable.Retrying, p.steady())
}

// While workers wait for a round, and have plentyReady jobs to choose from, a round releases only fewReleases more. The
// rest is not worth delaying them for, and a job that starts soon after its release never gets keys as a ready one.
const (
	plentyReady = 256
	fewReleases = 32
)

// release ends the wait of the first span of a state, if its time has come.
func (p *partition) release(state jobtable.State, now int64) (worked bool, err error) {
	q := p.queue
	if q.releasesLeft <= 0 && p.table.Count(jobtable.Ready.Index()) >= plentyReady {
		return false, nil // its timer goes on with the rest
	}
	worked, err = p.applyToFirst(state, now, timeCame)
	if worked {
		q.releasesLeft--
	}
	return worked, err
}

// indexKeys brings the table of an earlier version up to date.
func (p *partition) indexKeys() (worked bool, err error) {
	if p.table.HasKeyIndex() || p.queue.readOnly {
		return false, nil
	}
	chunk := p.queue.limits.Chunk
	p.queue.spend(chunk * jobCost)
	p.markUnsaved()
	return true, p.table.IndexKeys(chunk)
}
