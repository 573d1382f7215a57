package ids

// The order of an id's jobs decides which of them a lookup returns, which dead job may be revived, and whether an undo is late. The tables
// order ends by their times. So that a step of the wall clock changes no order, a job never ends before the last job with its id.

// EndTime returns the time to store for a job with an id that ends at now, by the wall clock in ms. It is later than now only if the clock
// has stepped back, and only then does EndTime read anything. It opens no log.
func (r *Registry) EndTime(id string, now int64) int64 {
	if id == "" {
		return now
	}
	r.queue.LoadAllTables()
	switch stepsBack := r.queue.StepsBack; {
	case now > r.lastEnd:
		r.stepsBack = stepsBack
	case now < r.lastEnd || stepsBack != r.stepsBack: // the clock may show a millisecond for the second time
		now = max(now, r.lastEndOf(id)+1)
	}
	r.lastEnd = max(r.lastEnd, now)
	r.arrivals.event = max(r.arrivals.event, firstEventAt(now)) // which tells the next process
	return now
}

// lastEndOf returns when the last job with an id has ended, or noTime. What it cannot read counts as having ended as late as is possible.
func (r *Registry) lastEndOf(id string) int64 {
	q := r.queue
	last := int64(noTime)
	if q.IsHistoryPending() {
		last = r.lastStoredEnd
	}
	if at, found := r.core.WithdrawnAt(id); found {
		last = max(last, at)
	}
	versions, err := lastVersions(q, id, recentVersions)
	if err != nil {
		return r.lastEnd
	}
	for _, v := range versions {
		facts, _ := v.partition.Topic.Jobs.DeadFacts(id) // lastVersions has read them
		last = max(last, v.job.Time, facts.SucceededAt)
	}
	for _, p := range q.Partitions() {
		if p.Table == nil {
			continue
		}
		switch ended, found, err := p.Table.HistoryOfID(id, nil); {
		case err != nil:
			return r.lastEnd
		case found:
			last = max(last, ended.Time)
		}
	}
	return last
}
