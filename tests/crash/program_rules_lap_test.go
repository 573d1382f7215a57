package crash

// This file has the oracle's rules for Continue. A job that continues stays the same job, so all other rules hold across its laps: those
// for its undos, its mail, its deadline, its parent and its tickets. A call that remembers an earlier lap breaks the rules for its outcome.

// lapOf returns the last lap that a job has begun for certain.
func (o *flowOracle) lapOf(j *flowJob) (lap int) {
	for _, e := range o.events[j] {
		switch e.what {
		case jobStarts:
			lap = max(lap, e.lap)
		case continueReturns:
			lap = max(lap, e.lap+1)
		}
	}
	return lap
}

// checkLap judges the arguments with which an attempt starts.
func (o *flowOracle) checkLap(j *flowJob, start flowEvent) {
	lap := o.lapOf(j)
	mayHaveContinued := o.events[j].ofLap(lap).has(continueBegins)
	o.require(start.lap == lap || start.lap == lap+1 && mayHaveContinued, j, "lap: the job starts in %d, and was in %d", start.lap, lap)
}

// signalsForgotten returns the moments before which a signal for an Await is gone for certain, and may be gone. A lap takes with it the
// signals for which it has had an Await.
func (o *flowOracle) signalsForgotten(j *flowJob, await *flowCall) (certain, possible int) {
	events := o.events[j]
	for _, c := range j.calls {
		if c.verb != verbAwait || c.name != await.name || c.lap >= await.lap {
			continue
		}
		if len(events.of(callReturns, c)) > 0 {
			certain = max(certain, events.ofLap(c.lap).firstAt(continueBegins))
		}
		if len(events.of(callBegins, c))+len(events.of(callDropped, c)) > 0 {
			possible = max(possible, events.ofLap(c.lap+1).firstAt(jobStarts))
		}
	}
	return certain, possible
}
