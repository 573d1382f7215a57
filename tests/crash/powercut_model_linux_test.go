package crash

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// hear passes a child's lines to a model. late is true if a power cut has begun before they are read.
func hear(w childModel, late bool, lines ...string) error {
	l := &childListener{want: w, due: make(chan struct{}), done: make(chan struct{})}
	l.cutBegun.Store(late)
	l.listen(strings.NewReader(strings.Join(lines, "\n") + "\n"))
	return l.err
}

// The lines of a child's Open may be read only after the next power cut has begun. The model still learns which
// offsets the child may have used again, and still notices the loss of a synced record. It takes no promise. (A2, A5)
func TestLateLinesOfOpen(t *testing.T) {
	afterFirstCut := func() *cutModel {
		w := newCutModel(&LoopStats{})
		kit.Check(t, hear(w, false,
			"done clean bounds 0 0 0 0 0 0", "ready 0 0 0 0",
			"record 0 0 a 1 synced", "record 0 1 b 1 written", "record 0 2 c 1 written",
			"done clean sent 0 0 1.1 synced", "done clean sent 0 1 1.2 written", "done clean sent 0 2 1.3 written"))
		w.onPowerCut()
		return w
	}

	w := afterFirstCut()
	kit.Check(t, hear(w, true,
		"done clean bounds 0 2 0 0 0 0", "ready 2 0 0 0",
		"record 0 2 d 2 synced", "done clean sent 1 7 2.1 synced", "error A2: poll: the disk is gone"))
	kit.Eq(t, "acknowledged records", len(w.parts[0].acked), 2)
	kit.Eq(t, "durable end", w.parts[0].durable, 1)
	kit.Eq(t, "known records of the compacted topic", len(w.clean[cutCompacted].known), 2)
	kit.Eq(t, "durable end of the compacted topic", w.clean[cutCompacted].durable, 1)
	kit.Eq(t, "end that retention may have seen", w.clean[cutAged].most, 8)
	kit.Eq(t, "durable end under retention", w.clean[cutAged].durable, 0)

	for _, line := range []string{"ready 0 0 0 0", "done clean bounds 0 0 0 0 0 0", "error " + falseAckPrefix} {
		if hear(afterFirstCut(), true, line) == nil {
			t.Errorf("the late line %q is no failure", line)
		}
	}
}
