package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/intake"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file joins the parts to each other and to the round. All that a part may ask of this package is here.

func (q *Queue) addParts() {
	c := q.coordinator
	q.ids = ids.New(q.ledger, core{q}, idsOf)
	q.kinds = kinds.New(q.ledger, kindsOf)
	q.history = history.New(q.ledger, c.options.HistoryGrew, historyOf)
	q.notes = notes.New(&q.leases, &q.unwinder, q.history, notesOf)
	q.unwinder.Init(q.ledger, unwind.Parts{Leases: &q.leases, Notes: q.notes, IDs: q.ids, Produce: c.produceUndo}, unwindOf)
	q.starter = mail.NewStarter(q.ledger, q.ids, c.produceStart)
	q.copier = deadletter.New(q.ledger, c.options.Host.Copy, copierOf)
	q.leases.Init(q.ledger, lease.Parts{Core: core{q}, Notes: q.notes, IDs: q.ids, Kinds: q.kinds, Poison: &q.poison, Totals: &q.totals})
	q.members = member.NewSet(q.ledger, core{q}, &q.leases, q.kinds, &q.poison)
	q.throttle = intake.NewThrottle(q.wake, func() int64 { return c.limits().Credit })
	q.keyGate = bound.NewKeyGate(bound.KeyConfig{Measure: q.MeasureKeys, Queue: q.Name(), Logger: c.options.Logger})
	q.gate = bound.NewGate(bound.Config{Measure: q.measureRoom, Queue: q.Name(), Keys: q.keyGate, Logger: c.options.Logger})
	q.applyKeyBound()
	q.isBounded.Store(q.bounds().AreSet() || q.BoundsKeys())

	q.Reader = query.New(q.ledger, core{q}, q.ids, q.copier)
	q.Intake = intake.New(q.ledger, q.Reader, q.ids, intakeOf)
	q.Waits = wait.New(q.ledger, q.Reader, &q.leases, q.members.OtherWorkers)
	q.Operator = operator.New(q.ledger, operator.Parts{
		Reader: q.Reader, Leases: &q.leases, Notes: q.notes, IDs: q.ids, Unwinder: &q.unwinder, Starter: q.starter,
		Totals: &q.totals,
	})
}

// partitionParts is what the parts know of one partition.
type partitionParts struct {
	ids      ids.Partition
	kinds    kinds.Partition
	notes    notes.Partition
	unwind   unwind.Partition
	history  history.Partition
	copier   deadletter.Partition
	intake   intake.Partition
	grouping keys.Grouping
	holdEnds stats.HoldEnds
}

func idsOf(p *ledger.Partition) *ids.Partition           { return &own(p).parts.ids }
func kindsOf(p *ledger.Partition) *kinds.Partition       { return &own(p).parts.kinds }
func notesOf(p *ledger.Partition) *notes.Partition       { return &own(p).parts.notes }
func unwindOf(p *ledger.Partition) *unwind.Partition     { return &own(p).parts.unwind }
func historyOf(p *ledger.Partition) *history.Partition   { return &own(p).parts.history }
func copierOf(p *ledger.Partition) *deadletter.Partition { return &own(p).parts.copier }
func intakeOf(p *ledger.Partition) *intake.Partition     { return &own(p).parts.intake }

// own returns the partition that embeds p, or nil if p is nil.
func own(p *ledger.Partition) *partition {
	if p == nil {
		return nil
	}
	return p.PartitionCore.(partitionCore).p
}

// OfLease returns the queue of a lease.
func OfLease(l *lease.Lease) *Queue { return own(l.Key().Partition).queue }

// partitionCore implements ledger.PartitionCore. It is a separate type because partition embeds that interface. If partition implemented
// the interface itself, a missing method would still compile, and would recurse forever.
type partitionCore struct{ p *partition }

func (c partitionCore) Apply(old, part jobtable.Job, e rules.Event) (jobtable.Job, error) {
	return c.p.apply(old, part, e)
}

func (c partitionCore) Load() error          { return c.p.load() }
func (c partitionCore) Attach() error        { return c.p.attach() }
func (c partitionCore) Recover() error       { return c.p.recoverLeases() }
func (c partitionCore) Wake()                { c.p.wake() }
func (c partitionCore) NeedsMaintenance()    { c.p.needsMaintenance() }
func (c partitionCore) ReportRemoved()       { c.p.reportRemoved() }
func (c partitionCore) BlockingError() error { return c.p.blockingError() }

// core has what the parts may ask of a queue. It is a type of its own, so that the callers of Queue do not see these methods.
type core struct{ q *Queue }

// These implement ledger.QueueCore.

func (c core) Wake()                           { c.q.wake() }
func (c core) LoadTopic(t *ledger.Topic) error { return c.q.loadTopic(t) }
func (c core) LoadAllTables()                  { c.q.loadAllTables() }

func (c core) Update() {
	c.q.takeInbox()
	c.q.leases.ApplyAccepts()
}

// These implement ids.Core.

func (c core) BeganAt() int64 { return c.q.coordinator.beganAt }
func (c core) TakeWoken()     { c.q.takeWoken() }

func (c core) ReloadAllTables() {
	c.q.hasAllTables = false
	c.q.loadAllTables()
}

func (c core) WithdrawnAt(id string) (int64, bool) { return c.q.leases.WithdrawnAt(id) }

// These implement lease.Core.

func (c core) NoteLeaseEnd(mayUnblock bool) {
	c.q.Waits.NoteFreeWorker()
	if mayUnblock {
		c.q.members.WakeForRequests()
	}
}

func (c core) NoteRun(took time.Duration)  { c.q.noteRun(took) }
func (c core) NoteUnpinned(job ledger.Key) { c.q.unwinder.Recheck(job) }

func (c core) AnnounceEnd(p *ledger.Partition, ended jobtable.Ended) {
	c.q.Waits.Tell(p, &ended, jobtable.Finished)
}

// These implement member.Core.

func (c core) NoteEntry()      { c.q.noteEntry() }
func (c core) NoteExit()       { c.q.noteExit() }
func (c core) NoteSettings()   { c.q.noteSettings() }
func (c core) NoteFreeWorker() { c.q.Waits.NoteFreeWorker() }

// These implement query.Round.

func (core) Maintain(p *ledger.Partition, tasks query.Tasks) bool { return own(p).maintain(tasks) }
func (core) MayClassifyAhead(p *ledger.Partition) bool            { return own(p).mayClassifyAhead() }
func (core) EndReadyBatch(p *ledger.Partition)                    { own(p).readyBatch = readyBatch{} }

func (core) Classify(p *ledger.Partition, g ledger.Goal) (ledger.Goal, bool) {
	more := own(p).classify(&g)
	return g, more
}
