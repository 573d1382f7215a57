package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// smallTable is the number of spans that a table may gain on any disk.
const smallTable = 1024

// mayClassifyAhead reports whether the partition may classify records that no worker needs now.
func (p *partition) mayClassifyAhead() bool {
	q := p.queue
	if p.Topic.Jobs.IsFull() && q.ledger.StoreFailure.Err != nil {
		return false // they would all stay in memory
	}
	spans := p.Table.Spans(jobtable.ByOffset)
	if spans < smallTable || q.ledger.Space() == ledger.SpaceAmple {
		p.spanLimit = 0
		return true
	}

	// Dead jobs and jobs that wait for a time will not free space soon, so they must not keep other records from being read.
	if p.spanLimit == 0 || spans+smallTable < p.spanLimit {
		p.spanLimit = spans + smallTable
	}
	startable := p.Table.Spans(jobtable.Fresh.Index()) + p.Table.Spans(jobtable.Ready.Index())
	if spans < p.spanLimit && startable < smallTable {
		return true
	}
	if q.ledger.IsOpen {
		p.WakeAt(q.ledger.Now.Elapsed + time.Second.Milliseconds())
	}
	return false
}
