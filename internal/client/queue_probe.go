package client

import "github.com/runnelmq/runnel/internal/kafka"

// StepProbe lets package streamtest watch and disturb the workflows of package job. It is safe for concurrent use, as are its results.
// A call is named like its note; see callnote.CallOf.
type StepProbe interface {
	// Watch precedes the handler of an attempt.
	Watch(ProbedJob) AttemptProbe
}

// ProbedJob is the job of an attempt.
type ProbedJob struct {
	Queue, Kind, ID string
	Token           string // it tells the job from all others
	kafka.TopicPartition
	Offset int64
}

// AttemptProbe follows one attempt.
type AttemptProbe interface {
	// Enter precedes a call. isInOrder says that it is on the handler's own goroutine, outside any step. repairs changes when an
	// operator has had the job take another way.
	Enter(call string, isInOrder bool, repairs int64)
	// RunStep takes the place of a step's function.
	RunStep(call string, fn func() error) error
	// Leave follows a call outside any step that has saved a note, and reports whether the attempt has to end for a replay. record
	// keeps what the job remembers now.
	Leave(call string, record func() Replay) (mustReplay bool)
	// BeginNextRound precedes a Finish with a next round, which does not get the job's undos. leftUndos reads their names.
	BeginNextRound(leftUndos func() []string)
	// End gets what becomes of the job.
	End(err error)
}

// Replay runs a handler on what its job has remembered, without an effect. It returns the calls that are in order. hasEnded says that
// the handler has succeeded after those.
type Replay func() (calls []string, hasEnded bool)
