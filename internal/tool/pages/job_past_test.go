package pages

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The screen, the questions and the record of a job still answer when the queue has forgotten it.
func TestJobThatHasFinishedWithoutAHistory(t *testing.T) {
	eachShop(t, stream.QueueConfig{KeepFinished: -1}, func(s *shop) {
		order := s.start("order", "sleep:nap")
		record, cancel := s.linkTo(order, "Record"), s.linkTo(order, "Cancel")
		form := s.ask(cancel)
		kit.Contains(s.t, s.confirm(s.linkTo(order, "End the sleep")), "The sleep was ended.", "This job has finished", "keeps no history")
		s.sees(order, "This job has finished")
		s.sees(cancel, "This job has finished")
		s.get(record)
		kit.Contains(s.t, s.answer(cancel, form), "409", "Nothing was changed")
	})
}
