package pages

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// A change leaves alone the jobs that have come to match since its question, be they newer or older than the others.
func TestChangeHitsOnlyTheJobsThatItsQuestionCounted(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		older := s.start("older", "sleep:nap reject:late")
		for i := range 20 {
			s.start(fmt.Sprint("counted-", i), "reject:early")
		}
		cancel := s.linkTo("?queue=q&state=dead", "Cancel all")
		s.sees(cancel, "Cancel 20 jobs?")
		form := s.ask(cancel)

		s.confirm(s.linkTo(older, "End the sleep"))
		s.start("newer", "reject:late")
		s.site = New(s.site.config) // as after a restart, or on another instance
		kit.Contains(s.t, s.answer(cancel, form), "Cancelled 20 jobs.")
		s.requireJobs("older", "newer")

		run := s.linkTo("?queue=q&state=dead", "Run all now")
		action := s.actionOf(run)
		form = s.ask(run)
		kit.Must(s.queue.Jobs().Cancel(s.t.Context(), stream.JobFilter{ID: "newer"}))(s.t)
		s.start("newest", "step:broken")
		kit.Contains(s.t, s.answer(action, form), "Queued 1 of 2 jobs to run.", "has moved on")
		s.requireCalls("broken")

		kit.Contains(s.t, s.confirm(cancel, "places", "q/0 x"), "400", "malformed")
	})
}

// If the count takes too long, the question says that it promises less, and the change hits the later jobs too.
func TestChangeWithoutACountHitsAllMatches(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("early", "shared reject:full")
		s.start("other", "reject:full")
		config := s.site.config
		config.Hide = func(*stream.Record) { time.Sleep(2 * countingTime) }
		s.site = New(config)

		const cancel = "?queue=q&state=dead&key=shared&change=cancel"
		s.sees(cancel, "Cancel all matching jobs?", "applies to all that match", "may include dead undos")
		s.sees("?queue=q&state=dead&key=shared&change=run", "Run all matching jobs now?", "deadline has passed")
		action, form := s.actionOf(cancel), s.ask(cancel)
		s.start("late", "shared reject:full")
		kit.Contains(s.t, s.answer(action, form), "Cancelled 2 jobs.")
		s.requireJobs("other")
	})
}

// A proxy or a middleware may drop the body of an answer. That must not widen the change to all matches.
func TestChangeIsRefusedWithoutItsForm(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("counted", "reject:full")
		action := s.actionOf("?queue=q&state=dead&change=cancel")
		s.start("late", "reject:full")
		kit.Contains(s.t, s.answer(action, nil), "400", "has not arrived")
		s.requireJobs("counted", "late")
	})
}

// In a topic that has been created again, the offsets of a question belong to other jobs.
func TestChangeIsRefusedInARecreatedTopic(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		forms := map[string]url.Values{}
		for _, question := range []string{s.start("old", "reject:full") + "&change=cancel", "?queue=q&state=dead&change=cancel"} {
			forms[question] = s.ask(question)
		}
		kit.Check(s.t, s.client.Admin().DeleteTopic(s.t.Context(), "q"))
		kit.Check(s.t, s.client.Admin().CreateTopic(s.t.Context(), "q", stream.TopicConfig{Partitions: 1}))
		time.Sleep(time.Minute)
		s.start("new", "reject:full")

		for question, form := range forms {
			kit.Contains(s.t, s.answer(question, form), "400", "topics have changed")
		}
		s.requireJobs("new")
	})
}

// The repair of one job asks again if it would do something else than its question has said.
func TestRepairAsksAgainAboutOtherEffects(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "sleep:nap undo:refund step:pay sleep:rest")
		cancel := s.linkTo(order, "Cancel")
		s.sees(cancel, "No undo runs.")
		form := s.ask(cancel)
		s.confirm(s.linkTo(order, "End the sleep"))

		kit.Contains(s.t, s.answer(cancel, form), "409", "nothing has changed yet", `These undos run: "refund".`, "Cancel the job")
		s.requireCalls("pay")
		kit.Contains(s.t, s.confirm(cancel), "Cancelled 1 job.")
		s.requireCalls("pay", "refund")
	})
}

// The question for a list warns of all that the question for one of its jobs does, and so does the command.
func TestChangeOfAListWarnsAsThatOfOneJob(t *testing.T) {
	eachShop(t, stream.QueueConfig{HoldLateUndos: true}, func(s *shop) {
		warns := func(question, text string, plan ops.Op[ops.JobRequest, ops.JobsChanged], request ops.JobRequest) {
			s.t.Helper()
			s.sees(question, text)
			var notes noteList
			request.Group = "q"
			request.States = []stream.JobState{stream.JobDead}
			kit.Check(s.t, plan.Run(s.t.Context(), ops.InProgram(s.client, &notes), request, func(ops.JobsChanged) error { return nil }))
			kit.Contains(s.t, strings.Join(notes, " "), text)
		}
		const cancel, run = "?queue=q&state=dead&change=cancel", "?queue=q&state=dead&change=run"

		s.confirm(s.start("undone", "undo:broken sleep:nap") + "&change=cancel")
		warns(cancel, "leaves out 1 undo", ops.PlanCancelJobs, ops.JobRequest{})
		warns(cancel+"&kind=script", "cancels 1 undo; what such a job should reverse stays", ops.PlanCancelJobs, ops.JobRequest{Kind: "script"})

		s.start("passed", "finally:broken+step:pay")
		warns(run, "1 dead job had continued after the step", ops.PlanRunJobsNow, ops.JobRequest{})

		kit.Must(script.Enqueue(s.t.Context(), s.queue, "reject:full", stream.NotAfter(time.Now().Add(time.Minute))))(s.t)
		time.Sleep(2 * time.Minute)
		warns(run, "deadline of 1 dead job has passed", ops.PlanRunJobsNow, ops.JobRequest{})

		first := s.start("order", "undo:refund step:broken")
		s.start("order", "step:ship")
		warns(cancel, "cancels 1 dead workflow whose work a later job", ops.PlanCancelJobs, ops.JobRequest{})

		s.confirm(first + "&change=cancel")
		warns(run+"&error-text=late+undo+is+held", "runs 1 held undo", ops.PlanRunJobsNow, ops.JobRequest{Error: "late undo is held"})
	})
}

// Jobs without ids share entries in the queue's table, of which a change may take only parts.
func TestChangeTakesPartsOfARunOfJobs(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		kit.Check(s.t, s.queue.Jobs().Pause(s.t.Context()))
		for range 1500 {
			s.queue.Producer().Produce(s.t.Context(), &stream.Record{Topic: "q"}, nil)
		}
		kit.Check(s.t, s.queue.Producer().Flush(s.t.Context()))
		const everyThird = " 2 1"
		s.confirm("?queue=q&state=ready&change=cancel", "places", "q/0"+strings.Repeat(everyThird, 500))

		var left []int64
		for found, err := range s.queue.Jobs().List(s.t.Context(), stream.JobFilter{}) {
			kit.Check(s.t, err)
			left = append(left, found.Offset%3)
		}
		kit.Eq(s.t, "offsets that are left", left, slices.Repeat([]int64{0, 1}, 500))
	})
}
