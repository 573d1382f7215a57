package client

import "github.com/runnelmq/runnel/internal/kafka"

// StepProbe lets package streamtest watch and disturb the workflows of package job. It is safe for concurrent use, as are its results.
// A call is named like its note; see callnote.CallOf.
type StepProbe interface {
	// Watch returns the probe for one attempt at a job. It is called before the handler.
	Watch(ProbedJob) AttemptProbe
}

// ProbedJob is the job of an attempt.
type ProbedJob struct {
	Queue, Kind, ID string
	Token           string // it tells the job from all others
	kafka.TopicPartition
	Offset int64
}

// AttemptProbe observes one attempt.
type AttemptProbe interface {
	// Enter reports that the workflow is about to make a call. isInOrder says that the call is on the handler's own goroutine,
	// outside any step. repairs changes when an operator has made the job take another path.
	Enter(call string, isInOrder bool, repairs int64)
	// RunStep is called in place of a step's function fn.
	RunStep(call string, fn func() error) error
	// Leave reports that a call outside any step has saved a note. It returns whether the attempt has to end, so that the
	// workflow is replayed. record takes a snapshot of what the job remembers now.
	Leave(call string, record func() Replay) (mustReplay bool)
	// BeginNextRound reports that the handler is about to Finish with a next round, which does not inherit the job's undos.
	// leftUndos reads the names of these undos.
	BeginNextRound(leftUndos func() []string)
	// End reports the result of the attempt.
	End(err error)
}

// Replay runs a handler against what its job has remembered, without side effects. It returns the calls that are in order (see
// AttemptProbe.Enter). hasEnded says that the handler has succeeded after these calls.
type Replay func() (calls []string, hasEnded bool)
