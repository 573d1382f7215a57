package streamtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// stepProbe implements client.StepProbe for one run.
type stepProbe struct {
	run   *tortureRun
	fault stepFault
	// isLearning says that it is the first run.
	isLearning bool

	mu      sync.Mutex
	calls   []kindCall // that the workload has made, each once
	replays map[kindCall]lateReplay
	asked   map[string]askedCalls // by the token of a job
	victim  *client.ProbedJob     // that has the fault; nil: none has come to it yet
	isOver  bool                  // the fault has no further part

	leftUndo map[string]string // by kind, the name of an undo that one of its rounds has left behind

	deathsAfterRevival int       // of the victim
	lastWake           time.Time // the latest end of a Sleep
}

// askedCalls is the calls in order of the attempt that has got furthest.
type askedCalls struct {
	calls   []string
	repairs int64
}

// lateReplay is a job after a call, and the calls that have led there.
type lateReplay struct {
	job    client.ProbedJob
	calls  []string
	replay client.Replay
}

func newStepProbe(r *tortureRun, fault stepFault) *stepProbe {
	isLearning := fault.name == "" && r.seed%stepModulus == 0
	return &stepProbe{
		run: r, fault: fault, isLearning: isLearning, replays: map[kindCall]lateReplay{}, asked: map[string]askedCalls{},
		leftUndo: map[string]string{},
	}
}

func (s *stepProbe) hasStruck() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.victim != nil
}

// maxSleep limits how long a program is kept running for workflows that sleep. Some sleep again and again for ever.
const maxSleep = 32 * 24 * time.Hour

