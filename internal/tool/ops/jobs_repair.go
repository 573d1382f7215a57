package ops

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// RepairJob changes one job, and PlanRepairJob only says what that would do. A repair that is not possible, or that would change
// nothing, is stream.ErrInvalidConfig.
var (
	RepairJob     = defineOnJobs("queues.repair", Write, repairJob)
	PlanRepairJob = defineOnJobs("queues.plan_repair", ReadAll, planRepairJob)
)

// Action is what a repair does.
type Action string

// The actions. The comment beside an action says what RepairRequest.Name names for it.
const (
	ActionRun           Action = "run"
	ActionRunTree       Action = "run-tree"
	ActionRetryStep     Action = "retry-step"
	ActionCancel        Action = "cancel"
	ActionCancelTree    Action = "cancel-tree"
	ActionSignal        Action = "signal"         // the signal's
	ActionSend          Action = "send"           // the box's
	ActionRemoveSignal  Action = "remove-signal"  // the signal's
	ActionRemoveMessage Action = "remove-message" // the box's
	ActionRewind        Action = "rewind"         // the step's
	ActionEndSleep      Action = "end-sleep"      // the sleep's; "": the one that the job is in
)

// revives reports whether the action brings a dead job back.
func (a Action) revives() bool {
	return a == ActionRun || a == ActionRunTree || a == ActionRetryStep || a == ActionRewind
}

// RepairRequest is the request of RepairJob and PlanRepairJob.
type RepairRequest struct {
	OneJob
	Action Action `json:"action"`
	// State, if it is set, makes the repair fail if the job is in another state by now.
	State stream.JobState `json:"state,omitzero"`
	Name  Text            `json:"name,omitzero"`
	// Value is the value of a signal or a message. A plan does not need it.
	Value []byte `json:"value,omitzero"`
	// Key is the key of a message to send, and Message is the number of a message to remove.
	Key       Text  `json:"key,omitzero"`
	Message   int64 `json:"message,omitzero"`
	SkipsUndo bool  `json:"skips_undo,omitzero"`
	// DropsSignals makes a rewind also remove the signals that the dropped calls have received.
	DropsSignals bool `json:"drops_signals,omitzero"`
	// Confirmed, if it is set, is the Digest of a plan. The repair is refused with OtherEffects if its effects are no longer those.
	Confirmed string `json:"confirmed,omitzero"`
}

// Repaired is the result of RepairJob and PlanRepairJob.
type Repaired struct {
	Group  Text    `json:"group"`
	Job    *JobRef `json:"job"`
	Action Action  `json:"action"`
	// Effects are sentences that say what happens. They contain no job ids, since the page may have to hide ids.
	Effects []string `json:"effects"`
	// Jobs counts the jobs that have changed.
	Jobs     int  `json:"jobs,omitzero"`
	HasUndos bool `json:"has_undos,omitzero"`
	// HasDeadDescendants says that ActionRunTree would bring back more than ActionRun does.
	HasDeadDescendants bool `json:"has_dead_descendants,omitzero"`
	// HasSignals says that a rewind drops calls that have received signals.
	HasSignals bool `json:"has_signals,omitzero"`
	Executed   bool `json:"executed"`
}

// Digest returns a short text that changes with the effects.
func (r *Repaired) Digest() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", r.Effects)))
}

// OtherEffects is the Reason for a repair that would not do what has been confirmed.
const OtherEffects = "the job has moved on, so the change would now have other effects"

// repair is one requested repair. It has a method for each action, which checks that the action is possible, describes its effects,
// and returns the function that applies it.
type repair struct {
	*relatives
	req    RepairRequest
	job    *tracedJob
	result Repaired

	mayHaveMoreUndos bool // than the timelines list
}

// applyFunc does a repair, and returns how many jobs it has changed.
type applyFunc func(context.Context) (jobs int, _ error)

var repairs = map[Action]func(*repair, context.Context) (applyFunc, error){
	ActionRun: (*repair).run, ActionRunTree: (*repair).runTree,
	ActionCancel: (*repair).cancel, ActionCancelTree: (*repair).cancel,
	ActionSignal: (*repair).signal, ActionSend: (*repair).send,
	ActionRemoveSignal: (*repair).removeSignal, ActionRemoveMessage: (*repair).removeMessage,
	ActionRewind: (*repair).rewind, ActionRetryStep: (*repair).retryStep, ActionEndSleep: (*repair).endSleep,
}

