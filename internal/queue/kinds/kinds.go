// Package kinds gives a job only to a worker that runs its kind.
//
// A worker may name its kinds (Set), and one that names none gets all jobs. A job that is next in its partition, and that the asking
// worker does not run, is set aside in the line of its kind (lines.go). It stays ready there, and keeps the slot of its key. A worker
// looks into the lines of its kinds first. A job whose kind no worker has named for Patience goes to any worker, whose handler fails it.
//
// The package owns the lines in the tables. Everything in it but NewSet needs the queue's lock.
package kinds

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Patience is how long a job waits for a kind that no worker runs. It covers a deploy, and a rollback that is soon undone.
const Patience = time.Hour

// Kind is what a worker says of one kind that it runs.
type Kind struct {
	Name        string
	MaxAttempts int32 // 0: the queue's limit
}

// Set is the kinds of one worker. It does not change. nil stands for a worker that names none.
type Set struct {
	byName map[string]Kind
	lines  []int64
}

// NewSet returns the set of these kinds, or nil for an empty list.
func NewSet(list []Kind) *Set {
	if len(list) == 0 {
		return nil
	}
	s := &Set{byName: make(map[string]Kind, len(list))}
	for _, kind := range list {
		s.byName[kind.Name] = kind
		s.lines = append(s.lines, rules.LineOf([]byte(kind.Name)))
	}
	return s
}

// Names returns the names of the kinds, sorted.
func (s *Set) Names() []string {
	if s == nil {
		return nil
	}
	return slices.Sorted(maps.Keys(s.byName))
}

// Includes reports whether a worker with the kinds s runs all kinds of other.
func (s *Set) Includes(other *Set) bool {
	if s == nil || other == nil {
		return s == nil
	}
	for name := range other.byName {
		if _, isNamed := s.byName[name]; !isNamed {
			return false
		}
	}
	return true
}

// Registry knows the kinds that a queue's workers run, or have run within Patience.
type Registry struct {
	queue *ledger.Queue
	of    func(*ledger.Partition) *Partition

	claims  map[int64]*claim // by line
	workers int              // that name kinds
	since   int64            // when the first of them has come, by Clock.Elapsed
	warned  map[int64]bool   // the lines without a worker for which a warning was logged
}

// claim is a kind that workers have named.
type claim struct {
	workers     int
	leftAt      int64 // when the last of them has left, by Clock.Elapsed
	maxAttempts int32 // as the latest of them has it
}

// New returns a registry without workers.
func New(q *ledger.Queue, of func(*ledger.Partition) *Partition) *Registry {
	return &Registry{queue: q, of: of, claims: map[int64]*claim{}, warned: map[int64]bool{}}
}

// Change replaces the kinds that one worker runs. old is nil when the worker joins, and new is nil when it leaves.
func (r *Registry) Change(old, new *Set) {
	if new != nil {
		r.add(new)
	}
	if old != nil {
		r.remove(old)
	}
}

func (r *Registry) add(s *Set) {
	if r.workers == 0 {
		r.since = r.queue.Now.Elapsed
	}
	r.workers++
	for name, kind := range s.byName {
		line := rules.LineOf([]byte(name))
		if r.claims[line] == nil {
			r.claims[line] = new(claim)
		}
		r.claims[line].workers++
		r.claims[line].maxAttempts = kind.MaxAttempts
		delete(r.warned, line)
	}
}

func (r *Registry) remove(s *Set) {
	now := r.queue.Now.Elapsed
	r.workers--
	for name := range s.byName {
		c := r.claims[rules.LineOf([]byte(name))]
		c.workers--
		c.leftAt = now
	}
	maps.DeleteFunc(r.claims, func(_ int64, c *claim) bool { return c.workers == 0 && now-c.leftAt > Patience.Milliseconds() })
}

func (r *Registry) hasWorker(line int64) bool {
	return r.claims[line] != nil && r.claims[line].workers > 0
}

// endOfWait returns the earliest time at which a job of a line may go to any worker, by Clock.Elapsed. due is when the job became due, by
// the wall clock. Time during which the queue had no worker that names kinds does not count, since the first worker to join may still run
// the program's old release.
func (r *Registry) endOfWait(line, due int64) int64 {
	now := r.queue.Now
	began := r.since
	if waited := kafka.Elapsed(due, now.Wall); waited > -Patience { // a timestamp far in the future would keep the whole line waiting
		began = max(began, now.Elapsed-waited.Milliseconds())
	}
	if c := r.claims[line]; c != nil {
		began = max(began, c.leftAt)
	}
	if r.workers == 0 || r.hasWorker(line) {
		began = now.Elapsed
	}
	return began + Patience.Milliseconds()
}

func kindOf(rec *records.Record) []byte {
	kind, _ := rec.Header(kafka.HeaderKind)
	return kind
}

// WaitOf returns the time until which a job is withheld from a worker with these kinds, by Clock.Elapsed. It returns 0 if the worker may
// have the job now.
func (r *Registry) WaitOf(s *Set, job *jobtable.Job, rec *records.Record) int64 {
	if s == nil {
		return 0
	}
	kind := kindOf(rec)
	if _, isNamed := s.byName[string(kind)]; isNamed || len(kind) == 0 || len(kind) > rules.MaxKindName { // no worker can name the last two
		return 0
	}
	if end := r.endOfWait(rules.LineOf(kind), max(job.Since, rec.Timestamp)); end > r.queue.Now.Elapsed {
		return end
	}
	return 0
}

// MaxAttemptsAt returns the attempts of a job's kind, for rules.Rules.ForKind. It is 0 if no worker has named a limit, or if the record
// cannot be read.
func (r *Registry) MaxAttemptsAt(p *ledger.Partition, offset int64) int32 {
	if len(r.claims) == 0 || p.IsDeleted {
		return 0
	}
	rec, ok := p.KnownRecordAt(offset)
	if !ok {
		return 0
	}
	if c := r.claims[rules.LineOf(kindOf(&rec))]; c != nil {
		return c.maxAttempts
	}
	return 0
}

// maxWarned bounds the memory for warnings, since producers choose the kinds.
const maxWarned = 1000

// warnIfUnclaimed logs one warning for a kind whose jobs wait without a worker.
func (r *Registry) warnIfUnclaimed(kind []byte) {
	line := rules.LineOf(kind)
	if r.hasWorker(line) || r.warned[line] || len(r.warned) >= maxWarned {
		return
	}
	r.warned[line] = true
	r.queue.Drops.Warn("no worker runs this kind of job; its jobs wait an hour for one, and then fail", "queue", r.queue.Name,
		"kind", string(kind))
}
