package crash

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// An effect is a call of Finish or Save that has to happen once: a step, or the end of a job. Each try has a token of its
// own, which is its result or note, and the value of its record.
type effect struct {
	tried     []string
	known     string // the token that is known to be durable
	hasRecord bool
	isRefused bool // Cancel has finished its job, or its parent has seen another outcome
}

// A modelWorkflow runs some steps, waits for a signal, starts children, waits for them and finishes.
type modelWorkflow struct {
	steps, children int
	exists          bool // its record is known to be durable
	isSignalled     bool // Signal has returned
}

// A modelDocument is an id whose records replace each other.
type modelDocument struct {
	sent, acknowledged, ran int // the highest versions
	running                 int // handlers
}

// pollerRounds is the length of a chain of jobs with one id.
const pollerRounds = 4

// workflowModel is what the callers have been told. queueHistory.mu guards it.
type workflowModel struct {
	*verdict
	effects   map[string]*effect
	workflows map[string]*modelWorkflow
	documents map[string]*modelDocument
	pollers   map[string]bool // whether its first record is known to be durable
	tokens    int
	counts    *workflowStats
}

type workflowStats struct{ Workflows, Effects, Repeats, Suspends, Children, Cancels, Versions, Waits, Unknown int }

func (m *workflowModel) effect(name string) *effect {
	if m.effects[name] == nil {
		m.effects[name] = new(effect)
	}
	return m.effects[name]
}

// try returns the token for a call.
func (m *workflowModel) try(name string, hasRecord bool) string {
	m.tokens++
	token := fmt.Sprintf("%s=%d", name, m.tokens)
	e := m.effect(name)
	if len(e.tried) > 0 {
		m.counts.Repeats++
	}
	e.tried = append(e.tried, token)
	e.hasRecord = hasRecord
	return token
}

// know records that a token is durable. source says how that has become known.
func (m *workflowModel) know(name, token, source string) {
	switch e := m.effect(name); {
	case !slices.Contains(e.tried, token):
		m.fail("G14: %s has %q for %s, which no call has passed", source, token, name)
	case e.known != "" && e.known != token:
		m.fail("G14: %s has %q, after %q", source, token, e.known)
	case e.isRefused:
		m.fail("G14: %s has %q, although the job has ended in another way", source, token)
	default:
		e.known = token
	}
}

// onStart checks that a job is not delivered again once its end is known to be durable. end is the name of that end.
func (m *workflowModel) onStart(end string) {
	if e := m.effect(end); e.known != "" {
		m.fail("G14: the job runs again after %q", e.known)
	}
}

// onSaved checks what Saved has returned at the start of a step. A note that was found is durable, and a durable note must be found.
func (m *workflowModel) onSaved(name, token string, found bool) {
	if found {
		m.know(name, token, "Saved")
	} else if known := m.effect(name).known; known != "" {
		m.fail("G15: the note %q is lost", known)
	}
}

// onChild checks and records the outcome that a parent has seen for a child that has ended.
func (m *workflowModel) onChild(end string, child stream.ChildJob) {
	switch e := m.effect(end); {
	case child.Outcome == stream.JobAccepted:
		m.know(end, string(child.Result), "the parent")
	case e.known != "" || child.Outcome != stream.JobDied && child.Outcome != stream.JobCancelled:
		m.fail("G17: the parent sees %s as %v; its result is %q", end, child.Outcome, e.known)
	default:
		e.isRefused = true
	}
}

func (m *workflowModel) onCancelled(end string) {
	m.counts.Cancels++
	e := m.effect(end)
	if e.known != "" {
		m.fail("G14: cancelled after %q", e.known)
	}
	e.isRefused = true
}

// checkEnd compares the model with the records of all effects and with the history, once no job is open. Without a
// history that is complete, that is nil.
func (m *workflowModel) checkEnd(records []stream.Record, history []stream.Job) {
	produced := m.checkTokens("the log", len(records), func(i int) []byte { return records[i].Value })
	listed := m.checkTokens("the history", len(history), func(i int) []byte { return history[i].Result })
	for _, name := range slices.Sorted(maps.Keys(m.effects)) {
		e := m.effects[name]
		if e.known == "" {
			continue
		}
		m.counts.Effects++
		if e.hasRecord && !produced[name] {
			m.fail("G14: %q lacks its record", e.known)
		}
		if history != nil && strings.HasSuffix(name, "/end") && !listed[name] {
			m.fail("G19: %q is not in the history", e.known)
		}
	}

	for id, w := range m.workflows {
		// A crash may have hidden the success of a call that leaves no trace.
		end := m.effect(id + "/end")
		mayBeHidden := len(end.tried) > 0 && !end.hasRecord && history == nil
		if w.exists && end.known == "" && !mayBeHidden {
			m.fail("G14: %s has never finished", id)
		}
	}
	for id, d := range m.documents {
		if d.ran < d.acknowledged {
			m.fail("G18: version %d of %s was acknowledged, and the last to run was %d", d.acknowledged, id, d.ran)
		}
	}
	// A lost replacement also ends a chain, so the check that names it comes first.
	for id, exists := range m.pollers {
		if exists && m.effect(fmt.Sprintf("%s/%d/end", id, pollerRounds-1)).known == "" {
			m.fail("G14: the chain of %s has ended early", id)
		}
	}
}

// checkTokens checks that a source has each effect at most once, and returns their names.
func (m *workflowModel) checkTokens(source string, n int, at func(i int) []byte) map[string]bool {
	names := map[string]bool{}
	for i := range n {
		token := string(at(i))
		name, _, isToken := strings.Cut(token, "=")
		if !isToken {
			continue
		}
		if names[name] {
			m.fail("G14: %s has %s twice", source, name)
		}
		names[name] = true
		m.know(name, token, source)
	}
	return names
}