func refusal(format string, args ...any) error {
	return fmt.Errorf("%w: %s", stream.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

// Reason returns why a repair or a run has been refused, or "" for any other error.
func Reason(err error) string {
	if !errors.Is(err, stream.ErrInvalidConfig) {
		return ""
	}
	return strings.Replace(err.Error(), stream.ErrInvalidConfig.Error()+": ", "", 1)
}

func prepareRepair(ctx context.Context, b backendClient, req RepairRequest) (Repaired, applyFunc, error) {
	prepare := repairs[req.Action]
	if prepare == nil {
		return Repaired{}, nil, fmt.Errorf("%w: this Runnel does not know the repair %.40q", stream.ErrUnsupported, req.Action)
	}
	job, relatives, err := trace(ctx, b, req.OneJob)
	switch {
	case err != nil:
		return Repaired{}, nil, err
	case job.State == stream.JobFinished:
		return Repaired{}, nil, refusal("the job is finished")
	case req.State != 0 && req.State != job.State:
		return Repaired{}, nil, refusal("the job's state has changed, and it is %s now", job.Word())
	}
	r := &repair{relatives: relatives, req: req, job: job, result: Repaired{Group: req.Group, Job: job.Ref(), Action: req.Action}}
	if req.Action.revives() && r.isRepeat(ctx) {
		r.effectf("Another job of its id has succeeded since, so the work is done twice.")
	}
	if req.Action.revives() && r.hasDeadTwin(ctx) {
		r.effectf("Another job of its id is dead too. Bring back only one of them, and cancel the other.")
	}
	apply, err := prepare(r, ctx)
	return r.result, apply, err
}

func planRepairJob(ctx context.Context, b backendClient, req RepairRequest, out Out[Repaired]) error {
	result, _, err := prepareRepair(ctx, b, req)
	if err != nil {
		return err
	}
	return out.Send(result)
}

func repairJob(ctx context.Context, b backendClient, req RepairRequest, out Out[Repaired]) error {
	result, apply, err := prepareRepair(ctx, b, req)
	if err != nil {
		return err
	}
	if req.Confirmed != "" && req.Confirmed != result.Digest() {
		return refusal(OtherEffects)
	}
	if result.Jobs, err = apply(ctx); err != nil {
		return err
	}
	if result.Jobs == 0 {
		return refusal("the job's state has changed meanwhile")
	}
	result.Executed = true
	return out.Send(result)
}

func (r *repair) effectf(format string, args ...any) {
	r.result.Effects = append(r.result.Effects, fmt.Sprintf(format, args...))
}

func quoted(name Text) string {
	text := kafka.Printable(string(name))
	if text != string(name) {
		return text
	}
	return `"` + text + `"`
}

// listed returns the first 20 names, quoted and in their order, and the number of the others.
func listed(names []Text) string { return listedUpTo(20, names) }

func listedUpTo(most int, names []Text) string {
	var texts []string
	for _, name := range names[:min(len(names), most)] {
		texts = append(texts, quoted(name))
	}
	if len(names) > most {
		texts = append(texts, fmt.Sprintf("and %d more", len(names)-most))
	}
	return strings.Join(texts, ", ")
}

// change returns a function that applies a change to the job. If the request names a state, the job changes only if it is still in
// that state.
func (r *repair) change(change backend.Change) applyFunc {
	filter := filterAt(r.result.Job.place())
	if r.req.State != 0 {
		filter.States = []stream.JobState{r.req.State}
	}
	return func(ctx context.Context) (int, error) {
		return r.ChangeJobs(ctx, string(r.queue), change, filter, time.Time{})
	}
}

// noteWhenItRuns adds an effect if the job cannot run yet, because its queue is paused or has no workers.
func (r *repair) noteWhenItRuns() {
	switch {
	case r.info.Paused:
		r.effectf("The queue is paused, so the job runs only when that is resumed.")
	case r.info.Open == 0:
		r.effectf("The queue has no workers now, so the job runs only when one has come.")
	}
}

func (r *repair) run(ctx context.Context) (applyFunc, error) {
	switch job := r.job; {
	case job.IgnoresRunNow():
		return nil, refusal("the job would only wait again; end its sleep, or send what it waits for")
	case !slices.Contains(runNowChange.states, job.State):
		return nil, refusal("the job is %s, and does not wait for a time", job.Word())
	case job.State == stream.JobDead:
		if err := r.checkRevival(ctx); err != nil {
			return nil, err
		}
		r.effectf("The job begins again with its first attempt. Steps that have succeeded do not run again.")
		if job.needsStepRetry() {
			r.effectf("Nor does the step that it has died of, so it is likely to die again. Retry the step instead.")
		} else if call := job.lastCall(); job.HasDiedOfStep() && call != nil && call.Outcome != jobtable.OutcomeFailed {
			r.effectf("If the handler had continued after the step that it has died of, that does not run again either. Then retry the step instead.")
		}
		r.warnOfLateUndosAfterRun(ctx)
		r.offerDescendants(ctx)
	default:
		r.effectf("The job starts as soon as a worker and its key are free.")
	}
	r.noteWhenItRuns()
	return r.change(backend.RunNow), nil
}

// checkRevival refuses a dead job that RunNow would finish instead of bringing it back.
func (r *repair) checkRevival(ctx context.Context) error {
	return cmp.Or(r.checkHasItsID(ctx), r.checkDeadline())
}

// checkDeadline refuses to bring back a dead job whose deadline has passed.
func (r *repair) checkDeadline() error {
	if r.job.isDeadBeyondDeadline(r.now().UnixMilli()) {
		return refusal("the job's deadline has passed, so it would only be cancelled, and its undos would run")
	}
	return nil
}

// checkHasItsID refuses a dead job whose id now belongs to an open job, since anything that is addressed by id would reach the open
// job. For a signal or a message, it also refuses if the later job has ended.
func (r *repair) checkHasItsID(ctx context.Context) error {
	if r.job.ID == "" {
		return nil
	}
	holder, err := r.jobs(r.queue).Get(ctx, string(r.job.ID))
	isTaken := err == nil && placeOf(&holder) != r.job.Ref().place()
	reachesHolder := r.req.Action == ActionSignal || r.req.Action == ActionSend || holder.Outcome == 0
	if isTaken && reachesHolder {
		return refusal("a later job has the id of this one")
	}
	return err
}

// checkReachable refuses a job that no signal or message can reach.
func (r *repair) checkReachable(ctx context.Context) error {
	if r.job.ID == "" {
		return refusal("the job has no id, so nothing can be sent to it")
	}
	return r.checkHasItsID(ctx)
}

// checkLetter refuses a signal or a message that the job could not read.
func (r *repair) checkLetter(needsJSON bool) error {
	switch {
	case r.req.Name == "":
		return refusal("the name is missing")
	case needsJSON && !json.Valid(r.req.Value):
		return refusal(`the value has to be JSON, such as true, "yes" or {}`)
	}
	return nil
}

// noteIfDead adds the effect that a dead job stays dead. An action that does not bring a job back calls it after adding its own effects.
func (r *repair) noteIfDead() {
	if r.job.State == stream.JobDead {
		r.effectf("The job stays dead until it is run again.")
	}
}

func (r *repair) signal(ctx context.Context) (applyFunc, error) {
	if err := r.checkReachable(ctx); err != nil {
		return nil, err
	}
	name := r.req.Name
	_, isRepeat, err := r.note(ctx, string(r.queue), r.result.Job.place(), jobtable.SignalNote, string(name))
	switch {
	case err != nil:
		return nil, err
	case isRepeat:
		return nil, refusal("the job has a signal %s already, and would keep that; remove it first", quoted(name))
	case r.job.hasAwait(name, jobtable.OutcomeTimedOut):
		return nil, refusal("the job has given up waiting for the signal %s; first run it again from there", quoted(name))
	case r.job.hasAwait(name, jobtable.OutcomeWaiting):
		r.effectf("The job waits for the signal %s, and continues with its value.", quoted(name))
	default:
		r.effectf("The job keeps the signal until it asks for one of that name.")
	}
	r.noteIfDead()
	return func(ctx context.Context) (int, error) {
		if err := r.checkLetter(r.job.Kind() != nil); err != nil {
			return 0, err
		}
		return 1, r.SignalJob(ctx, string(r.queue), string(r.job.ID), string(name), r.req.Value)
	}, nil
}

func (j *tracedJob) hasAwait(name Text, outcome string) bool {
	return slices.ContainsFunc(j.eventsOf(callnote.Await, outcome), func(e *Event) bool { return e.Name == name })
}

func (r *repair) send(ctx context.Context) (applyFunc, error) {
	if err := r.checkReachable(ctx); err != nil {
		return nil, err
	}
	if call := r.job.waitingCall(); call != nil && call.Kind == callnote.Receive && call.Box == r.req.Name {
		r.effectf("The job waits for a message in the box %s, and continues with its value.", quoted(call.Box))
	} else {
		r.effectf("The message stays in its box until the job, or its next round, reads from there.")
	}
	r.noteIfDead()
	return r.deliver, nil
}

func (r *repair) deliver(ctx context.Context) (int, error) {
	letter := mail.Letter{ID: string(r.job.ID), Box: string(r.req.Name), Key: string(r.req.Key), Value: r.req.Value}
	if err := r.checkLetter(true); err != nil {
		return 0, err
	}
	if err := letter.Check(); err != nil {
		return 0, refusal("%v", err)
	}
	if err := r.SendMessage(ctx, string(r.queue), letter); err != nil || letter.Key == "" {
		return 1, err
	}
	// The queue does not report that it has dropped a repeated message. But a message that it has accepted shows in the timeline.
	after := r.get(ctx, r.result.Job)
	if after != nil && after.State != stream.JobFinished && after.mailMark(r.req.Name) == r.job.mailMark(r.req.Name) {
		return 0, refusal("the box has had a message with the key %s within a day, so this one is dropped", quoted(r.req.Key))
	}
	return 1, nil
}

// mailMark returns a value that changes with each message that arrives in a box.
func (j *tracedJob) mailMark(box Text) (mark struct{ newest, unlisted int64 }) {
	for _, e := range j.events {
		if e.Box == box {
			mark.newest = max(mark.newest, e.Message)
		}
	}
	mark.unlisted = int64(j.leftOut(jobtable.EventMessage))
	return mark
}

// edit checks a repair of the job's notes with a dry run. It returns the steps that the repair repeats, and the function that applies it.
func (r *repair) edit(ctx context.Context, kind operator.RepairKind, name Text) (repeated []string, _ applyFunc, _ error) {
	edit := operator.Repair{Kind: kind, At: r.result.Job.place(), ID: string(r.job.ID), Name: string(name), Message: r.req.Message}
	trial := edit
	trial.IsDryRun = true
	repeated, err := r.RepairJob(ctx, string(r.queue), trial)
	return repeated, func(ctx context.Context) (int, error) {
		_, err := r.RepairJob(ctx, string(r.queue), edit)
		return 1, err
	}, err
}

func (r *repair) removeSignal(ctx context.Context) (applyFunc, error) {
	r.effectf("The job loses the signal %s, and can get another of that name.", quoted(r.req.Name))
	r.noteIfDead()
	_, apply, err := r.edit(ctx, operator.RemoveSignal, r.req.Name)
	return apply, err
}

func (r *repair) removeMessage(ctx context.Context) (applyFunc, error) {
	if err := r.checkHasItsID(ctx); err != nil {
		return nil, err
	}
	r.effectf("The message is taken out of the box %s, and is never read. This cannot be undone.", quoted(r.req.Name))
	_, apply, err := r.edit(ctx, operator.RemoveMessage, r.req.Name)
	return apply, err
}

func (r *repair) endSleep(ctx context.Context) (applyFunc, error) {
	name := r.req.Name
	if sleep := r.job.last(callnote.Sleep, jobtable.OutcomeWaiting); sleep != nil {
		name = cmp.Or(name, sleep.Name)
	}
	if name == "" {
		return nil, refusal("the job is not in a sleep")
	}
	r.effectf("The sleep %s ends now, and the job continues with what follows it.", quoted(name))
	r.noteIfDead()
	r.noteWhenItRuns()
	_, apply, err := r.edit(ctx, operator.EndSleep, name)
	return apply, err
}
