package tables

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Erase deletes the entries of keys in all collections, until the call has maxBytes. It returns how many keys are done.
func (c *Writing) Erase(keys []string, maxBytes int) (done int) {
	collections, err := Collections(c.state.work)
	c.Reading.Fail(err)
	for _, key := range keys {
		for _, prefix := range collections {
			if form.KindOf(prefix) == form.KindWindow && sabotage.On(sabotage.EraseSparesWindows) {
				continue
			}
			c.Reading.eachEntry(SpanOf(prefix, Under(key)), func(stateKey string, _ form.Entry) bool {
				c.delete(stateKey)
				return c.size() < maxBytes
			})
			if c.size() >= maxBytes {
				return done
			}
		}
		done++
	}
	return done
}
