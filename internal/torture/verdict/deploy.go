package verdict

import (
	"fmt"
	"strings"
)

// These remarks are in the trace of a deploy. RemarkKilled is the beginning of one.
const (
	RemarkStop   = "is told to stop"
	RemarkKilled = "is killed"
)

// whyAtDeploy returns the cause of missing work after a deploy. general is the cause that the events show without regard to that.
func (q *inquiry) whyAtDeploy(general string) string {
	stops := q.find(func(e *Event) bool { return e.Remark == RemarkStop })
	if len(stops) == 0 {
		return general
	}
	stop := stops[0]
	q.name(stop)
	if kill := q.next(stop, func(e *Event) bool { return strings.HasPrefix(e.Remark, RemarkKilled) }); kill != nil {
		q.name(kill)
		return strings.TrimSpace(fmt.Sprintf("%s The service had not ended in its grace time, and was killed. If production gives it "+
			"longer, raise %s.", general, q.rules.Spell(SettingGrace)))
	}
	commit := q.commitOfUndoneWork(stop)
	if commit == nil || commit.Instance != stop.Instance || commit.Index < stop.Index {
		return general
	}
	q.name(commit)
	return fmt.Sprintf("After it was told to stop, the service committed %s, and ended before the work for all records up to there was "+
		"done. They were in the rest of a poll, in a buffer or with a worker. Finish them first, or commit only those that are done. "+
		"A client with automatic commits may commit its whole poll when it is closed.", DescribeOffsets(commit.Request.Offsets))
}

// commitOfUndoneWork returns a commit that has passed input whose work is missing, or nil if the events show none.
func (q *inquiry) commitOfUndoneWork(stop *Event) *Event {
	changing := q.changing()
	switch {
	case !q.rules.HasCheck:
		return q.earlyCommit(q.writing(), stop)
	case changing.clean > 0:
		return q.commitAheadOf(changing)
	case len(q.redeliveries()) > 0: // the check may have found work twice
		return nil
	}
	return q.commitOfAllFetched(stop)
}
