package pages

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// Nothing offers or reports "Run now" for a job that would only sleep again.
func TestSleepIsEndedAndNotRunNow(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "sleep:nap step:ship")
		kit.Eq(s.t, "buttons", s.linkTo(order, "Run now")+s.linkTo("?queue=q&state=scheduled", "Run now"), "")
		kit.Contains(s.t, s.confirm(order+"&change=run"), "409", "would only wait again")
		all := s.linkTo("?queue=q&state=scheduled", "Run all now")
		s.sees(all, "Nothing to change", "keep waiting")
		kit.Contains(s.t, s.confirm(all), "Queued no job to run.")
		s.requireCalls()

		question := s.linkTo(order, "End the sleep")
		s.sees(question, "End the sleep of order?", `The sleep "nap" ends now`)
		kit.Contains(s.t, s.confirm(question), "The sleep was ended.", "This job succeeded")
		s.requireCalls("ship")
		kit.Contains(s.t, s.confirm(question), "409", "the job is finished")
	})
}

func TestSignalButtons(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "await:approval step:ship")
		question := s.linkTo(order, "Send a signal")
		s.sees(question, "Send a signal to order?", `waits for the signal "approval"`)
		kit.Contains(s.t, s.confirm(question, "name", "approval", "value", "yes"), "400", "has to be JSON", "Send the signal")
		kit.Contains(s.t, s.confirm(question, "name", "approval", "value", "17"), "The signal was sent.", "tries again")
		kit.Contains(s.t, s.confirm(question, "name", "approval", "value", "true"), "400", "remove it first")

		kit.Contains(s.t, s.confirm(s.linkTo(order, "Remove")), "The signal was removed.", "waits for the signal approval")
		kit.Eq(s.t, "the list has the old error", strings.Contains(s.get("?queue=q&state=scheduled"), `class="error"`), false)
		kit.Eq(s.t, "button for the removed signal", s.linkTo(order, "Remove"), "")
		kit.Contains(s.t, s.confirm(question, "name", "approval", "value", "true"), "This job succeeded")
		s.requireCalls("ship")
	})
}

// A signal or a message goes by the id, so the screen of a job that has lost that must not send one.
func TestNothingIsSentToAnotherJobOfTheID(t *testing.T) {
	kit.Slow(t)
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		dead := s.start("order", "step:broken")
		next := s.start("order", "await:approval")
		for _, change := range []string{"signal", "send", "run"} {
			kit.Contains(s.t, s.confirm(dead+"&change="+change, "name", "approval", "value", "true"), "a later job has the id")
		}
		s.sees(next, "waits for the signal approval")

		kit.Check(s.t, job.Send(s.t.Context(), s.queue, "order", "inbox", "", "for the next"))
		settle()
		kit.Eq(s.t, "the dead job shows the message", strings.Contains(s.get(dead), "for the next"), false)
		kit.Contains(s.t, s.confirm(strings.Replace(s.linkTo(next, "Remove"), next, dead, 1)), "a later job has the id")

		time.Sleep(49 * time.Hour)
		s.sees(next+"&change=signal&name=approval", "has given up waiting")

		request := ops.SignalRequest{Group: "q", ID: "order", Name: "approval", Value: []byte("true")}
		err := ops.SignalJob.Run(s.t.Context(), ops.InProgram(s.client, new(noteList)), request, func(ops.Signalled) error { return nil })
		kit.Says(s.t, err, stream.ErrSignalRefused, "has given up waiting")
	})
}

// noteList is an ops.Observer.
type noteList []string

func (l *noteList) Progress(ops.Progress) {}

func (l *noteList) Notef(format string, args ...any) { *l = append(*l, fmt.Sprintf(format, args...)) }

func TestMessageButtons(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		chat := s.start("chat", "receive:first sleep:nap receive:second step:answer")
		question := s.linkTo(chat, "Send a message")
		s.sees(question, `waits for a message in the box "inbox"`)
		send := func(value, key string) string {
			return s.confirm(question, "name", "inbox", "value", value, "key", key)
		}
		kit.Contains(s.t, send("hello", ""), "400", "has to be JSON")
		kit.Contains(s.t, send(`"hello"`, "k"), "The message was sent.", "receive first succeeded")
		kit.Contains(s.t, send(`"again"`, "k"), "400", "this one is dropped")
		kit.Contains(s.t, send(`"wrong"`, "l"), "message to inbox unread", `"wrong"`)

		remove := s.linkTo(chat, "Remove")
		kit.Contains(s.t, s.confirm(remove), "The message was removed.")
		kit.Contains(s.t, s.confirm(remove), "409", "no such message")
		kit.Contains(s.t, s.confirm(s.linkTo(chat, "End the sleep")), "waits for a message")
		s.requireCalls()
	})
}

