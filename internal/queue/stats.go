package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Counts are a queue's totals since the engine was opened: jobs, and syncs of the store.
type Counts struct {
	Delivered, Accepted, Released, Snoozed, Expired, Overruns int64
	Died, Redriven, Dismissed, Cancelled, Duplicates, Removed int64
	Replaced, Suspended, Rescheduled                          int64
	Syncs                                                     int64
}

// Times has the durations of a queue's attempts since the engine was opened.
type Times struct {
	Wait kafka.Histogram // from when the attempt could first start until it was handed out
	Run  kafka.Histogram // from there to the end of its lease
}

// Stats is a queue at one moment.
type Stats struct {
	Settings      meta.Queue
	Counts        Counts
	Times         Times
	Kinds         map[string]KindCounts // nil: no job has had one
	Members       int
	RemoteMembers []MemberDescription // among the members
	Alone         bool                // a job runs alone, or waits to
	Missing       []string            // topics of members that do not exist
	Partitions    []PartitionStats
}

// PartitionStats is a queue's state in one partition.
type PartitionStats struct {
	kafka.TopicPartition
	Floor int64 // all below it is finished; -1 if the state cannot be read

	// Jobs. Records that are not classified are ready. Retrying jobs are waiting, as are those whose dead-letter copy is
	// having its first try.
	Ready, Scheduled, Held, InWork, Waiting, Dead int64
	PoisonCandidates                              int64 // among the ready ones
	CopiesOwed                                    int64 // among the waiting and the dead ones

	// Times of the wall clock in ms, or kafka.NoTimestamp.
	Due     int64 // when the first waiting job is due
	NextDue int64 // when the first scheduled job is
	Oldest  int64 // when the oldest open job became due

	// ReadySince is the time from which a job needs nothing but a worker. It may lie in the future, and is math.MaxInt64
	// without such a job.
	ReadySince int64

	Overruns          []Overrun // the longest first
	Members, Requests int       // for its topic
	Paced             int       // of those requests, the ones that wait for their member's rate
	Regrouping        bool      // a new PerKey is being applied
	Err               error     // what holds jobs back
	CopyErr           error     // why dead jobs lack their copies

	// For addFromLog, which runs without the lock.
	partition    *partition
	next         int64     // see jobtable.Table.Next
	undated      undated   // the first such job that counts for Oldest
	undatedReady []undated // those that count for ReadySince
}

// undated is a job whose time is the later of its record's timestamp and notBefore.
type undated struct {
	isSet             bool
	offset, notBefore int64
}

// Overrun is a handler that has not returned within its time.
type Overrun struct {
	Offset  int64
	Running time.Duration
}

// Source says where Stats gets its figures.
type Source int8

const (
	// FromLogs opens the logs, and lets the queue catch up for some milliseconds first. Its time also follows that of
	// Log.Count.
	FromLogs Source = iota
	// FromStore is for metrics. It opens and reads no log. It has only the partitions that may have records, and estimates
	// those that are not classified; see Host.Estimate.
	FromStore
)

// Stats counts the queue's jobs. If the queue has stopped, only its totals are set. With FromStore, an error may also
// say that some partitions are missing.
func (q *Queue) Stats(source Source) (s Stats, err error) {
	if source == FromLogs {
		_ = q.CatchUp() // a partition's error is in its figures, and the queue's comes again
	}
	s, err = q.statsOfTables(source)
	for i := range s.Partitions {
		p := s.Partitions[i].partition
		switch {
		case p == nil:
		case source == FromLogs:
			s.Partitions[i].addFromLog(p.log.Count)
		default:
			s.Partitions[i].addFromLog(func(from, to int64) (records, first int64, _ error) {
				records, first, unknown := q.host.Estimate(p.id, from, to)
				err = cmp.Or(err, unknown)
				return records, first, nil
			})
		}
	}
	return s, err
}

