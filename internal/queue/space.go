package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
)

// Space says how full the disk is.
type Space int8

const (
	// SpaceAmple lets producers append.
	SpaceAmple Space = iota
	// SpaceInReserve refuses appends. What is left is for draining the queues, so records are classified only as workers
	// need them.
	SpaceInReserve
	// SpaceExhausted has just enough left for the store itself, so no table may grow by more than smallTable.
	SpaceExhausted
)

const (
	// spaceCheckInterval is how long an answer of Host.Space holds, unless a checkpoint is written.
	spaceCheckInterval = 100 * time.Millisecond
	// smallTable is the number of spans that a table may gain on any disk.
	smallTable = 1024
)

func (q *Queue) space() Space {
	if q.now.elapsed >= q.spaceHoldsUntil {
		q.lastSpace = q.host.Space()
		q.spaceHoldsUntil = q.now.elapsed + spaceCheckInterval.Milliseconds()
	}
	return q.lastSpace
}

// mayClassifyAhead reports whether the partition may classify records that no worker needs now.
func (p *partition) mayClassifyAhead() bool {
	q := p.queue
	if p.topic.jobs.IsFull() && q.storeFailure.err != nil {
		return false // they would all stay in memory
	}
	spans := p.table.Spans(jobtable.ByOffset)
	if spans < smallTable || q.space() == SpaceAmple {
		p.spanLimit = 0
		return true
	}

	// Jobs that are dead or wait for a time free nothing soon, so they must not keep the others from being read.
	if p.spanLimit == 0 || spans+smallTable < p.spanLimit {
		p.spanLimit = spans + smallTable
	}
	startable := p.table.Spans(jobtable.Fresh.Index()) + p.table.Spans(jobtable.Ready.Index())
	if spans < p.spanLimit && startable < smallTable {
		return true
	}
	if len(q.members) > 0 {
		p.wakeAt(q.now.elapsed + time.Second.Milliseconds())
	}
	return false
}