func TestRunAgainNamesTheEffectsThatItRepeats(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "undo:refund step:pay step:quote step:mail sleep:nap")
		s.sees(order+"&change=rewind&name=pay", "That is not possible", `which the Undo "refund" precedes`)
		question := order + "&change=rewind&name=quote"
		s.sees(question, "Run order again from quote?", `their effects happen again: "quote", "mail".`)
		kit.Contains(s.t, s.get(order), "change=rewind&amp;name=quote")
		s.requireCalls("pay", "quote", "mail")
		kit.Contains(s.t, s.confirm(question), "was set back to that step", "step quote dropped")
		s.requireCalls("pay", "quote", "mail", "quote", "mail")

		// A rewind goes by the name, and prefers the step.
		twins := s.start("twins", "step:ok await:ok sleep:nap")
		kit.Check(s.t, job.Signal(s.t.Context(), s.queue, "twins", "ok", true))
		settle()
		kit.Eq(s.t, "buttons for that name", strings.Count(s.get(twins), "change=rewind&amp;name=ok"), 1)
	})
}

func TestCancelSaysWhatItReaches(t *testing.T) {
	const calls = "undo:refund step:pay all:undo:unpack+step:pack+all:sleep:dry"
	for _, c := range []struct {
		change, effects, outcome string
		undos                    []string
	}{
		{"cancel", `It has 2 open children, which this does not cancel. These undos run: "refund". ` +
			"If a child succeeds afterwards, its undos run.", "Cancelled 1 job.", []string{"refund"}},
		{"cancel&undo=skip", `are dropped, and never run: "refund".`, "Cancelled 1 job.", nil},
		{
			"cancel-tree", `This also cancels 2 children, and 2 jobs further down. These undos run: "unpack", "refund".`,
			"Cancelled 5 jobs.", []string{"unpack", "refund"},
		},
		{"cancel-tree&undo=skip", `never run: "unpack", "refund".`, "Cancelled 5 jobs.", nil},
	} {
		eachShop(t, stream.QueueConfig{}, func(s *shop) {
			question := s.start("order", calls) + "&change=" + c.change
			s.sees(question, "Cancel order", c.effects)
			kit.Contains(s.t, s.confirm(question), c.outcome, "This job was cancelled")
			s.requireCalls(append([]string{"pay", "pack"}, c.undos...)...)
		})
	}
}

// A timeline lists only some of the children and the undos.
func TestCancelSaysThatItMayReachMore(t *testing.T) {
	kit.Slow(t)
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.sees(s.start("undone", "many:undo:refund+step:pay sleep:nap")+"&change=cancel", "these may not be all")
		bereaved := s.start("bereaved", "many:step:broken")
		s.sees(bereaved+"&change=cancel-tree", "it may have more jobs")
		s.sees(bereaved, "waits for its child parts/00000, which is in the sleep idle")
	})
}

// The button in an old list does not hit a job that has moved on.
func TestButtonOfAListKeepsToItsState(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "sleep:nap step:flaky")
		cancel := s.linkTo("?queue=q&state=scheduled", "Cancel")
		s.confirm(s.linkTo(order, "End the sleep"))
		kit.Contains(s.t, s.confirm(cancel), "409", "has changed, and it is retrying now")
		kit.Contains(s.t, s.confirm(s.linkTo(order, "Run now")), "Queued 1 job to run.")
		s.requireCalls("flaky", "flaky")
	})
}

func TestQuestionsWarnOfWhatFollows(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "step:quote await:ok sleep:nap")
		kit.Check(s.t, job.Signal(s.t.Context(), s.queue, "order", "ok", true))
		settle()
		s.sees(order+"&change=rewind&name=quote", `These signals stay, and count again at once: "ok".`)

		deadline := stream.NotAfter(time.Now().Add(time.Minute))
		late := kit.Must(script.Enqueue(s.t.Context(), s.queue, "undo:refund step:pay step:broken", stream.JobID("late"), deadline))(s.t)
		time.Sleep(2 * time.Minute)
		for _, change := range []string{"run", "rewind&name=broken"} {
			s.sees(jobAddress("q", late.Topic, late.Partition, late.Offset)+"&change="+change, "That is not possible", "deadline has passed")
		}
	})
}