// statsOfTables is the part of Stats that holds mu.
func (q *Queue) statsOfTables(source Source) (s Stats, first error) {
	if err := q.lock(); err != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		return Stats{Counts: q.counts, Times: q.times, Kinds: q.copyKinds()}, err
	}
	defer q.unlock()
	if len(q.members) == 0 {
		q.endDueWaits()
	}
	s = Stats{
		Settings: q.settings, Counts: q.counts, Times: q.times, Kinds: q.copyKinds(), Members: q.memberCount(),
		RemoteMembers: remoteAmong(q.describeMembers()), Alone: q.poison.alone || q.poison.blocked,
	}

	overruns := q.overruns()
	for _, name := range q.settings.Topics {
		t := q.topics[name]
		demand := q.demandFor(t)
		if demand.members > 0 && len(t.partitions) == 0 {
			s.Missing = append(s.Missing, name)
		}
		partitions := t.partitions
		if source == FromStore {
			partitions = q.usedPartitions(t)
		}
		s.Partitions = slices.Grow(s.Partitions, len(partitions))
		for _, p := range partitions {
			d, err := p.stats(source)
			if err != nil && source == FromStore {
				first = cmp.Or(first, err)
				continue
			}
			d.Members = demand.members
			d.Requests = demand.requests
			d.Paced = demand.paced
			d.Overruns = overruns[p]
			s.Partitions = append(s.Partitions, d)
		}
	}
	return s, first
}

// endDueWaits stands in for the timers of a queue that is not open, in the partitions that it has in memory. It reads no
// log. Rounds do what the budget leaves.
func (q *Queue) endDueWaits() {
	waits := [...]task{(*partition).releaseScheduled, (*partition).releaseRetry, (*partition).dismissDead}
	for _, p := range q.partitions() {
		before := p.changes
		for _, endWait := range waits {
			for worked := p.isRecovered; worked && q.hasBudget(); {
				worked, _ = endWait(p) // the figures get the same error
			}
		}
		if p.changes != before && !q.readOnly {
			p.needsMaintenance()
			q.commitWithin(commitDelay)
		}
	}
}

func (q *Queue) overruns() map[*partition][]Overrun {
	if q.counts.Overruns == 0 {
		return nil
	}
	all := map[*partition][]Overrun{}
	for _, l := range q.leases {
		if l.overrun {
			running := q.now.Sub(q.clock.began) - l.started
			all[l.partition] = append(all[l.partition], Overrun{l.Offset, running})
		}
	}
	for _, overruns := range all {
		slices.SortFunc(overruns, func(a, b Overrun) int {
			return cmp.Or(cmp.Compare(b.Running, a.Running), cmp.Compare(a.Offset, b.Offset))
		})
	}
	return all
}

// demand counts the members that work on a topic, and their waiting requests.
type demand struct{ members, requests, paced int }

func (q *Queue) demandFor(t *topic) (d demand) {
	for m := range q.members {
		if m.worksOn(t) && !m.isSession() {
			d.members++
		}
	}
	for _, r := range q.requests {
		if !r.member.worksOn(t) {
			continue
		}
		d.requests++
		if r.member.pacer.Next().After(q.now.Time) {
			d.paced++
		}
	}
	return d
}

// stats counts the jobs of the table. addFromLog adds the records that are not classified.
func (p *partition) stats(source Source) (d PartitionStats, err error) {
	d = PartitionStats{TopicPartition: p.tp, Floor: -1, Due: never, NextDue: never, Oldest: never, ReadySince: never}
	if source == FromStore {
		err = p.load()
	}
	if p.isRecovered || source == FromStore && err == nil {
		d.partition = p
		d.next = p.table.Next()
		d.Regrouping = p.perKey != int64(p.queue.settings.PerKey)
		err = cmp.Or(p.countJobs(&d), p.findTimes(&d), p.findReadySince(&d))
	}
	for _, at := range []*int64{&d.Due, &d.NextDue, &d.Oldest} {
		if *at == never {
			*at = kafka.NoTimestamp
		}
	}

	d.Err = cmp.Or(p.obstacle(), err, p.queue.storeFailure.err)
	if d.CopiesOwed > 0 {
		d.CopyErr = p.copyFailure.err
	}
	return d, err
}

