package queue

import (
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/intake"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/queue/wait"
)

// The packages above know the parts by these names.

type (
	Place             = ledger.Place
	Bounds            = ledger.Bounds
	Log               = ledger.Log
	CopiedLog         = ledger.CopiedLog
	CopyingHost       = ledger.CopyingHost
	Fence             = ledger.Fence
	Space             = ledger.Space
	Commit            = ledger.Commit
	Limits            = ledger.Limits
	Lease             = lease.Lease
	LeaseReport       = lease.Report
	LeaseID           = lease.ID
	LeaseStatus       = lease.Status
	Ack               = lease.Ack
	AckType           = lease.AckType
	Pin               = lease.Pin
	Ticket            = wait.Ticket
	Query             = query.Query
	Filter            = query.Filter
	Job               = query.Job
	Position          = query.Position
	Unfinished        = query.Unfinished
	PartitionStats    = stats.Partition
	Overrun           = stats.Overrun
	Counts            = stats.Counts
	KindCounts        = stats.KindCounts
	MemberOptions     = member.Options
	MemberDescription = member.Description
	Remote            = member.Remote
	RangeAck          = member.RangeAck
	Order             = member.Order
	Worker            = member.Worker
	Session           = member.Session
	Pool              = member.Pool
	Record            = records.Record
	Copy              = deadletter.Copy
	Child             = notes.Child
	NewChild          = notes.NewChild
	History           = history.All
)

const (
	FromLogs        = stats.FromLogs
	FromStore       = stats.FromStore
	Accept          = lease.Accept
	Release         = lease.Release
	Reject          = lease.Reject
	Return          = lease.Return
	Snooze          = lease.Snooze
	Suspend         = lease.Suspend
	LeaseHeld       = lease.Held
	LeaseCancelled  = lease.Cancelled
	LeaseFinished   = lease.Finished
	LeaseEnded      = lease.Ended
	LeaseUnreadable = lease.Unreadable
	MaxNextBytes    = lease.MaxNextBytes
	SpaceAmple      = ledger.SpaceAmple
	SpaceInReserve  = ledger.SpaceInReserve
	SpaceExhausted  = ledger.SpaceExhausted
	ByState         = query.ByState
	ByOffset        = query.ByOffset
	MaxStepValue    = notes.MaxStepValue
	MaxValue        = notes.MaxValue
	MaxNotes        = notes.MaxNotes
	MaxNoteBytes    = notes.MaxNoteBytes
	MaxChildren     = notes.MaxChildren
	MaxThrottleWait = intake.MaxThrottleWait
	MaxReason       = rules.MaxReason
)

var (
	TinyLimits    = ledger.TinyLimits
	DefaultLimits = ledger.DefaultLimits
	DeadStates    = rules.DeadStates
	ReadyStates   = rules.ReadyStates
	KindOf        = rules.KindOf
	AckOf         = lease.AckOf
	MaxRunTime    = lease.MaxRunTime
)
