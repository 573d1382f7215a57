package rules

import (
	"fmt"
	"testing"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A kind is never empty, which as a filter would select all jobs. It stays text, and ignores ids.
func FuzzKindOf(f *testing.F) {
	for _, seed := range []string{"", " ", "17", "dial tcp 10.0.0.1:80: timeout after 1.5s", `no "bob"`, "ü1 \xff'"} {
		f.Add(seed, uint64(4711))
	}
	f.Fuzz(func(t *testing.T, reason string, id uint64) {
		kind := KindOf(reason)
		if kind == "" || utf8.ValidString(reason) && !utf8.ValidString(kind) {
			t.Fatalf("the kind of %q is %q", reason, kind)
		}
		kit.Eq(t, "kind with another id", KindOf(fmt.Sprint("job id-", id, " ", reason)), KindOf("job id-1 "+reason))
	})
}

// These texts are stored with jobs, or cross the network, and other releases parse them. So their wording must never change.
func TestParsedTextsKeepTheirWording(t *testing.T) {
	for _, text := range []struct{ got, want string }{
		{ReasonExpired, "the lease ran out"},
		{ReasonGone, "the worker has left without an answer"},
		{AbortPrefix, "aborted: "},
		{ReasonDeadline, "its deadline has passed"},
		{ReasonAncestor, "a job above it was cancelled"},
		{heldUndoPrefix, "late undo is held"},
		{callnote.FailureText("ship", 3), `step "ship" has failed in attempt 3: `},
		{callnote.OtherDeath, "the job is dead"},
		{callnote.WentOn, "the handler has gone on after that step, so RunNow does not call it again"},
		{kafka.ErrOutcomeUnknown.Error(), "outcome is unknown: the record may or may not be kept"},
		{kafka.ErrDiskFull.Error(), "disk is full"},
	} {
		kit.Eq(t, "the text", text.got, text.want)
	}
}
