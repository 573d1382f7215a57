package ops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/stream"
)

// maxClauses bounds the chain of jobs in a summary.
const maxClauses = 6

// summarizer says what a job waits for. Its methods return the part of a sentence after the job's name, such as "waits for a worker".
type summarizer struct {
	*relatives
	now   int64
	depth int // of the job that it is at
}

// summarize returns one sentence on what a job waits for. If that is another job, the sentence continues with what that job waits for,
// and so on. Among several such chains it prefers one that ends at a failure.
func summarize(ctx context.Context, r *relatives, job *tracedJob, now int64, holdsUndos bool) Sentence {
	s := summarizer{relatives: r, now: now}
	opening := "This job "
	if holdsUndos {
		opening = "This job holds undos beyond its deadline, which run only if you cancel it. It "
	}
	return say(opening).then(s.describe(ctx, job)).complete()
}

func (s summarizer) describe(ctx context.Context, job *tracedJob) Sentence {
	switch job.State {
	case stream.JobReady:
		return s.ready(job)
	case stream.JobInWork:
		return s.inWork(job)
	case stream.JobRetrying:
		return s.retrying(job)
	case stream.JobHeld:
		return s.held(ctx, job)
	case stream.JobDead:
		return s.dead(ctx, job)
	case stream.JobFinished:
		return s.finished(ctx, job)
	}
	if job.Suspended {
		return s.suspended(ctx, job)
	}
	return say("waits for its time, and starts" + s.ahead(job.Due))
}

// which returns a clause that names the job that an event points to, and continues with what that job waits for.
func (s summarizer) which(ctx context.Context, e *Event) Sentence {
	var job *tracedJob
	if s.depth < maxClauses {
		job = s.get(ctx, e.Job)
	}
	named := Sentence{}.job(e.Name, s.refTo(e))
	switch {
	case job != nil:
		s.depth++
		return named.words(", which ").then(s.describe(ctx, job))
	case e.Outcome == jobtable.OutcomeDead:
		return named.words(", which is dead").failure(e.Error)
	}
	return named
}

// when returns a relative time with a space before it, or "" if there is no time.
func (s summarizer) when(ms *int64) string {
	if ms == nil || *ms == 0 {
		return ""
	}
	text := notation.FormatRelative(*ms, s.now)
	if text == "now" && *ms <= s.now {
		return " just now"
	}
	return " " + text
}

// ahead is like when, for a time that the job waits for. A time that has passed becomes "in a moment", since the queue may not have
// noticed it yet.
func (s summarizer) ahead(ms *int64) string {
	if ms != nil && *ms < s.now+1000 {
		return " in a moment"
	}
	return s.when(ms)
}

func (s summarizer) ready(job *tracedJob) Sentence {
	switch {
	case s.info.Paused:
		return say("is ready, but its queue is paused")
	case s.info.Open == 0:
		return say("is ready, but its queue has no workers")
	case len(job.Kind()) > 0 && len(s.info.Kinds) > 0 && !s.hasWorkerOf(string(job.Kind())):
		return say("waits for a worker that runs its kind ").name(Text(job.Kind())).words("; none does, so it fails after an hour")
	}
	return say("waits for a free worker")
}

func (s summarizer) hasWorkerOf(kind string) bool {
	for _, kinds := range s.info.Kinds {
		if slices.Contains(kinds, kind) {
			return true
		}
	}
	return false
}

func (s summarizer) inWork(job *tracedJob) Sentence {
	if step := job.last(callnote.Step, jobtable.OutcomeRunning); step != nil {
		return say("is in work on the step ").name(step.Name).words(", begun" + s.when(&step.Time))
	}
	if attempt := job.last(jobtable.EventAttempt, jobtable.OutcomeRunning); attempt != nil {
		return say(fmt.Sprintf("is in work on attempt %d, begun%s", attempt.Count, s.when(&attempt.Time)))
	}
	return say("is in work")
}

// lastError returns the error of the step that the job is going to retry, or else the error of the job's last attempt.
func (j *tracedJob) lastError() Text {
	if step := j.last(callnote.Step, jobtable.OutcomeWaiting); step != nil {
		return step.Error
	}
	return Text(j.LastError)
}

func (s summarizer) retrying(job *tracedJob) Sentence {
	step := job.last(callnote.Step, jobtable.OutcomeWaiting)
	switch attempt := job.last(jobtable.EventAttempt); {
	case step != nil && step.Error == "":
		return say("has put off the step ").name(step.Name).words(", and continues" + s.ahead(job.Due))
	case step != nil:
		rest := fmt.Sprintf(" again%s, after %s", s.ahead(job.Due), count(step.Count, "failed attempt"))
		return say("tries the step ").name(step.Name).words(rest).failure(step.Error)
	case attempt != nil && attempt.Outcome == jobtable.OutcomeSnoozed:
		return say("has put itself off, and continues" + s.ahead(job.Due))
	}
	return say(fmt.Sprintf("tries again%s, after %s", s.ahead(job.Due), count(job.Attempts, "failed attempt"))).failure(job.lastError())
}

