package queue

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Counts are a queue's totals since the engine was opened: records, and syncs of the store.
type Counts struct {
	Delivered, Accepted, Released, Expired, Died, Redriven, Removed, Syncs int64
}

// Description is a queue at one moment.
type Description struct {
	Settings   meta.Queue
	Counts     Counts
	Members    int
	Alone      bool     // a record runs alone, or waits to
	Missing    []string // topics of members that do not exist
	Partitions []PartitionDescription
}

// PartitionDescription is a queue's state in one partition.
type PartitionDescription struct {
	kafka.TopicPartition
	Floor                        int64 // -1 if the state cannot be read
	Ready, InWork, Waiting, Dead int64 // records; dying and unreadable ones are waiting
	Due                          int64 // wall clock in ms when the first waiting record is due, or kafka.NoTimestamp
	Oldest                       int64 // timestamp in ms of the first open record, or kafka.NoTimestamp
	Members, Requests            int   // for its topic
	Err                          error // what holds records back

	// For readLog, which runs without the lock.
	log       Log
	firstOpen int64 // among the runs; never if none is open
	next      int64 // see runSet
	stable    int64
}

// FirstOpen returns the offset below which all records are finished or dead.
func (d *PartitionDescription) FirstOpen() int64 { return min(d.firstOpen, d.next) }

// Describe describes the queue. Its time follows the open and dead records; see also Log.Count. After an error only
// the counts are set.
func (q *Queue) Describe() (Description, error) {
	if err := q.lock(); err != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		return Description{Counts: q.counts}, err
	}

	d := Description{Settings: q.settings, Members: len(q.members), Alone: q.alone}
	for _, name := range q.settings.Topics {
		t := q.topics[name]
		members, requests := q.demandFor(t)
		if members > 0 && len(t.partitions) == 0 {
			d.Missing = append(d.Missing, name)
		}
		for _, p := range t.partitions {
			described := p.describe()
			described.Members = members
			described.Requests = requests
			d.Partitions = append(d.Partitions, described)
			d.Alone = d.Alone || requests > 0 && p.suspect
		}
	}
	d.Counts = q.counts
	q.unlock()

	for i := range d.Partitions {
		d.Partitions[i].readLog()
	}
	return d, nil
}

// demandFor counts the members that work on a topic, and their waiting requests.
func (q *Queue) demandFor(t *topic) (members, requests int) {
	for m := range q.members {
		if m.worksOn(t) {
			members++
		}
	}
	for _, r := range q.requests {
		if r.member.worksOn(t) {
			requests++
		}
	}
	return members, requests
}

// obstacle returns an error that keeps records of the partition from being read, or nil.
func (p *partition) obstacle() error {
	if p.failure.err != nil || p.damage.err == nil {
		return p.failure.err
	}
	for r := range p.runs.from(0) {
		if r.unreadable {
			return p.damage.err
		}
	}
	p.damage = fault{} // all damaged records have been read or removed since
	return nil
}

// describe counts the records that have a run. readLog adds those that have never been delivered.
func (p *partition) describe() PartitionDescription {
	p.refresh()
	d := PartitionDescription{
		TopicPartition: p.tp, Floor: -1, Due: kafka.NoTimestamp, Oldest: kafka.NoTimestamp, Err: p.obstacle(),
	}
	if p.runs == nil {
		return d
	}
	if d.Err == nil && p.runs.first(copyDead) != nil {
		d.Err = p.copyFailure.err
	}
	if d.Err == nil {
		d.Err = p.queue.storeFailure.err
	}

	d.log = p.log
	d.Floor = p.runs.floor
	d.firstOpen = never
	d.next = p.runs.next
	d.stable = p.stable

	now := p.elapsed()
	due := int64(never)
	p.runs.byOffset.Ascend(func(r *run) bool {
		n := r.to - r.from
		switch {
		case r.State == meta.Finished:
			return true
		case r.State == meta.Dead:
			d.Dead += n
			return true
		case r.State == meta.InWork:
			d.InWork += n
		case r.State == meta.Available && r.due <= now && !r.unreadable:
			d.Ready += n
		default:
			d.Waiting += n
			due = min(due, max(r.due, now))
		}
		d.firstOpen = min(d.firstOpen, r.from)
		return true
	})
	if due != never {
		d.Due = p.queue.clock.wall() + due - now
	}
	return d
}

// readLog adds what only the log knows. It needs no lock.
func (d *PartitionDescription) readLog() {
	if d.next < d.stable {
		n, first, err := d.log.Count(d.next, d.stable)
		if err != nil {
			n = d.stable - d.next // an upper bound
		}
		d.Ready += n
		d.Oldest = first
		if d.Err == nil {
			d.Err = err
		}
	}
	if d.firstOpen < d.next {
		if n, first, _ := d.log.Count(d.firstOpen, d.firstOpen+1); n > 0 {
			d.Oldest = first
		}
	}
}
