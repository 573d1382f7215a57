package replica

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Changes beyond the limit are dropped together with all others, so that the next capture sends a snapshot. A capture that
// was on its way meanwhile does not undo that. (R1, R8)
func TestChangeLogOverflows(t *testing.T) {
	var l changeLog
	l.restart()
	l.Record([]byte("captured"), false)
	captured, _ := l.pending()

	l.Record(make([]byte, maxChangeBytes), false)
	l.drop(captured)
	valid, changed := l.state()
	kit.Eq(t, "valid", valid, false)
	kit.Eq(t, "changed", changed, true)
	kit.Eq(t, "bytes", l.mu.bytes, 0)
}
