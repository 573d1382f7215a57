package queue

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// These texts are stored with jobs, or cross the network, and other releases parse them. So their wording must never change.
func TestParsedTextsKeepTheirWording(t *testing.T) {
	for _, text := range []struct{ got, want string }{
		{rules.ReasonExpired, "the lease ran out"},
		{rules.ReasonGone, "the worker has left without an answer"},
		{rules.AbortPrefix, "aborted: "},
		{rules.ReasonDeadline, "its deadline has passed"},
		{rules.ReasonAncestor, "a job above it was cancelled"},
		{callnote.FailureText("ship", 3), `step "ship" has failed in attempt 3: `},
		{callnote.OtherDeath, "the job is dead"},
		{callnote.WentOn, "the handler has gone on after that step, so RunNow does not call it again"},
		{kafka.ErrOutcomeUnknown.Error(), "outcome is unknown: the record may or may not be kept"},
		{kafka.ErrDiskFull.Error(), "disk is full"},
	} {
		kit.Eq(t, "the text", text.got, text.want)
	}
	prefix, _, _ := strings.Cut(rules.ReasonHeldUndo, ",")
	kit.Eq(t, "the prefix of a held undo", prefix, "late undo is held")
}
