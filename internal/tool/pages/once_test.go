package pages

import (
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// confirmThrice posts a form twice at once and then again, and requires the same outcome each time.
func (s *shop) confirmThrice(question string, fields ...string) string {
	s.t.Helper()
	form := s.ask(question, fields...)
	var next [3]string
	post := func(i int) {
		next[i] = strings.TrimSuffix(s.request(http.MethodPost, question, form).Header().Get("Location"), "&repeat=true")
	}
	var clicks sync.WaitGroup
	clicks.Go(func() { post(0) })
	clicks.Go(func() { post(1) })
	clicks.Wait()
	settle()
	post(2)
	settle()
	kit.Eq(s.t, "answers to "+question, next, [3]string{next[0], next[0], next[0]})
	return textOf(s.get(next[0]))
}

func TestRepeatedFormChangesOnce(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		chat := s.start("chat", "step:greet sleep:nap")
		message := s.linkTo(chat, "Send a message")
		kit.Eq(s.t, "messages", strings.Count(s.confirmThrice(message, "name", "inbox", "value", `"hello"`), "hello"), 1)
		kit.Eq(s.t, "after another question", strings.Count(s.confirm(message, "name", "inbox", "value", `"hello"`), "hello"), 2)
		s.confirmThrice(s.linkTo(chat, "Run again"))
		s.requireCalls("greet", "greet")

		s.start("failing", "step:broken")
		s.confirmThrice("?queue=q&state=dead&change=run")
		s.requireCalls("greet", "greet", "broken", "broken")
		kit.Contains(s.t, s.confirmThrice("?queue=q&state=dead&change=cancel"), "Cancelled 1 job.")
		kit.Contains(s.t, s.confirmThrice(chat+"&change=cancel"), "Cancelled 1 job.")

		scheduler := kit.Must(cron.Open(s.t.Context(), s.client, cron.SchedulerConfig{Name: "main"}))(s.t)
		kit.Check(s.t, scheduler.Set(s.t.Context(), s.daily("report", "step:report")))
		kit.Check(s.t, scheduler.Close(s.t.Context()))
		s.confirmThrice(s.linkTo(s.linkTo("?list=schedules", "report"), "Run now"))
		s.requireCalls("greet", "greet", "broken", "broken", "report")
	})
}

// A browser may restore a question that has been answered. Other values in it make another change, and so does a repeat after a refusal.
func TestOnlyAChangeThatHasHappenedIsRemembered(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		order := s.start("order", "sleep:nap")
		question := s.linkTo(order, "Send a signal")
		form := s.ask(question, "name", "first", "value", "1")
		s.answer(question, form)
		form.Set("value", "2")
		kit.Contains(s.t, s.answer(question, form), "400", "remove it first")
		s.confirm(s.linkTo(order, "Remove"))
		kit.Contains(s.t, s.answer(question, form), "The signal was sent.")
	})
}

// After "Back", a browser may show an answered question again. Its button does nothing then, and the notice must not suggest that it has.
func TestRepeatedFormSaysSo(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		const repeat = "was not repeated"
		failing := s.start("failing", "step:broken")
		for _, question := range []string{failing + "&change=run", "?queue=q&state=dead&change=run", "?queue=q&change=pause"} {
			form := s.ask(question)
			kit.Eq(s.t, "the first answer is a repeat", strings.Contains(s.answer(question, form), repeat), false)
			kit.Check(s.t, s.queue.Jobs().Resume(s.t.Context()))
			kit.Contains(s.t, s.answer(question, form), repeat)
		}
		s.requireCalls("broken", "broken", "broken")
	})
}

// A reload after an error tries again, unless the first try may have made the change.
func TestFormIsTriedAgainOnlyAfterASureFailure(t *testing.T) {
	for err, want := range map[error]int{stream.ErrClosed: 2, stream.ErrOutcomeUnknown: 1, ops.ErrLostConnection: 1} {
		v := &visit{site: new(Site), request: &http.Request{PostForm: url.Values{"token": {"t"}}}}
		tries := 0
		for range 2 {
			_, _ = v.once(func() (int, error) {
				tries++
				return 0, err
			})
		}
		kit.Eq(t, "tries after "+err.Error(), tries, want)
	}
}