func (p *partition) countJobs(d *PartitionStats) (err error) {
	count := func(states ...jobtable.State) (n int64) {
		for _, state := range states {
			n += p.table.Count(state.Index())
		}
		return n
	}
	d.Ready = count(ReadyStates...) + count(jobtable.Unclassified)
	d.PoisonCandidates = count(jobtable.PoisonCandidate)
	d.Scheduled = count(jobtable.Scheduled)
	d.Held = count(jobtable.Held)
	d.InWork = count(jobtable.InWork)
	d.Waiting = count(jobtable.Retrying)
	d.Dead = count(DeadStates...)
	d.CopiesOwed = p.copiesOwed()
	if !p.queue.readOnly { // programs wait for a job to be dead, and then expect its copy
		d.Waiting += count(jobtable.CopyPending)
		d.Dead -= count(jobtable.CopyPending)
	}
	if !p.isRecovered { // their leases have ended with the last process
		d.Ready += d.InWork
		d.InWork = 0
	}
	d.Floor, err = p.table.Floor()
	return err
}

// findTimes sets the times other than ReadySince. Jobs whose time has come count as if maintenance had reached them.
func (p *partition) findTimes(d *PartitionStats) error {
	q := p.queue
	scheduled, err := p.dueIn(jobtable.Scheduled, q.now.wall)
	d.Scheduled -= scheduled.jobs
	if scheduled.next != noDeadline {
		d.NextDue = scheduled.next
	}
	if scheduled.jobs > 0 {
		d.Oldest = scheduled.first
	}

	retrying, retryErr := p.dueIn(jobtable.Retrying, p.steady())
	d.Waiting -= retrying.jobs
	d.Ready += scheduled.jobs + retrying.jobs
	if retrying.next != never {
		d.Due = q.now.wall + max(retrying.next-p.steady(), 0)
	}
	if d.Waiting > p.table.Count(jobtable.Retrying.Index())-retrying.jobs { // a copy is under way
		d.Due = q.now.wall
	}
	err = cmp.Or(err, retryErr)

	if q.settings.KeepDead > 0 {
		dead, deadErr := p.expiredDead()
		d.Dead -= dead.jobs
		err = cmp.Or(err, deadErr)
	}
	return cmp.Or(err, p.findOldest(d))
}

// dueJobs is the jobs of a state whose time has come.
type dueJobs struct {
	jobs        int64
	first, next int64 // the times of the first of them, and of the first job after them; never if there is none
}

// maxDueSpans is how many spans of a state count as due before maintenance has reached them.
const maxDueSpans = 64

func (p *partition) dueIn(state jobtable.State, now int64) (dueJobs, error) {
	i := state.Index()
	first, ok, err := p.table.FirstEntry(i)
	if !ok {
		return dueJobs{first: never, next: never}, err
	}
	if first.At > now {
		return dueJobs{first: never, next: first.At}, nil
	}

	due := dueJobs{first: first.At, next: never}
	entries, err := p.table.Entries(i, first, maxDueSpans+1)
	for n, e := range entries {
		if e.At > now || n == maxDueSpans {
			due.next = e.At
			break
		}
		due.jobs++
		if p.table.Count(i) > p.table.Spans(i) {
			span, spanErr := p.table.Get(e.Offset)
			due.jobs += span.Followers
			err = cmp.Or(err, spanErr)
		}
	}
	return due, err
}

func (p *partition) findOldest(d *PartitionStats) error {
	first, ok, err := p.table.FirstEntry(jobtable.ByAge)
	if ok && first.At != kafka.NoTimestamp {
		d.Oldest = min(d.Oldest, first.At)
	}

	// No index has the jobs in work by age, since few of them stay long.
	jobs, inWorkErr := p.table.Scan(jobtable.InWork.Index(), jobtable.Start, max(int(d.InWork), maxDueSpans))
	err = cmp.Or(err, inWorkErr)
	for _, i := range [...]jobtable.Index{jobtable.Fresh.Index(), jobtable.UndatedByOffset} {
		span, ok, firstErr := p.table.First(i)
		err = cmp.Or(err, firstErr)
		if ok {
			jobs = append(jobs, span)
		}
	}
	for _, job := range jobs {
		switch {
		case job.Is(jobtable.Cancelled):
		case job.Is(jobtable.Undated):
			if !d.undated.isSet || job.Offset < d.undated.offset {
				d.undated = undated{true, job.Offset, job.Since}
			}
		case job.Since != kafka.NoTimestamp:
			d.Oldest = min(d.Oldest, job.Since)
		}
	}
	return err
}

