package crash

import (
	"slices"
	"time"
)

// This file models which records are duplicates. That is settled when a record arrives, whenever the queue reads it. A
// record arrives during its produce, or during the commit of its transaction. The model notes two things then:
//
//   - its blockers, the jobs that may have had its id. A record without one must run.
//   - its conflicts, the jobs that certainly had its id unless they are duplicates themselves. Of the two records in a
//     conflict, the queue may show only one.

// An arrival says what is known of the moment at which a record became a job or a duplicate.
type arrival int8

const (
	notArrived     arrival = iota // its transaction is open, or was aborted
	arriving                      // the call is under way
	arrived                       // the call has returned
	arrivalUnknown                // the call has met a fault or a crash, so it may take effect at any time
)

// An idConflict is a pair of records of which at least one is a duplicate.
type idConflict struct {
	holder, repeat *jobModel
	inWindow       bool // holder had been accepted when repeat arrived; otherwise it was open
	undone         bool // a crash may have undone that accept
	boot           int  // in which repeat arrived
	needsMark      bool // repeat came with a commit, or after a step back of the clock, so its timestamp does not date it
	mayLackMark    bool // a crash may have lost that mark, and the queue then dates repeat at its next start
	mayLookLate    bool // the queue may take repeat for later than the end of holder or of its window
}

// A stepBack is a step of the wall clock into the past.
type stepBack struct {
	from, to time.Time
	sent     int // the number of jobs before it
}

// onArrive marks jobs as arriving, and updates the blockers. Call it before the call that makes them arrive.
func (m *jobsModel) onArrive(jobs []*jobModel) {
	for _, j := range jobs {
		m.note(j, "arrives")
		j.arrival = arriving
		j.become(fateOpen)
	}
	for _, j := range jobs {
		for _, earlier := range m.byID[j.id] {
			if earlier != j && earlier.now.has(fateOpen) && !earlier.delivered && j.mayOvertake(earlier) {
				earlier.addBlocker(j)
			}
		}
	}
	m.findBlockers()
}

// mayOvertake reports whether the logs do not record that j has arrived after other.
func (j *jobModel) mayOvertake(other *jobModel) bool {
	return j.TopicPartition != other.TopicPartition || j.txn != nil && other.number >= j.txn.firstJob
}

func (j *jobModel) addBlocker(other *jobModel) {
	if !slices.Contains(j.blockers, other) {
		j.blockers = append(j.blockers, other)
	}
}

// findBlockers gives each job that may arrive now, as its blockers, the other jobs that may have its id. Call it after each event that
// may block an id.
func (m *jobsModel) findBlockers() {
	for _, peers := range m.byID {
		for _, j := range peers {
			if j.admitted || !j.now.has(fateOpen) || j.arrival == arrived && !j.reviving {
				continue
			}
			inLogOrder := j.arrival == arriving && j.txn == nil
			for _, other := range peers {
				if other == j || inLogOrder && other.number > j.number && !other.mayOvertake(j) {
					continue
				}
				if other.now.has(fateOpen) || m.mayBeRemembered(other) {
					j.addBlocker(other)
				}
			}
		}
	}
}

// onArrived marks jobs as arrived, and records their conflicts. Call it after the call that makes them arrive. isCertain says that
// this call has succeeded on a sound disk. Otherwise their arrival becomes unknown.
func (m *jobsModel) onArrived(jobs []*jobModel, isCertain bool) {
	if !isCertain {
		for _, j := range jobs {
			j.arrival = arrivalUnknown
		}
		m.findBlockers()
		return
	}
	for _, j := range jobs {
		for _, other := range m.byID[j.id] {
			// Within one call, a job may have ended before the other arrived.
			together := other.arrival == arriving
			if other == j || !m.holdsID(other) || together && (other.number > j.number || !m.holdsID(j)) {
				continue
			}
			c := &idConflict{holder: other, repeat: j, inWindow: other.now == fateAccepted || j.now == fateAccepted, boot: m.boot}
			c.needsMark = j.txn != nil || slices.ContainsFunc(m.stepsBack, func(step stepBack) bool { return step.from.After(m.wall()) })
			j.conflicts, other.conflicts = append(j.conflicts, c), append(other.conflicts, c)
			m.counts.Conflicts++
		}
	}
	for _, j := range jobs {
		j.arrival = arrived
		if j.delivered {
			m.checkConflicts(j)
		}
	}
}