// busyUntil returns when the last workflow wakes, unless that is too long after the start of a program. s may be nil.
func (s *stepProbe) busyUntil(began time.Time) time.Time {
	if s == nil {
		return time.Time{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lastWake.Sub(began) > maxSleep {
		return time.Time{}
	}
	return s.lastWake
}

func (s *stepProbe) Watch(job client.ProbedJob) client.AttemptProbe {
	return &attemptProbe{stepProbe: s, job: job, instance: s.run.current.Load()}
}

// attemptProbe implements client.AttemptProbe.
type attemptProbe struct {
	*stepProbe
	job      client.ProbedJob
	instance *instance
	inOrder  []string // stepProbe.mu guards it
}

// lock takes mu, unless the attempt belongs to a process that has crashed.
func (a *attemptProbe) lock() bool {
	if a.instance.halted.Load() {
		return false
	}
	a.mu.Lock()
	return true
}

func (a *attemptProbe) isFirstWorkload() bool { return a.instance == a.run.first.instance.Load() }

func (a *attemptProbe) Enter(call string, isInOrder bool, repairs int64) {
	if !a.lock() {
		return
	}
	defer a.mu.Unlock()
	at := kindCall{a.job.Kind, call}
	if a.isLearning && a.isFirstWorkload() && len(a.calls) <= maxSteps && !slices.Contains(a.calls, at) {
		a.calls = append(a.calls, at)
	}
	// A handler may call a Step again that has failed.
	if !isInOrder || (len(a.inOrder) > 0 && a.inOrder[len(a.inOrder)-1] == call) {
		return
	}

	a.inOrder = append(a.inOrder, call)
	before := a.asked[a.job.Token]
	if i := len(a.inOrder) - 1; before.repairs == repairs && i < len(before.calls) {
		if before.calls[i] == call {
			return
		}
		a.failReplay("a replay", a.job, before.calls, a.inOrder)
	}
	a.asked[a.job.Token] = askedCalls{a.inOrder, repairs}
}

func (s *stepProbe) failReplay(replay string, job client.ProbedJob, before, now []string) {
	s.run.fail(fmt.Sprintf("%s of job %q of kind %q asks for other calls than the attempt before\nbefore: %q\nreplay: %q\n"+
		"What a handler does between its calls must follow from its arguments and from what those calls have returned.",
		replay, job.ID, job.Kind, before, now))
}

// strikes reports whether the run's fault comes at this call now.
func (a *attemptProbe) strikes(call string) bool {
	if !a.lock() {
		return false
	}
	defer a.mu.Unlock()
	switch {
	case a.isOver || a.fault.at != kindCall{a.job.Kind, call}:
		return false
	case a.victim != nil:
		return a.fault.name == faultLastingFailure && a.victim.Token == a.job.Token
	case !a.isFirstWorkload():
		return false
	}
	a.victim = &a.job
	return true
}

var errStepFault = errors.New("streamtest: a fault of WithStepFaults")

func (a *attemptProbe) RunStep(call string, fn func() error) error {
	workload := a.run.first
	switch name := a.fault.name; {
	case name == faultFailure && a.strikes(call):
		return stream.RetryAfter(time.Millisecond, errStepFault)
	case name == faultLastingFailure && a.strikes(call):
		workload.faulted.Store(true)
		return stream.Reject(errStepFault)
	}

	err := fn()
	switch name := a.fault.name; {
	case err != nil:
	case name == faultCancel && a.strikes(call):
		a.cancelWorkflow()
	case name == faultPowerCut && a.strikes(call):
		workload.crashNow(fmt.Sprintf("in %v", a.fault.at))
	}
	return err
}

func (a *attemptProbe) Leave(call string, record func() client.Replay) (mustReplay bool) {
	switch verb, _ := callnote.Split(call); {
	case a.isLearning:
		a.keepForLater(call, record)
	case a.fault.name == faultReplay:
		return a.strikes(call)
	case a.fault.name == faultCancel && verb != callnote.Step && a.strikes(call):
		a.cancelWorkflow()
	case a.fault.name == faultFailure && a.lock():
		defer a.mu.Unlock()
		mustReplay = !a.isOver && a.victim != nil && a.victim.Token == a.job.Token && call != a.fault.at.call
		a.isOver = a.isOver || mustReplay
	}
	return mustReplay
}

func (a *attemptProbe) BeginNextRound(leftUndos func() []string) {
	if !a.isLearning {
		return
	}
	undos := leftUndos()
	if len(undos) > 0 && a.lock() {
		defer a.mu.Unlock()
		a.leftUndo[a.job.Kind] = cmp.Or(a.leftUndo[a.job.Kind], undos[0])
	}
}

func (a *attemptProbe) End(err error) {
	if !a.lock() {
		return
	}
	defer a.mu.Unlock()
	if before := a.asked[a.job.Token].calls; err == nil && len(a.inOrder) < len(before) {
		a.failReplay("a replay", a.job, before, a.inOrder)
	}
	isAsleep := len(a.inOrder) > 0 && strings.HasPrefix(a.inOrder[len(a.inOrder)-1], callnote.Name(callnote.Sleep, ""))
	if wait, ok := errors.AsType[*kafka.Delayed](err); ok && isAsleep && wait.Until.After(a.lastWake) {
		a.lastWake = wait.Until
	}
	if stream.IsRejection(err) && a.fault.name == faultLastingFailure && a.victim != nil {
		if a.isOver && a.victim.Token == a.job.Token {
			a.deathsAfterRevival++
		}
		time.AfterFunc(time.Second, a.reviveWorkflow)
	}
}

// keepForLater records the first job that has saved a call, for replayLater.
func (a *attemptProbe) keepForLater(call string, record func() client.Replay) {
	if !a.lock() {
		return
	}
	at := kindCall{a.job.Kind, call}
	_, isKept := a.replays[at]
	isWanted := !isKept && len(a.replays) < maxFaultedCalls
	calls := slices.Clone(a.inOrder)
	a.mu.Unlock()
	if !isWanted {
		return
	}
	if replay := record(); replay != nil && a.lock() {
		a.replays[at] = lateReplay{a.job, calls, replay}
		a.mu.Unlock()
	}
}

// laterTimes are the delays of the late replays. Virtual time begins on a Saturday at midnight, and these delays change the minute, the
// hour, the weekday and the year.
var laterTimes = []time.Duration{13*time.Hour + 37*time.Minute + 11*time.Second, 54 * time.Hour, 400 * 24 * time.Hour}

// replayLater replays the recorded workflows after each of laterTimes, and fails the run if a replay makes other calls. Call it when the
// run's engine has stopped, so that the time that it lets pass disturbs nothing.
func (s *stepProbe) replayLater() {
	began := time.Now()
	for _, later := range laterTimes {
		time.Sleep(later - time.Since(began))
		for _, at := range s.calls {
			kept, ok := s.replays[at]
			if !ok {
				continue
			}
			calls, hasEnded := kept.replay()
			n := min(len(calls), len(kept.calls))
			if !slices.Equal(calls[:n], kept.calls[:n]) || (hasEnded && n < len(kept.calls)) {
				s.failReplay(fmt.Sprintf("a replay %v after %v", later, at), kept.job, kept.calls, calls)
				return
			}
		}
	}
}

// lineage returns a job and those above it, as far as they are open or dead. above is the event that names the parent of the last job in
// line, or zero if that job has no parent.
func lineage(jobs *stream.Jobs, job *client.ProbedJob) (line []stream.Job, above stream.JobEvent) {
	at := stream.Record{Topic: job.Topic, Partition: job.Partition, Offset: job.Offset}
	for at.Topic != "" {
		found, ok := first(jobs.List(context.Background(), filterOf(stream.Job{Record: at})))
		if !ok {
			break
		}
		line = append(line, found)
		above, _ = first(jobs.Timeline(context.Background(), found))
		if above.Kind != jobtable.EventParent {
			above = stream.JobEvent{}
		}
		at = stream.Record{Topic: above.Topic, Partition: above.Partition, Offset: above.Offset}
	}
	return line, above
}

// first returns the first item of a list. Errors come only at the crash.
func first[T any](list iter.Seq2[T, error]) (item T, ok bool) {
	for item, err := range list {
		return item, err == nil
	}
	return item, false
}

func filterOf(job stream.Job) stream.JobFilter {
	return stream.JobFilter{Topic: job.Topic, Partition: &job.Partition, Offset: &job.Offset}
}

// cancelWorkflow cancels the topmost job above the attempt's, unless that is an undo, or is left over from a workflow that has ended.
func (a *attemptProbe) cancelWorkflow() {
	jobs := a.instance.eng.Jobs(a.job.Queue)
	if line, above := lineage(jobs, &a.job); len(line) > 0 && above.Kind == "" {
		a.run.first.faulted.Store(true)
		_, _ = jobs.CancelTree(context.Background(), filterOf(line[len(line)-1])) // it fails only at the crash
	}
}

// reviveWorkflow removes the cause of a lasting failure and brings the workflow back, once the whole workflow has died of the failure. If
// it dies again, as after a failure that a step on another goroutine has gone past, the operator cancels it.
func (s *stepProbe) reviveWorkflow() {
	s.mu.Lock()
	victim := s.victim
	s.mu.Unlock()
	if victim == nil || s.fault.name != faultLastingFailure {
		return
	}
	jobs := s.run.current.Load().eng.Jobs(victim.Queue)
	line, above := lineage(jobs, victim)
	isHandled := above.Name != "" // a parent has gone on without its dead child
	if len(line) == 0 || line[len(line)-1].State != stream.JobDead || isHandled {
		return
	}

	s.mu.Lock()
	s.isOver = true
	hasDiedAgain := s.deathsAfterRevival > 0
	s.mu.Unlock()
	if hasDiedAgain {
		_, _ = jobs.CancelTree(context.Background(), filterOf(line[len(line)-1])) // it fails only at the crash
		return
	}
	for _, job := range line {
		dead := filterOf(job)
		dead.States = []stream.JobState{stream.JobDead}
		_, _ = jobs.RunNow(context.Background(), dead) // it fails only at the crash, after which reviveWorkflow is called again
	}
}
