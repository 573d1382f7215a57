package pages

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestSentenceSaysWhatAJobWaitsFor(t *testing.T) {
	eachShop(t, stream.QueueConfig{PerKey: 1}, func(s *shop) {
		for _, c := range [][3]string{
			{"done", "step:pay", "This job succeeded "},
			{"sleeper", "sleep:nap", "This job is in the sleep nap, and wakes in 3 days."},
			{"asker", "await:approval", "This job waits for the signal approval, and gives up in 2 days."},
			{"reader", "receive:next", "This job waits for a message in the box inbox."},
			{"dead", "step:pay step:broken", "ago in the step broken, after 1 attempt: declined"},
			{"coping", "ignore:broken reject:unpaid", "ago, after 1 attempt: unpaid"},
			{"holder", "shared step:flaky", "after 1 failed attempt: 503 in call"},
			{"held", "shared", "This job waits for its key, held by holder, which tries the step flaky again in "},
			{"top", "all:all:fail:jammed", "This job waits for 2 of its 2 children, among them parts/00001, " +
				"which waits for 2 of its 2 children, among them parts/00001, which tries again in "},
			{"bereaved", "all:step:broken", "This job waits for its child parts/00000, which is in the sleep idle, and wakes in 3 days; " +
				"also see parts/00001, which died "},
			{"busy", "step:slow", "This job is in work on the step slow, begun "},
		} {
			s.sees(s.start(c[0], c[1]), c[2])
		}
		kit.Must(s.queue.Jobs().Reschedule(s.t.Context(), stream.JobFilter{ID: "holder"}, time.Now().Add(time.Hour)))(s.t)
		s.sees(s.start("behind", "shared"), "held by holder, which waits for its time")
		kit.Must(s.queue.Jobs().Cancel(s.t.Context(), stream.JobFilter{ID: "busy"}))(s.t)
		kit.Check(s.t, s.queue.Jobs().Pause(s.t.Context()))
		s.sees(s.start("late", ""), "This job is ready, but its queue is paused.")
	})
}

func TestSentenceNamesTheRate(t *testing.T) {
	eachShop(t, stream.QueueConfig{RatePerKey: 0.001, KeepValues: true}, func(s *shop) {
		s.start("first", "shared")
		s.sees(s.start("second", "shared"), "limits the starts for each key to 0.001 a second.")
		s.sees("?queue=q", "Starts in a second for each key 0.001", "Timelines keep values true")
	})
}

// A dead undo holds back the others, and the next job of the id. Without a history, the cancelled job has a screen all the same.
func TestSentenceFollowsUndos(t *testing.T) {
	for keep, ofNext := range map[time.Duration]string{
		0:           "This job waits for the undos of the earlier job order, which was cancelled ",
		-1:          "This job waits until an earlier job of its id has been undone. The history does not have that job",
		time.Minute: "This job waits until an earlier job of its id has been undone. The history does not have that job",
	} {
		eachShop(t, stream.QueueConfig{KeepFinished: keep}, func(s *shop) {
			first := s.start("order", "undo:restock step:reserve undo:broken step:pay sleep:nap")
			s.sees(first, "if cancelled broken if cancelled restock")
			kit.Must(s.queue.Jobs().Cancel(s.t.Context(), stream.JobFilter{ID: "order"}))(s.t)
			settle()
			s.sees(first, "and has 1 undo held back by the undo broken, which died ", "after 1 attempt: declined", "sleep nap abandoned")
			time.Sleep(time.Hour)
			s.sees(s.start("order", "step:pay"), ofNext)
			s.sees(s.linkTo("?queue=q&state=dead", "Cancel"), "It is an undo", `held back run: "restock"`)
		})
	}
}

func TestTimelineHasTheOrderOfTimeAndEachError(t *testing.T) {
	eachShop(t, stream.QueueConfig{MaxAttempts: 3}, func(s *shop) {
		address := s.start("order", "step:zip step:add step:flaky")
		time.Sleep(3 * time.Hour)
		kit.Must(s.queue.Jobs().Cancel(s.t.Context(), stream.JobFilter{ID: "order"}))(s.t)
		settle()
		rest := textOf(s.get(address))
		for _, text := range []string{
			"step zip succeeded", "step add succeeded", "step flaky failed", "503 in call 5",
			"attempt 1 of flaky failed", "503 in call 3", "attempt 2 of flaky failed", "503 in call 4", "change cancelled",
		} {
			kit.Contains(s.t, rest, text)
			_, rest, _ = strings.Cut(rest, text)
		}
	})
}

func TestTreeLinksBothWays(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		top := s.start("top", "all:all:fail:jammed")
		requireLinks := func(state string) {
			grandchild := s.linkTo(top, "parts/00001")
			s.sees(top, state+" parts/00001 script")
			s.sees(grandchild, "attempt 1 failed", "jammed")
			kit.Eq(s.t, "the way up", s.linkTo(grandchild, "top"), top)
		}
		requireLinks("retrying")
		kit.Must(s.queue.Jobs().CancelTree(s.t.Context(), stream.JobFilter{ID: "top"}))(s.t)
		settle()
		requireLinks("cancelled")
	})
}

// A step of a second can be seen beside a sleep of a year, and the order of lengths stays.
func TestScaleKeepsShortSpansVisible(t *testing.T) {
	const second, year = 1000, 365 * 24 * 3600 * 1000
	s := newScale([]int64{year + second, 0, second, second})
	kit.Eq(t, "ends", []float64{s.at(0), s.at(year + second)}, []float64{0, 100})
	kit.Eq(t, "the step is visible and shorter", 5 < s.at(second) && s.at(second) < 50, true)
	kit.Eq(t, "one moment", *newScale([]int64{7, 7}).bar(7, 7), bar{X: "0.00%"})
}