// holdsID reports whether j certainly blocks its id now, provided that it is in the log and was no duplicate on arrival.
func (m *jobsModel) holdsID(j *jobModel) bool {
	if !j.admitted && (j.arrival == arrivalUnknown || j.delivered) { // RunNow may have found it a duplicate
		return false
	}
	return j.now == fateOpen || m.isRemembered(j)
}

// checkConflicts checks that a record which the queue has shown or started is no duplicate.
func (m *jobsModel) checkConflicts(j *jobModel) {
	for _, c := range j.conflicts {
		other := c.holder
		if other == j {
			other = c.repeat
		}
		if other.doomed {
			m.beforeFreeing(other)
		}
		isJob := other.admitted || other.delivered || other.durable && len(m.blockersOf(other)) == 0
		switch {
		case !isJob || c.undone || c.mayLookLate || m.isInDoubt(j) || m.isInDoubt(other):
		case c.inWindow:
			m.failJobs("G10: no duplicate, though it arrived within the window of its id", c.repeat, c.holder)
		default:
			m.failJobs("G10: no duplicate, though it arrived while a job with its id was open", c.repeat, c.holder)
		}
	}
}

// isInDoubt reports whether something has happened after which the order of arrival need not decide about j.
func (m *jobsModel) isInDoubt(j *jobModel) bool {
	mayBeGone := func(j *jobModel) bool { return j.deleted || m.mayBeRemoved(j) }
	return mayBeGone(j) || slices.ContainsFunc(j.blockers, mayBeGone) ||
		slices.ContainsFunc(m.byID[j.id], func(other *jobModel) bool { return m.isTimeInDoubt(j, other) })
}

// isTimeInDoubt reports whether the queue may be unable to tell if j arrived while other blocked its id.
func (m *jobsModel) isTimeInDoubt(j, other *jobModel) bool {
	if other == j {
		return false
	}
	if j.hasTimestamp && m.crashed {
		return true
	}
	for _, step := range m.stepsBack {
		crosses := func(end time.Time) bool { return !end.Before(step.to) && !end.After(step.from) }
		if step.sent > min(j.number, other.number) && slices.ContainsFunc(other.windowEnds, crosses) {
			return true
		}
	}
	return false
}

// blockersOf returns the jobs of which j may be a duplicate.
func (m *jobsModel) blockersOf(j *jobModel) []*jobModel {
	blockers := slices.Clip(j.blockers)
	for _, other := range m.byID[j.id] {
		if m.isTimeInDoubt(j, other) {
			blockers = append(blockers, other)
		}
	}
	return blockers
}

// mayBeDuplicate reports whether another job may have made j a duplicate. The other job must not have vanished too.
func (m *jobsModel) mayBeDuplicate(j *jobModel) bool {
	return !j.admitted && slices.ContainsFunc(m.blockersOf(j), func(other *jobModel) bool {
		mayHaveDiedUnseen := other.stored.has(fateDead) && m.config.KeepDead > 0
		return other.seen || other.wasDoomed || m.mayBeRemoved(other) || mayHaveDiedUnseen
	})
}

// reopenIDs updates the blockers and conflicts after a crash. If the crash may have undone the end of a job, that job blocks the
// records that had found its id free.
func (m *jobsModel) reopenIDs() {
	for _, j := range m.all {
		if j.arrival == arriving {
			j.arrival = arrivalUnknown
		}
		for _, c := range j.conflicts {
			c.mayLackMark = c.mayLackMark || c.inWindow && c.needsMark && c.boot == m.boot-1
		}
		if !j.stored.has(fateOpen) || j.stored == fateOpen {
			continue
		}
		for _, c := range j.conflicts {
			c.undone = c.undone || c.inWindow
		}
		for _, other := range m.byID[j.id] {
			if other != j && !other.admitted && other.now.has(fateOpen) {
				other.addBlocker(j)
			}
		}
	}
	m.findBlockers()
}

// onOpened notes the repeats that an engine which has just been opened may take for later than their window.
func (m *jobsModel) onOpened() {
	for _, j := range m.all {
		for _, c := range j.conflicts {
			c.mayLookLate = c.mayLookLate || c.mayLackMark && m.hasPassed(c.holder, m.config.DedupWindow)
		}
	}
}

// beforeFreeing notes that j may end now. The queue cannot tell what has arrived by then in a partition that has failed.
func (m *jobsModel) beforeFreeing(j *jobModel) {
	for _, c := range j.conflicts {
		c.mayLookLate = c.mayLookLate || m.hasDiskFailed()
	}
}