// findReadySince reads one job for each state that needs only a worker, at once or when its time has come: the one that
// starts next.
func (p *partition) findReadySince(d *PartitionStats) error {
	for _, state := range [...]jobtable.State{
		jobtable.Fresh, jobtable.Ready, jobtable.PoisonCandidate, jobtable.Unclassified, jobtable.Scheduled,
		jobtable.Retrying, jobtable.InWork,
	} {
		if state == jobtable.InWork && p.isRecovered {
			break
		}
		job, ok, err := p.table.First(state.Index())
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		at := p.dueTime(&job)
		if state == jobtable.Ready && job.Is(jobtable.Waited) {
			at = max(at, p.holdEnds.before(job.ReadyBatch))
		}
		if job.Is(jobtable.Undated) {
			d.undatedReady = append(d.undatedReady, undated{true, job.Offset, at})
		} else if at != kafka.NoTimestamp {
			d.ReadySince = min(d.ReadySince, at)
		}
	}
	return nil
}

// addFromLog adds what only the log knows. count is Log.Count, or an estimate of it. It needs no lock.
func (d *PartitionStats) addFromLog(count func(from, to int64) (records, first int64, err error)) {
	noteAge := func(at int64) {
		if d.Oldest == kafka.NoTimestamp || at < d.Oldest {
			d.Oldest = at
		}
	}
	timeOf := func(u undated) (at int64, ok bool) {
		n, timestamp, _ := count(u.offset, u.offset+1)
		return max(timestamp, u.notBefore), n > 0 && timestamp != kafka.NoTimestamp
	}

	n, first, err := count(d.next, never)
	d.Ready += n
	d.Err = cmp.Or(d.Err, err)
	if n > 0 && first != kafka.NoTimestamp {
		noteAge(first)
		d.ReadySince = min(d.ReadySince, first)
	}
	if d.undated.isSet {
		if at, ok := timeOf(d.undated); ok {
			noteAge(at)
		}
	}
	for _, u := range d.undatedReady {
		if at, ok := timeOf(u); ok {
			d.ReadySince = min(d.ReadySince, at)
		}
	}
}

// holdEnds samples the times at which held jobs became ready, which no job stores. The oldest sample comes first.
type holdEnds []readyBatch

// before returns the last sample up to a batch of ready jobs, or kafka.NoTimestamp.
func (h holdEnds) before(number int64) int64 {
	if n := h.countUpTo(number); n > 0 {
		return h[n-1].due
	}
	return kafka.NoTimestamp
}

func (h holdEnds) countUpTo(number int64) int {
	n, _ := slices.BinarySearchFunc(h, number+1, func(b readyBatch, number int64) int {
		return cmp.Compare(b.number, number)
	})
	return n
}

// noteHoldEnd follows the step that has made a held job ready.
func (p *partition) noteHoldEnd() {
	if first, ok, _ := p.table.FirstEntry(jobtable.Ready.Index()); ok { // after an error, the next call drops them
		p.holdEnds = p.holdEnds[max(p.holdEnds.countUpTo(first.At)-1, 0):]
	}
	// With n samples, the next comes n seconds after the last. So a wait of a day takes only some hundred of them.
	n := len(p.holdEnds)
	isDue := n == 0 || p.readyBatch.due-p.holdEnds[n-1].due >= int64(n)*1000
	if isDue && p.readyBatch.number != 0 {
		p.holdEnds = append(p.holdEnds, p.readyBatch)
	}
}