func TestRetryOfAStepNamesWhatHasRunSince(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "single:quote finally:broken+step:mail+step:book")
		s.sees(order+"&change=run", "Retry the step instead.")
		s.sees(order+"&change=rewind&name=broken", `"broken", "mail", "book". That is 3 steps.`)
		question := s.linkTo(order, "Retry the step")
		s.sees(question, `The step "broken" gets new attempts with its old token`, `continued with 2 calls: "mail", "book".`)
		kit.Eq(s.t, "it names a step that has succeeded in its last attempt", strings.Contains(s.get(question), "quote"), false)
		kit.Contains(s.t, s.confirm(question), "was given new attempts", "change broken step retried")
		s.requireCalls("quote", "broken", "mail", "book", "broken")

		coping := s.start("coping", "ignore:broken step:card reject:unpaid")
		kit.Eq(s.t, "button", s.linkTo(coping, "Retry the step"), "")
		s.sees(coping+"&change=retry-step", "That is not possible", "not died of the failure of a step")
	})
}

func TestRunAgainOffersToDropSignals(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "await:first step:quote await:ok step:pay sleep:nap")
		for _, name := range []string{"first", "ok", "early"} {
			kit.Check(s.t, job.Signal(s.t.Context(), s.queue, "order", name, true))
		}
		settle()
		question := s.linkTo(order+"&change=rewind&name=quote", "Drop the signals")
		s.sees(question, `so the job waits for new ones: "ok".`, "Keep the signals after all")
		kit.Contains(s.t, s.confirm(question), "waits for the signal ok", "change ok signal removed")
		s.requireCalls("quote", "pay", "quote")
		notes := kit.Must(s.queue.Jobs().Notes(s.t.Context(), "order"))(s.t)
		kit.Eq(s.t, "other signals", string(notes[kafka.SignalPrefix+"first"])+string(notes[kafka.SignalPrefix+"early"]), "truetrue")
	})
}

func TestEarlierRoundsAreShownWithoutButtons(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "step:old await:ok continue:step:new+await:ok")
		kit.Check(s.t, job.Signal(s.t.Context(), s.queue, "order", "ok", true))
		settle()
		s.sees(order, "This job waits for the signal ok", "step old succeeded", "round 2 begun", "step new succeeded")
		page := s.get(order)
		kit.Eq(s.t, "buttons", []int{strings.Count(page, "change=rewind"), strings.Count(page, "change=remove-signal")}, []int{1, 0})
		s.sees(order+"&change=rewind&name=new", "forgets")
		kit.Eq(s.t, "offer", s.linkTo(order+"&change=rewind&name=new", "Drop the signals"), "")
	})
}

func TestRunNowOffersTheDeadDescendants(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		// Each of two children has two children, whose step fails at its first call.
		order := s.start("order", "need:need:step:once")
		s.requireCalls("once", "once", "once", "once")
		child := s.linkTo(order, "parts/00001")
		s.sees(child, "script · parts/00001")
		s.sees(child+"&change=run", "Run script · parts/00001 now?")

		s.sees(order+"&change=run", "It has 6 dead descendants, which this does not bring back.")
		question := s.linkTo(order+"&change=run", "Run its dead descendants too")
		s.sees(question, "The job and 6 dead descendants begin again")
		kit.Contains(s.t, s.confirm(question), "Queued 7 jobs to run.", "This job succeeded")

		twin := s.start("twin", "named:step:broken")
		s.sees(twin+"&change=run", "It has 1 dead descendant")
		s.start("child", "sleep:nap")
		kit.Eq(s.t, "offer of a child whose id is taken", s.linkTo(twin+"&change=run", "Run its dead descendants too"), "")

		alone := s.start("alone", "step:broken")
		kit.Eq(s.t, "offer", s.linkTo(alone+"&change=run", "Run its dead descendants too"), "")
	})
}

func TestRunNowWarnsOfALaterJobThatHasSucceeded(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("again", "step:ship")
		again := s.start("again", "step:broken") // the success was before it
		s.start("taken", "step:broken")
		s.start("taken", "step:ship")
		s.start("taken", "sleep:nap") // it keeps the dead one from coming back
		all := s.linkTo("?queue=q&state=dead", "Run all now")
		kit.Eq(s.t, "a warning", strings.Contains(s.get(all)+s.get(again+"&change=run"), "twice"), false)
		kit.Eq(s.t, "a word of undos", strings.Contains(s.get(all), "undos"), false)

		first := s.start("order", "undo:refund step:pay step:broken")
		s.start("order", "step:pay step:ship")
		for _, change := range []string{"run", "retry-step", "rewind&name=broken"} {
			s.sees(first+"&change="+change, "Another job of its id has succeeded since, so the work is done twice.")
		}
		s.sees(first+"&change=cancel", "is then held as a dead job")
		s.sees(all, "Run 1 job now", "This leaves out 2 dead jobs whose work a later job of the same id has done.")

		var notes noteList
		target := ops.InProgram(s.client, &notes)
		request := ops.JobRequest{Group: "q", ID: "order"}
		kit.Check(s.t, ops.RunJobsNow.Run(s.t.Context(), target, request, func(changed ops.JobsChanged) error {
			kit.Eq(s.t, "jobs and repeats", fmt.Sprint(changed.Jobs, changed.Repeats), "0 1")
			return nil
		}))
		kit.Contains(s.t, strings.Join(notes, " "), "this leaves out 1 dead job whose work a later job")
	})
}