func (s summarizer) held(ctx context.Context, job *tracedJob) Sentence {
	holders := s.holdersOfKey(ctx, job)
	switch {
	case s.info.RatePerKey > 0 && (s.info.PerKey <= 0 || len(holders) < s.info.PerKey):
		return say(fmt.Sprintf("waits for its turn, since its queue limits the starts for each key to %v a second", s.info.RatePerKey))
	case len(holders) == 0:
		return say("waits for an earlier job of its key")
	}
	return say("waits for its key, held by ").then(s.firstFailing(ctx, holders))
}

// holdersOfKey returns the jobs that have the slots of a job's key, as events that point to them.
func (s summarizer) holdersOfKey(ctx context.Context, job *tracedJob) (holders []*Event) {
	// Ready and scheduled jobs come last, since there may be many, and the record of each has to be read.
	for _, state := range []stream.JobState{stream.JobInWork, stream.JobRetrying, stream.JobReady, stream.JobScheduled} {
		filter := stream.JobFilter{States: []stream.JobState{state}, Key: job.Record.Key, Topic: job.Topic, Partition: &job.Record.Partition}
		if len(holders) >= s.info.PerKey {
			break
		}
		for holder, err := range s.jobs(s.queue).List(ctx, filter) {
			if err != nil {
				break
			}
			// Of the scheduled jobs, only a retry that has been rescheduled has a slot.
			hasFailed := holder.Attempts > 0 || holder.LastError != ""
			if state == stream.JobScheduled && (!hasFailed || holder.Suspended) {
				continue
			}
			holders = append(holders, &Event{Outcome: jobtable.OutcomeWaiting, Job: new(jobOf(&holder)).Ref()})
			if len(holders) == s.info.PerKey {
				break
			}
		}
	}
	return holders
}

// firstFailing returns the clause of which for the first of the jobs that leads to a failure. If none does, it returns the clause for
// the first job.
func (s summarizer) firstFailing(ctx context.Context, jobs []*Event) (first Sentence) {
	for i, e := range jobs {
		sentence := s.which(ctx, e)
		if sentence.IsFailure && e.Job != nil {
			s.isFailing[e.Job.place()] = true
			return sentence
		}
		if i == 0 {
			first = sentence
		}
	}
	return first
}

func (s summarizer) suspended(ctx context.Context, job *tracedJob) Sentence {
	call := job.waitingCall()
	open := job.eventsOf(jobtable.EventChild, jobtable.OutcomeWaiting)
	switch {
	case len(open) > 0 && (call == nil || call.Kind == callnote.All):
		return s.waitingForChildren(ctx, job, open)
	case call == nil:
		return s.withoutCall(ctx, job)
	case call.Kind == callnote.All:
		return say("waits for its children")
	case call.Kind == callnote.Sleep:
		return say("is in the sleep ").name(call.Name).words(", and wakes" + s.ahead(&call.Until))
	}

	sentence := say("waits for the signal ").name(call.Name)
	if call.Kind == callnote.Receive {
		sentence = say("waits for a message in the box ").name(call.Box)
	}
	if call.Until == 0 {
		return sentence
	}
	return sentence.words(", and gives up" + s.ahead(&call.Until))
}

// waitingCall returns the last call that has suspended the job, or nil.
func (j *tracedJob) waitingCall() *Event {
	for i, e := range slices.Backward(j.events) {
		switch e.Kind {
		case callnote.Sleep, callnote.Await, callnote.Receive, callnote.All:
			if e.Outcome == jobtable.OutcomeWaiting {
				return &j.events[i]
			}
		}
	}
	return nil
}

func (s summarizer) waitingForChildren(ctx context.Context, job *tracedJob, open []*Event) Sentence {
	sentence := say("waits for its child ")
	all, waiting, err := s.CountChildren(ctx, string(s.queue), job.Ref().place())
	if err == nil && waiting > 1 {
		sentence = say(fmt.Sprintf("waits for %d of its %d children, among them ", waiting, all))
	}
	sentence = sentence.then(s.firstFailing(ctx, open))
	if dead := job.last(jobtable.EventChild, jobtable.OutcomeDead); dead != nil && !sentence.IsFailure {
		return sentence.words("; also see ").then(s.which(ctx, dead))
	}
	return sentence
}

// withoutCall describes a job that is suspended, but not in a call of package job. Either its queue has suspended it, or a handler
// that does not use that package.
func (s summarizer) withoutCall(ctx context.Context, job *tracedJob) Sentence {
	if earlier := s.earlierJobBeingUndone(ctx, job); earlier != nil {
		return say("waits for the undos of the earlier job ").then(s.which(ctx, earlier))
	}
	if job.ID != "" && job.Kind() != nil && job.Started == nil && job.last(jobtable.EventAttempt) == nil { // so it cannot have suspended itself
		return say("waits until an earlier job of its id has been undone. The history does not have that job, " +
			"so look for its undo among the dead and the retrying jobs")
	}
	sentence := say("is suspended until a signal wakes it")
	if job.ID != "" { // that job may have left the history
		sentence = sentence.words(", or until an earlier job of its id has been undone")
	}
	if job.Due == nil {
		return sentence
	}
	return sentence.words(", and looks again" + s.ahead(job.Due))
}

