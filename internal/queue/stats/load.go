package stats

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Load is what a queue's bounds count in one partition. Unlike in a Partition, the records behind an open transaction count too, or
// producers could pile them up without a limit.
type Load struct {
	Open, Ready int64
	HasUnread   bool // both numbers include records that the queue could read now
}

// LoadOf counts the jobs of a usable partition. It reads neither the store nor the log, since producers may ask after each round.
func LoadOf(p *ledger.Partition) (load Load) {
	next := p.Table.Next()
	var unread int64
	if next < p.Bounds.Stable {
		unread, _, _ = p.Queue.Host.Estimate(p.ID, next, p.Bounds.Stable) // the log is open, so there is an estimate
	}
	unread += countIn(p, jobtable.Unclassified)
	undecided := max(p.Bounds.End-max(p.Bounds.Stable, next), 0) + countIn(p, jobtable.Uncommitted)

	load.HasUnread = unread > 0
	load.Ready = countIn(p, rules.ReadyStates...) + unread + undecided + p.Bounds.Uncopied
	load.Open = load.Ready + countIn(p, jobtable.Scheduled, jobtable.Held, jobtable.InWork, jobtable.Retrying)
	return load
}

// Offered counts the ready jobs of a recovered partition that a round offers to its workers.
func Offered(p *ledger.Partition) int64 {
	return countIn(p, jobtable.Ready, jobtable.PoisonCandidate, jobtable.Fresh, jobtable.Unclassified)
}

// countIn returns the number of a partition's jobs that have one of the states.
func countIn(p *ledger.Partition, states ...jobtable.State) (n int64) {
	for _, state := range states {
		n += p.Table.Count(state.Index())
	}
	return n
}
