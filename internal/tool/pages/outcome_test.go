package pages

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Both "Go back" and the change itself lead to the list that had the button, with its filters and its page.
func TestQuestionReturnsToItsList(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		for i := range recordsPerPage + 5 {
			s.start(fmt.Sprint("order-", i), fmt.Sprint("reject:cause", i%2))
		}
		secondPage := s.linkTo("?queue=q&state=dead", "Next")
		for _, c := range []struct{ list, button, outcome string }{
			{secondPage, "Cancel", "Cancelled 1 job."},
			{secondPage, "Pause", "The queue is paused."},
			{"?queue=q&state=dead", "Resume", "no longer paused"},
			{"?find=order-1", "Cancel", "Cancelled 1 job."},
			{"?queue=q&search=jobs&error-text=cause0&state=dead", "Run now", "Queued 1 job to run."},
			{"?queue=q&search=jobs&error-text=cause0&state=dead", "Cancel all", "Cancelled 15 jobs."},
		} {
			parse := func(address string) url.Values { return kit.Must(url.ParseQuery(address[1:]))(s.t) }
			question := s.linkTo(c.list, c.button)
			kit.Eq(s.t, "way back from "+question, parse(s.linkTo(question, "Go back")), parse(c.list))
			next := s.request(http.MethodPost, question, s.ask(question)).Header().Get("Location")
			settle()
			list, _, _ := strings.Cut(next, "&done=")
			kit.Eq(s.t, "screen after "+question, parse(list), parse(c.list))
			s.sees(next, c.outcome)
		}
		kit.Eq(s.t, "another site", s.linkTo("?queue=q&change=pause&back=//example.com", "Go back")[0], '?')
	})
}

func TestNoticeOfAPauseEndsWithIt(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		next := s.request(http.MethodPost, "?queue=q&change=pause", nil).Header().Get("Location")
		s.sees(next, "The queue is paused.")
		kit.Check(s.t, s.queue.Jobs().Resume(s.t.Context()))
		settle()
		kit.Eq(s.t, "a notice", strings.Contains(s.get(next), `id="outcome"`), false)
	})
}