// earlierJobBeingUndone looks for a finished job with the same id that still has undos left. It returns an event that points to that
// job, or nil.
func (s summarizer) earlierJobBeingUndone(ctx context.Context, job *tracedJob) *Event {
	if job.ID == "" {
		return nil
	}
	for found, err := range s.jobs(s.queue).List(ctx, stream.JobFilter{ID: string(job.ID), States: []stream.JobState{stream.JobFinished}}) {
		if err != nil || s.isIncomplete {
			break
		}
		ref := new(jobOf(&found)).Ref()
		if earlier := s.get(ctx, ref); earlier != nil && s.isBeingUndone(ctx, earlier) {
			return &Event{Job: ref}
		}
	}
	return nil
}

func (s summarizer) dead(ctx context.Context, job *tracedJob) Sentence {
	sentence := say("died" + s.when(job.Ended))
	switch call := job.lastCall(); {
	case call == nil:
	// The handler may have coped with the failure of a step, and died of something else.
	case call.Kind == callnote.Step && call.Outcome == jobtable.OutcomeFailed && isPartOf(call.Error, job.LastError):
		return sentence.words(" in the step ").name(call.Name).words(", after " + count(call.Count, "attempt")).failure(call.Error)
	case call.Kind == callnote.All:
		if child := job.last(jobtable.EventChild, jobtable.OutcomeDead); child != nil {
			return sentence.words(" after its child ").then(s.which(ctx, child))
		}
	}
	if job.Attempts > 0 {
		sentence = sentence.words(", after " + count(job.Attempts, "attempt"))
	}
	return sentence.failure(Text(job.LastError))
}

// isPartOf reports whether err contains cause. It compares only the beginning of cause, since both texts may have been cut.
func isPartOf(cause Text, err string) bool {
	return strings.Contains(err, string(cause[:min(len(cause), 64)]))
}

// lastCall returns the last call of package job that the job still has, or nil.
func (j *tracedJob) lastCall() *Event {
	events := j.presentRound()
	for i, e := range slices.Backward(events) {
		if e.isCall() {
			return &events[i]
		}
	}
	return nil
}

func (s summarizer) finished(ctx context.Context, job *tracedJob) Sentence {
	if job.Outcome != stream.JobCancelled && job.Outcome != stream.JobReplaced {
		return say(job.Word() + s.when(job.Ended))
	}
	sentence := say("was " + job.Word() + s.when(job.Ended))
	for _, kind := range []string{jobtable.EventChange, jobtable.EventAttempt} {
		if e := job.last(kind, jobtable.OutcomeCancelled); e != nil && e.Error != "" {
			sentence = sentence.words(" (").name(e.Error).words(")")
			break
		}
	}

	undos := job.undosLeft()
	if len(undos) > 0 && undos[0].Job != nil {
		if len(undos) > 1 {
			return sentence.words(", and has " + count(len(undos)-1, "undo") + " held back by the undo ").then(s.which(ctx, undos[0]))
		}
		return sentence.words(", and waits for the undo ").then(s.which(ctx, undos[0]))
	}
	if child := s.endingChild(ctx, job); child != nil {
		return sentence.words(", and waits for the end of its child ").then(s.which(ctx, child))
	}
	switch {
	case len(undos) > 0 && s.info.Open == 0:
		return sentence.words(", and its undos wait for a worker")
	case len(undos) > 0:
		return sentence.words(", and its undos begin when its handler has ended")
	}
	return sentence
}

// undosLeft returns the job's undos that have not run or are dead, in their order.
func (j *tracedJob) undosLeft() []*Event {
	return j.eventsOf(jobtable.EventUndoJob, jobtable.OutcomeWaiting, jobtable.OutcomeDead)
}

// isBeingUndone reports whether a finished job, or one of its cancelled descendants, has undos left.
func (s summarizer) isBeingUndone(ctx context.Context, job *tracedJob) bool {
	return len(job.undosLeft()) > 0 || s.endingChild(ctx, job) != nil
}

// endingChild returns a cancelled child that has not reported its end because its undos are unfinished. It returns nil if there is none.
func (s summarizer) endingChild(ctx context.Context, job *tracedJob) *Event {
	if s.depth++; s.depth > maxClauses {
		return nil
	}
	for _, e := range job.eventsOf(jobtable.EventChild, jobtable.OutcomeWaiting) {
		child := s.get(ctx, e.Job)
		if child != nil && child.State == stream.JobFinished && s.isBeingUndone(ctx, child) {
			return e
		}
	}
	return nil
}
