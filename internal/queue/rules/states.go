package rules

import "github.com/runnelmq/runnel/internal/storage/jobtable"

// These lists group the states of the table that users see as one state. Page lists the states in this order.
var (
	ReadyStates = []jobtable.State{jobtable.Ready, jobtable.PoisonCandidate, jobtable.Fresh, jobtable.Deferred}
	DeadStates  = []jobtable.State{jobtable.CopyPending, jobtable.CopyFailed, jobtable.Dead}
)

const (
	// CandidateAfter is the number of crashes in a row that make a job a poison candidate.
	CandidateAfter = 2
	maxCrashes     = 100
)

// IsUnread reports whether a span of a table has records that the queue has yet to classify.
func IsUnread(span *jobtable.Job) bool {
	return span.State == jobtable.Unclassified || span.State == jobtable.Uncommitted || span.Is(jobtable.NeverRead)
}

// UnclassifiedSpan returns a span for the offsets [from, to), whose records have not been read.
func UnclassifiedSpan(from, to int64) jobtable.Job {
	return jobtable.Job{Offset: from, Followers: to - from - 1, State: jobtable.Unclassified, Flags: jobtable.Undated}
}
