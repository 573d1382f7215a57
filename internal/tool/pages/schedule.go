package pages

import (
	"net/http"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func scheduleAddress(s *ops.Schedule) string {
	return link("schedule", printableText(s.Name), "scheduler", s.Scheduler)
}

type scheduleScreen struct {
	frame
	Outcome status
	Actions []action
	Facts   []setting
	Jobs    []jobRow
	IsOfRun bool
}

func (v *visit) oneSchedule() ops.OneSchedule {
	return ops.OneSchedule{Name: ops.Text(v.name("schedule")), Scheduler: v.query.Get("scheduler")}
}

func (v *visit) showSchedule() error {
	o, err := v.loadOverview()
	if err != nil {
		return err
	}
	details, _, err := one(v, ops.ShowSchedule, v.oneSchedule())
	if err != nil {
		return err
	}
	s := &scheduleScreen{Title: printableText(details.Name), Section: "schedules", Outcome: v.outcome()}
	s.Facts = scheduleFacts(&details.Schedule, o.Now)
	s.IsOfRun = details.Scheduler == ""
	if v.site.config.AllowChanges {
		s.Actions = []action{{"Run now", scheduleAddress(&details.Schedule) + "&change=run"}}
	}
	for _, job := range details.Jobs {
		row := v.newJobRow(printableText(job.Group), job.Job)
		row.Queue = printableText(job.Group)
		s.Jobs = append(s.Jobs, row)
	}
	return v.render(http.StatusOK, "schedule", s)
}

func scheduleFacts(s *ops.Schedule, now int64) []setting {
	facts := []setting{{"Schedule", joinParts(printableText(s.Schedule), printableText(s.Zone))}, {"Topic", printableText(s.Topic)}}
	addTick := func(name string, tick *int64) {
		if tick != nil {
			facts = append(facts, setting{name + ", in UTC", joinParts(formatTimestamp(*tick), notation.FormatRelative(*tick, now))})
		}
	}
	addTick("Last tick", s.Last)
	addTick("Next tick", s.Next)
	if s.Scheduler != "" {
		facts = append(facts, setting{"Scheduler", s.Scheduler})
	}
	if s.Problem != "" {
		facts = append(facts, setting{"Problem", printableText(s.Problem)})
	}
	return facts
}

const errUnknownScheduleChange = inputError("the only change of a schedule is run")

func (v *visit) newScheduleQuestion() *questionScreen {
	name := printableText(v.oneSchedule().Name)
	back := v.here("change", "")
	return &questionScreen{
		Title: "Run " + name + " now", Section: "schedules",
		Crumbs: []action{{"Schedules", "?list=schedules"}, {name, back}}, Address: v.here(), Back: back, Button: "Run now",
		Hidden: []setting{tokenField()},
	}
}

func (v *visit) confirmScheduleRun() error {
	if v.query.Get("change") != "run" {
		return errUnknownScheduleChange
	}
	plan, _, err := one(v, ops.PlanRunSchedule, v.oneSchedule())
	s := v.newScheduleQuestion()
	s.Effects = plan.Effects
	if s.Refusal = ops.Reason(err); s.Refusal == "" && err != nil {
		return err
	}
	return v.render(http.StatusOK, "question", s)
}

func (v *visit) applyScheduleRun() error {
	if v.query.Get("change") != "run" {
		return errUnknownScheduleChange
	}
	_, err := v.once(func() (int, error) {
		runs, err := all(v, ops.RunSchedule, v.oneSchedule())
		v.logChange(len(runs), err)
		return len(runs), err
	})
	s := v.newScheduleQuestion()
	if s.Refusal = ops.Reason(err); s.Refusal != "" {
		return v.render(http.StatusConflict, "question", s)
	}
	if err == nil {
		v.redirectAfterChange(s.Back, "tick")
	}
	return err
}
