package tables

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Erase deletes the entries of keys in all collections, until the call has maxBytes. It returns how many keys are done.
//
// A call keeps the old values in memory, so that it can be undone. So it also ends once those fill a batch.
func (c *Writing) Erase(keys []string, maxBytes int) (done int) {
	collections, err := Collections(c.state.work)
	c.Reading.Fail(err)
	oldBytes := 0
	hasRoom := func() bool { return c.size() < maxBytes && oldBytes < form.MaxBatchBytes }
	for _, key := range keys {
		for _, prefix := range collections {
			if form.KindOf(prefix) == form.KindWindow && sabotage.On(sabotage.EraseSparesWindows) {
				continue
			}
			c.Reading.eachEntry(SpanOf(prefix, Under(key)), func(stateKey string, old form.Entry) bool {
				c.delete(stateKey)
				oldBytes += len(old.Value)
				return hasRoom()
			})
			if !hasRoom() {
				return done
			}
		}
		done++
	}
	return done
}
