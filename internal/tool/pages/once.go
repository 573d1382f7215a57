package pages

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"sync"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// A browser can send a form several times, such as after a double click or a reload. So each question has a random token in its form,
// and a site makes the change only for the first copy of that form.

// tokenField returns the hidden field that tells a question from all others.
func tokenField() setting { return setting{"token", rand.Text()} }

// rememberedChanges is how many changes a site remembers.
const rememberedChanges = 1000

// recentChanges has the changes that are running, or have run lately.
type recentChanges struct {
	mu struct {
		sync.Mutex
		byForm map[formDigest]*changeResult
		order  []formDigest // the oldest first
	}
}

type formDigest [sha256.Size]byte

type changeResult struct {
	done chan struct{} // closed when the other fields are set
	jobs int
	err  error
}

// mayHaveHadEffects reports whether the change must not be tried again.
func (r *changeResult) mayHaveHadEffects() bool {
	select {
	case <-r.done:
		return r.err == nil || r.jobs > 0 || errors.Is(r.err, stream.ErrOutcomeUnknown) || errors.Is(r.err, ops.ErrLostConnection)
	default:
		return true
	}
}

// begin returns the result for a form. If isFirst, the caller has to make the change and complete that result.
func (c *recentChanges) begin(form formDigest) (_ *changeResult, isFirst bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	earlier := c.mu.byForm[form]
	if earlier != nil && earlier.mayHaveHadEffects() {
		return earlier, false
	}
	if c.mu.byForm == nil {
		c.mu.byForm = map[formDigest]*changeResult{}
	}
	if earlier == nil {
		c.mu.order = append(c.mu.order, form)
	}
	if len(c.mu.order) > rememberedChanges {
		delete(c.mu.byForm, c.mu.order[0])
		c.mu.order = c.mu.order[1:]
	}
	result := &changeResult{done: make(chan struct{}), err: stream.ErrOutcomeUnknown} // the error stays if the change panics
	c.mu.byForm[form] = result
	return result, true
}

// once makes a change, and returns how many jobs it has changed. For a repeat of the same form, it returns the first result instead.
func (v *visit) once(change func() (jobs int, _ error)) (jobs int, _ error) {
	form := v.request.PostForm
	if !form.Has("token") {
		return change()
	}
	result, isFirst := v.site.changes.begin(sha256.Sum256([]byte(v.here() + " " + form.Encode())))
	if isFirst {
		defer close(result.done)
		result.jobs, result.err = change()
	} else {
		v.isRepeat = true
		<-result.done
	}
	return result.jobs, result.err
}
