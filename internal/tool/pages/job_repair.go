package pages

import (
	"net/http"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// repairDialogs has the words for each change of one job, by the value of the parameter change.
var repairDialogs = map[ops.Action]struct {
	question      string // with JOB and NAME
	button        string
	outcome       string // "": that of jobChanges
	isDestructive bool
}{
	ops.ActionRun:           {"Run JOB now", "Run now", "", false},
	ops.ActionRunTree:       {"Run JOB now, with its dead descendants", "Run all now", "", false},
	ops.ActionRetryStep:     {"Retry the step that JOB has died of", "Retry the step", "The step was given new attempts.", false},
	ops.ActionCancel:        {"Cancel JOB", "Cancel the job", "", true},
	ops.ActionCancelTree:    {"Cancel JOB with its children", "Cancel with children", "", true},
	ops.ActionSignal:        {"Send a signal to JOB", "Send the signal", "The signal was sent.", false},
	ops.ActionSend:          {"Send a message to JOB", "Send the message", "The message was sent.", false},
	ops.ActionRemoveSignal:  {"Remove the signal NAME from JOB", "Remove the signal", "The signal was removed.", true},
	ops.ActionRemoveMessage: {"Remove a message of JOB", "Remove the message", "The message was removed.", true},
	ops.ActionRewind:        {"Run JOB again from NAME", "Run again", "The job was set back to that step.", true},
	ops.ActionEndSleep:      {"End the sleep of JOB", "End the sleep", "The sleep was ended.", false},
}

const errUnknownRepair = inputError("the changes of a job are run, run-tree, cancel, cancel-tree, signal, send, remove-signal, " +
	"remove-message, retry-step, rewind and end-sleep")

// questionScreen asks the user to confirm a change of one job or schedule.
type questionScreen struct {
	frame
	Crumbs        []action
	Effects       []string
	Fields        []field
	Hidden        []setting // further fields
	Alternative   *action
	Button        string
	Address, Back string
	IsDestructive bool

	Mistake string // in the fields
	Refusal string // why there is no question
}

// field is an input field of a question.
type field struct{ Name, Label, Value, Example string }

// repairRequest reads the address, and the fields of a form that has been posted.
func (v *visit) repairRequest() ops.RepairRequest {
	request := ops.RepairRequest{
		OneJob: v.oneJob(), Action: ops.Action(v.query.Get("change")), State: v.state(), Name: ops.Text(v.name("name")),
		SkipsUndo: v.query.Get("undo") == "skip", DropsSignals: v.query.Get("signal") == "drop",
	}
	if _, isKnown := repairDialogs[request.Action]; !isKnown {
		v.refuse("%v", errUnknownRepair)
	}
	if message := number[int64](v, "message"); message != nil {
		request.Message = *message
	}
	request.Confirmed = v.request.PostForm.Get("effects")
	if form := v.request.PostForm; form.Has("name") {
		request.Name = ops.Text(fromPrintable(form.Get("name")))
		request.Value = []byte(form.Get("value"))
		request.Key = ops.Text(form.Get("key"))
	}
	return request
}

func fieldsOf(request *ops.RepairRequest) []field {
	value := field{"value", "Value, as JSON", safeText(string(request.Value)), `true, "yes" or {"amount": 5}`}
	switch request.Action {
	case ops.ActionSignal:
		return []field{{"name", "Name", printableText(request.Name), ""}, value}
	case ops.ActionSend:
		key := field{"key", "Key, if a repeat within a day is to be dropped", safeText(string(request.Key)), "None"}
		return []field{{"name", "Box", printableText(request.Name), ""}, value, key}
	}
	return nil
}

func (v *visit) confirmRepair() error { return v.askAboutRepair(v.repairRequest(), "") }

// askAboutRepair shows the question for a repair. If the user has already confirmed it and the repair was refused, reason says why.
func (v *visit) askAboutRepair(request ops.RepairRequest, reason string) error {
	job, _, err := v.loadJob(1)
	if err != nil {
		return err
	}
	topics, err := v.topicsField()
	if err != nil {
		return err
	}
	queue := printableText(request.Group)
	row := v.newJobRow(queue, job.Job)
	dialog := repairDialogs[request.Action]
	s := &questionScreen{
		Crumbs:  []action{{"Queues", "?list=queues"}, {queue, link("queue", queue)}, {row.title(), row.Page}},
		Address: v.here(), Back: v.placeOfButton(&request), Button: dialog.button, IsDestructive: dialog.isDestructive,
		Fields: fieldsOf(&request), Hidden: []setting{tokenField(), topics},
	}
	s.Section = "queues"
	s.Title = strings.NewReplacer("JOB", row.title(), "NAME", shortName(request.Name)).Replace(dialog.question)

	status := http.StatusOK
	switch {
	case reason == "":
	case reason == ops.OtherEffects:
		// This question does not insist on its effects. Otherwise a busy workflow could never be cancelled.
		status = http.StatusConflict
		s.Mistake = "nothing has changed yet, since " + reason + ". If you confirm now, it applies to the job as it is by then"
	case len(s.Fields) == 0:
		s.Refusal = reason
		return v.render(http.StatusConflict, "question", s)
	default:
		status = http.StatusBadRequest
		s.Mistake = reason
		request.Name = "" // the form stays, also if its name was the mistake
	}
	plan, _, err := one(v, ops.PlanRepairJob, request)
	if s.Refusal = ops.Reason(err); s.Refusal == "" && err != nil {
		return err
	}
	s.Effects = plan.Effects
	if reason == "" && len(s.Fields) == 0 { // the effects of a signal or a message depend on what is typed
		s.Hidden = append(s.Hidden, setting{"effects", plan.Digest()})
	}
	switch {
	case request.SkipsUndo:
		s.Button += ", without undos"
		s.Alternative = &action{"Run the undos after all", v.here("undo", "")}
	case plan.HasUndos:
		s.Alternative = &action{"Cancel without the undos", v.here("undo", "skip")}
	case plan.HasDeadDescendants:
		s.Alternative = &action{"Run its dead descendants too", v.here("change", string(ops.ActionRunTree))}
	case request.DropsSignals:
		s.Button += ", without the signals"
		s.Alternative = &action{"Keep the signals after all", v.here("signal", "")}
	case plan.HasSignals:
		s.Alternative = &action{"Drop the signals", v.here("signal", "drop")}
	}
	return v.render(status, "question", s)
}

// placeOfButton returns the address of the screen that has led to a question. Only the buttons in lists name a state, so a state means
// a list.
func (v *visit) placeOfButton(request *ops.RepairRequest) string {
	if request.State != 0 {
		return v.listOfButton()
	}
	return jobAddress(v.query.Get("queue"), request.Topic, request.Partition, request.Offset)
}

func (v *visit) applyRepair() error {
	request := v.repairRequest()
	if v.invalid != nil {
		return v.invalid
	}
	jobs, err := v.once(func() (int, error) {
		done, _, err := one(v, ops.RepairJob, request)
		v.logChange(done.Jobs, err, "name", printableText(request.Name))
		return done.Jobs, err
	})
	if reason := ops.Reason(err); reason != "" {
		return v.askAboutRepair(request, reason)
	}
	if err != nil {
		return err
	}

	change := strings.TrimSuffix(string(request.Action), "-tree") // the outcome counts the jobs
	v.redirectAfterChange(v.placeOfButton(&request), change, "jobs", formatInt(jobs))
	return nil
}
