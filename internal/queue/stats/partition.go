package stats

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Partition is a queue's state in one partition.
type Partition struct {
	kafka.TopicPartition
	Floor int64 // all below it is finished; -1 if the state cannot be read

	// The numbers of jobs. Records that are not classified count as Ready. The field Waiting counts the retrying jobs, and the dead jobs
	// whose dead-letter copy is being tried for the first time.
	Ready, Scheduled, Held, InWork, Waiting, Dead int64
	PoisonCandidates                              int64 // among the ready ones
	CopiesOwed                                    int64 // among those that Waiting and Dead count

	// Times of the wall clock in ms, or kafka.NoTimestamp.
	Due     int64 // when the first job that Waiting counts is due
	NextDue int64 // when the first scheduled job is due
	Oldest  int64 // when the oldest open job became due

	// ReadySince is the time from which a job needs nothing but a worker. It may lie in the future, and is math.MaxInt64
	// without such a job.
	ReadySince int64

	Overruns          []Overrun // the longest first
	Members, Requests int       // for its topic
	Paced             int       // of those requests, the ones that wait for their member's rate
	// BusyKinds and MissingKinds list kinds whose jobs are set aside. The workers that run BusyKinds are busy, and no worker runs
	// MissingKinds. Only FromLogs sets them.
	BusyKinds, MissingKinds []string
	Regrouping              bool  // a new PerKey is being applied
	Err                     error // what holds jobs back
	CopyErr                 error // why dead jobs lack their copies

	// For addCounted, which runs without the lock.
	partition    *ledger.Partition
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

// Source says where Read gets its figures.
type Source int8

const (
	// FromLogs opens the logs, and lets the queue catch up for some milliseconds first. Its cost also includes the calls of Log.Count.
	FromLogs Source = iota
	// FromStore opens and reads no log, and is meant for metrics. It covers only the partitions that may have records, and estimates the
	// records that are not classified; see ledger.Host.Estimate.
	FromStore
)

// Read counts the jobs of a partition's table. It does not set the fields from Overruns on. The caller must complete the result with
// AddFromLog.
func Read(p *ledger.Partition, source Source, holdEnds HoldEnds) (d Partition, err error) {
	const never = ledger.Never
	d = Partition{TopicPartition: p.TP, Floor: -1, Due: never, NextDue: never, Oldest: never, ReadySince: never}
	if source == FromStore {
		err = p.Load()
	}
	if p.IsRecovered || (source == FromStore && err == nil) {
		d.partition = p
		d.next = p.Table.Next()
		err = cmp.Or(countJobs(p, &d), findTimes(p, &d), findReadySince(p, &d, holdEnds))
	}
	for _, at := range []*int64{&d.Due, &d.NextDue, &d.Oldest} {
		if *at == never {
			*at = kafka.NoTimestamp
		}
	}
	return d, err
}

// HasTable reports whether Read has found the jobs.
func (d *Partition) HasTable() bool { return d.partition != nil }

func countJobs(p *ledger.Partition, d *Partition) (err error) {
	count := func(states ...jobtable.State) int64 { return countIn(p, states...) }
	d.Ready = count(rules.ReadyStates...) + count(jobtable.Unclassified)
	d.PoisonCandidates = count(jobtable.PoisonCandidate)
	d.Scheduled = count(jobtable.Scheduled)
	d.Held = count(jobtable.Held)
	d.InWork = count(jobtable.InWork)
	d.Waiting = count(jobtable.Retrying)
	d.Dead = count(rules.DeadStates...)
	d.CopiesOwed = p.CopiesOwed()
	if !p.Queue.IsReadOnly { // programs wait for a job to be dead, and then expect its copy
		d.Waiting += count(jobtable.CopyPending)
		d.Dead -= count(jobtable.CopyPending)
	}
	if !p.IsRecovered { // their leases have ended with the last process
		d.Ready += d.InWork
		d.InWork = 0
	}
	d.Floor, err = p.Table.Floor()
	return err
}

// findTimes sets the times other than ReadySince. Jobs whose time has come count as if maintenance had reached them.
func findTimes(p *ledger.Partition, d *Partition) error {
	q := p.Queue
	scheduled, err := dueIn(p, jobtable.Scheduled, q.Now.Wall)
	d.Scheduled -= scheduled.jobs
	if scheduled.next != rules.NoDeadline {
		d.NextDue = scheduled.next
	}
	if scheduled.jobs > 0 {
		d.Oldest = scheduled.first
	}

	retrying, retryErr := dueIn(p, jobtable.Retrying, p.Steady())
	d.Waiting -= retrying.jobs
	d.Ready += scheduled.jobs + retrying.jobs
	if retrying.next != ledger.Never {
		d.Due = q.Now.Wall + max(retrying.next-p.Steady(), 0)
	}
	if d.Waiting > p.Table.Count(jobtable.Retrying.Index())-retrying.jobs { // a copy is under way
		d.Due = q.Now.Wall
	}
	err = cmp.Or(err, retryErr)

	if q.Settings.KeepDead > 0 {
		dead, deadErr := expiredDead(p)
		d.Dead -= dead.jobs
		err = cmp.Or(err, deadErr)
	}
	return cmp.Or(err, findOldest(p, d))
}

// dueJobs is the jobs of a state whose time has come.
type dueJobs struct {
	jobs        int64
	first, next int64 // the times of the first of them, and of the first job after them; ledger.Never if there is none
}

// maxDueSpans is how many spans of a state count as due before maintenance has reached them.
const maxDueSpans = 64

func dueIn(p *ledger.Partition, state jobtable.State, now int64) (dueJobs, error) {
	i := state.Index()
	first, ok, err := p.Table.FirstEntry(i)
	if !ok {
		return dueJobs{first: ledger.Never, next: ledger.Never}, err
	}
	if first.At > now {
		return dueJobs{first: ledger.Never, next: first.At}, nil
	}

	due := dueJobs{first: first.At, next: ledger.Never}
	entries, err := p.Table.Entries(i, first, maxDueSpans+1)
	for n, e := range entries {
		if e.At > now || n == maxDueSpans {
			due.next = e.At
			break
		}
		due.jobs++
		if p.Table.Count(i) > p.Table.Spans(i) {
			span, spanErr := p.Table.Get(e.Offset)
			due.jobs += span.Followers
			err = cmp.Or(err, spanErr)
		}
	}
	return due, err
}

// expiredDead counts the jobs that have been dead for KeepDead. Like dueIn, it counts at most maxDueSpans spans, unless all dead jobs
// have expired.
func expiredDead(p *ledger.Partition) (dueJobs, error) {
	dead := jobtable.Dead.Index()
	latest := p.Queue.Now.Wall - p.Queue.Settings.KeepDead.Milliseconds()
	due, err := dueIn(p, jobtable.Dead, latest)
	if err != nil || due.next > latest {
		return due, err
	}
	later, err := p.Table.Entries(dead, jobtable.Entry{At: latest + 1}, 1)
	if err == nil && len(later) == 0 {
		due.jobs = p.Table.Count(dead)
	}
	return due, err
}

func findOldest(p *ledger.Partition, d *Partition) error {
	first, ok, err := p.Table.FirstEntry(jobtable.ByAge)
	if ok && first.At != kafka.NoTimestamp {
		d.Oldest = min(d.Oldest, first.At)
	}

	// No index has the jobs in work by age, since few of them stay long.
	jobs, inWorkErr := p.Table.Scan(jobtable.InWork.Index(), jobtable.Start, max(int(d.InWork), maxDueSpans))
	err = cmp.Or(err, inWorkErr)
	for _, i := range [...]jobtable.Index{jobtable.Fresh.Index(), jobtable.UndatedByOffset} {
		span, ok, firstErr := p.Table.First(i)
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

// findReadySince sets ReadySince. It reads the next job to start in each state whose jobs need only a worker, at once or when their time
// has come.
func findReadySince(p *ledger.Partition, d *Partition, holdEnds HoldEnds) error {
	for _, state := range [...]jobtable.State{
		jobtable.Fresh, jobtable.Ready, jobtable.PoisonCandidate, jobtable.Unclassified, jobtable.Scheduled,
		jobtable.Retrying, jobtable.InWork,
	} {
		if state == jobtable.InWork && p.IsRecovered {
			break
		}
		job, ok, err := p.Table.First(state.Index())
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		at := p.DueTime(&job)
		if state == jobtable.Ready && job.Is(jobtable.Waited) && !rules.IsAside(&job) {
			at = max(at, holdEnds.before(job.ReadyBatch))
		}
		d.noteReady(&job, at)
	}
	return findReadyInLines(p, d)
}

// maxLinesRead bounds the work of findReadyInLines, since producers choose the kinds.
const maxLinesRead = 16

// findReadyInLines lowers ReadySince for the first job of each kind that is set aside. The index lists those jobs after all other ready
// jobs, however old they are.
func findReadyInLines(p *ledger.Partition, d *Partition) error {
	from := jobtable.Entry{At: rules.FirstLine}
	for range maxLinesRead {
		spans, err := p.Table.Scan(jobtable.Ready.Index(), from, 1)
		if len(spans) == 0 {
			return err
		}
		job := &spans[0]
		from = jobtable.Entry{At: job.ReadyBatch + 1}
		d.noteReady(job, p.DueTime(job))
	}
	return nil
}

func (d *Partition) noteReady(job *jobtable.Job, at int64) {
	if job.Is(jobtable.Undated) {
		d.undatedReady = append(d.undatedReady, undated{true, job.Offset, at})
	} else if at != kafka.NoTimestamp {
		d.ReadySince = min(d.ReadySince, at)
	}
}

// AddFromLog adds the records that are not classified, and what else only the log knows. It needs no lock. The error says that an
// estimate is missing.
func (d *Partition) AddFromLog(source Source) (err error) {
	p := d.partition
	switch {
	case p == nil:
	case source == FromLogs:
		d.addCounted(p.Log.Count)
	default:
		d.addCounted(func(from, to int64) (records, first int64, _ error) {
			records, first, unknown := p.Queue.Host.Estimate(p.ID, from, to)
			err = cmp.Or(err, unknown)
			return records, first, nil
		})
	}
	return err
}

// addCounted does the work of AddFromLog. count is Log.Count, or an estimate of it.
func (d *Partition) addCounted(count func(from, to int64) (records, first int64, err error)) {
	noteAge := func(at int64) {
		if d.Oldest == kafka.NoTimestamp || at < d.Oldest {
			d.Oldest = at
		}
	}
	timeOf := func(u undated) (at int64, ok bool) {
		n, timestamp, _ := count(u.offset, u.offset+1)
		return max(timestamp, u.notBefore), n > 0 && timestamp != kafka.NoTimestamp
	}

	n, first, err := count(d.next, ledger.Never)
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
