package pages

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestFindCoversAllQueuesAndStates(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("order-70", "step:broken")
		s.start("order-7", "shared")
		s.start("order-8", "shared sleep:nap")
		other := kit.Must(s.client.NewQueue(s.t.Context(), stream.QueueConfig{Group: "audit", Topics: []string{"q"}}))(s.t)
		defer other.Close(s.t.Context())
		settle()

		s.sees("?find=order-7", "Found 4 jobs. The search is complete.", "succeeded order-7 script in q", "dead order-70 script in q",
			"ready order-70 script in audit")
		s.sees("?find=order-", "Found 6 jobs.")
		s.sees("?find=shared", "Found 4 jobs.", "succeeded order-7", "scheduled order-8")
		s.sees("?find=rder", "Found 0 jobs.")
	})
}

func TestFindSaysWhatIsLeftToUndo(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		for id, undo := range map[string]string{"dead": "broken", "failing": "flaky", "busy": "slow", "done": "refund"} {
			s.start("order-"+id, "undo:"+undo+" sleep:nap")
		}
		s.start("order-parent", "all:undo:broken+sleep:nap")
		kit.Must(s.queue.Jobs().CancelTree(s.t.Context(), stream.JobFilter{IDPrefix: "order-"}))(s.t)
		settle()
		s.sees("?find=order-", "cancelled, with a dead undo order-dead", "declined", "cancelled, with a failing undo order-failing",
			"cancelled, and being undone order-busy", "cancelled order-done", "cancelled, with a failing undo order-parent")
		s.sees("?queue=q&search=jobs&id=order-dead", "cancelled, with a dead undo order-dead")
		kit.Must(s.queue.Jobs().Cancel(s.t.Context(), stream.JobFilter{States: []stream.JobState{stream.JobInWork}}))(s.t)
	})
}

func TestSearchKeepsItsFilters(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("dead", "reject:timeout")
		s.start("other", "reject:declined")
		s.start("retrying", "fail:timeout")
		s.start("live", "sleep:nap")
		kit.Contains(s.t, s.get("?queue=q&state=dead"), `<option value="dead" selected>`)

		s.sees("?queue=q&search=jobs&error-text=imeou", "Found 2 jobs.")
		s.sees(s.linkTo("?queue=q&search=jobs&kind=script", "Cancel all"), "Cancel 4 jobs?", "1 scheduled, 1 retrying and 2 dead")
		const search = "?queue=q&search=jobs&error-text=imeou&state=dead"
		kit.Contains(s.t, s.get(search), `<option value="dead" selected>`, `name="error-text" value="imeou"`,
			"?error-text=imeou&amp;kind=script&amp;queue=q&amp;search=jobs&amp;state=dead")
		kit.Contains(s.t, s.get("?queue=q&search=jobs&state=dead&error=timeout"), `name="error" value="timeout"`)
		s.confirm(s.linkTo(search, "Cancel all"))
		s.requireJobs("other", "retrying", "live")
	})
}

// White space around a pasted text is dropped. Quotes keep it.
func TestSearchTrimsItsTerms(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		s.start("order", "shared reject:timeout")
		s.start(" padded ", "sleep:nap")
		const search = "?queue=q&search=jobs&"
		for _, address := range []string{
			search + "id=+order%09", search + "key=shared%0A", search + "id=order&kind=+script", search + "error-text=timeout+",
			search + "id=%22+padded+%22", "?find=order%09", "?find=%22+padded%22",
		} {
			s.sees(address, "Found 1 job.")
		}
	})
}
