package rules

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// MaxReason is the greatest length in bytes of the error text that a job keeps.
const MaxReason = kafka.MaxReason

// These are the reasons for attempts that ended without an acknowledgement.
const (
	ReasonExpired = "the lease ran out"
	ReasonGone    = "the worker has left without an answer"
)

// These are the reasons of jobs that have been cancelled without a call of their own.
const (
	AbortPrefix    = "aborted: "
	ReasonDeadline = "its deadline has passed"
	ReasonAncestor = "a job above it was cancelled"
)

// ReasonHeldUndo is the reason of a dead job that is a held undo. The queue knows such a job by the prefix, so that must never change.
const (
	heldUndoPrefix = "late undo is held"
	ReasonHeldUndo = heldUndoPrefix + ", since it could reverse the work of a later job with its workflow's id; run it or cancel it"
)

// IsHeldUndo reports whether the reason of a dead job is that of a held undo.
func IsHeldUndo(reason string) bool { return strings.HasPrefix(reason, heldUndoPrefix) }

// otherKindPrefix begins the reason of a job whose id belongs to a job of another kind. The queue knows such a job by it, so it must never
// change.
const otherKindPrefix = "another kind has the id: "

// ReasonOtherKind returns the reason of a job of the kind own, whose id belongs to a job of the kind other.
func ReasonOtherKind(id, own, other string) string {
	return fmt.Sprintf("%s%.100q belongs to a job of kind %.100q, so one of kind %.100q cannot have it; put the kind into the id, or if "+
		"the kind has been renamed, list its former name", otherKindPrefix, id, other, own)
}

// IsOfOtherKind reports whether a job is dead with a ReasonOtherKind.
func IsOfOtherKind(job *jobtable.Job) bool {
	return job.State.IsDead() && job.Attempts == 0 && strings.HasPrefix(job.Reason, otherKindPrefix)
}

// CauseOf returns the reason of a cancelled job if that says why it was cancelled, and "" if it is only its last error.
func CauseOf(reason string) string {
	if strings.HasPrefix(reason, AbortPrefix) || reason == ReasonDeadline || reason == ReasonAncestor {
		return reason
	}
	return ""
}

// WasSilent reports whether a job's last failure was a silence: its lease ran out, or its worker left without an answer.
func WasSilent(job *jobtable.Job) bool {
	return job.Reason == ReasonExpired || job.Reason == ReasonGone
}

// WasSilentTwice reports whether a job's last two failures were both silences. Only a third silence shows that a job kills its workers.
// Crashes stays below CandidateAfter, since the other workers need not stop for such a job.
func WasSilentTwice(job *jobtable.Job) bool { return WasSilent(job) && job.Crashes > 0 }

// maxCodeLength is the length up to which a word with a digit is more likely a code, such as 503, than an id.
const maxCodeLength = 3

// KindOf returns a reason without the words that differ from job to job, such as ids, addresses and durations. Each
// becomes "*". The result is never empty.
func KindOf(reason string) string {
	var kind strings.Builder
	for rest := reason; rest != ""; {
		word := rest[:len(rest)-len(strings.TrimLeftFunc(rest, isPartOfWord))]
		afterWord := rest[len(word):]
		rest = strings.TrimLeftFunc(afterWord, func(r rune) bool { return !isPartOfWord(r) })

		if (len(word) > maxCodeLength && strings.ContainsAny(word, "0123456789")) || strings.Contains(word, "@") {
			word = "*"
		}
		kind.WriteString(word)
		kind.WriteString(afterWord[:len(afterWord)-len(rest)])
	}
	return cmp.Or(kind.String(), "*")
}

func isPartOfWord(r rune) bool {
	return unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.@", r)
}