// The page groups dead jobs by their errors, so two of one id may be brought back one after the other.
func TestRunNowWarnsOfAnOlderJobThatHasComeBack(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		older := s.start("order", "step:once") + "&change=run"
		newer := s.start("order", "step:broken") + "&change=run"
		s.sees(older, "Another job of its id is dead too.")
		s.start("other", "step:pay step:ship") // the step "once" succeeds from the fifth call on
		s.confirm(older)
		s.sees(newer, "Another job of its id has succeeded since, so the work is done twice.")
		kit.Eq(s.t, "a word of a dead job", strings.Contains(s.get(newer), "dead too"), false)
	})
}

func TestRunNowSaysThatItDoesNotRetryAPassedStep(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.sees(s.start("rejected", "blame:broken+step:pay")+"&change=run", "Then retry the step instead.")
		s.start("payroll", "finally:broken+step:pay")
		var notes noteList
		kit.Check(s.t, ops.RunJobsNow.Run(s.t.Context(), ops.InProgram(s.client, &notes), ops.JobRequest{Group: "q", ID: "payroll"},
			func(ops.JobsChanged) error { return nil }))
		kit.Contains(s.t, strings.Join(notes, " "), "1 dead job had continued after the step", "retry-step")
	})
}

func TestDeadJobBeyondItsDeadlineOffersTheCancel(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		deadline := stream.NotAfter(time.Now().Add(time.Minute))
		addressOf := func(calls string) string {
			ticket := kit.Must(script.Enqueue(s.t.Context(), s.queue, calls, deadline))(s.t)
			return jobAddress("q", ticket.Topic, ticket.Partition, ticket.Offset)
		}
		seat, plain := addressOf("undo:release reject:full"), addressOf("reject:full")
		settle()
		const button = "Cancel and run the undos"
		kit.Eq(s.t, "button before the deadline", s.linkTo(seat, button), "")

		time.Sleep(time.Minute)
		kit.Eq(s.t, "button without undos", s.linkTo(plain, button), "")
		s.sees(seat, "This job holds undos beyond its deadline, which run only if you cancel it. It died")
		s.sees(s.linkTo(seat, button), `These undos run: "release".`)
		s.confirm(s.linkTo(seat, button))
		s.requireCalls("release")
	})
}

func TestJobThatWasDroppedAsADuplicateShowsItsUndos(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		first := s.start("order", "undo:refund reject:full")
		s.start("order", "sleep:nap")
		kit.Must(s.queue.Jobs().RunNow(s.t.Context(), stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(s.t)
		settle()
		s.sees(first, "refund", "late undo is held")
	})
}

func TestQuestionsWarnOfLateUndos(t *testing.T) {
	for holds, fate := range map[bool]string{false: "is then held as a dead job", true: "is held as a dead job"} {
		t.Run(fmt.Sprint("holding: ", holds), func(t *testing.T) {
			eachShop(t, stream.QueueConfig{HoldLateUndos: holds}, func(s *shop) {
				first := s.start("order", "undo:refund step:broken")
				all := s.linkTo("?queue=q&state=dead", "Run all now")
				kit.Eq(s.t, "a warning without a later job", strings.Contains(s.get(first+"&change=cancel"), fate), false)
				s.start("order", "undo:refund step:broken")
				s.sees(first+"&change=cancel", "A later job has had", fate)

				s.confirm(all)
				kit.Advance(time.Second)
				s.sees(first, "late undo")
				s.sees(all, "Run 1 job now", "This leaves out 1 held undo.")
				release := s.linkTo(first, "refund") + "&change=run"
				s.sees(release, "It is a held undo.")
				kit.Contains(s.t, s.confirm(release), "Queued 1 job to run.")
			})
		})
	}
}

func TestQuestionsWarnOfAForgottenJob(t *testing.T) {
	eachShop(t, stream.QueueConfig{KeepFinished: time.Minute}, func(s *shop) {
		first := s.start("order", "undo:refund step:broken")
		s.start("order", "step:ship")
		kit.Advance(2 * time.Minute)
		s.sees(first+"&change=cancel", "A later job has had its id.")
	})
}
