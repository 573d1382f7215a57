package tables

import (
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Erase deletes the entries of keys in all collections, until the call is as large as a batch. It returns how many keys are done.
func (c *Writing) Erase(keys []string) (done int) {
	collections := c.collections()
	for _, key := range keys {
		for _, prefix := range collections {
			under := Under(key)
			if form.KindOf(prefix) == form.KindWindow && sabotage.On(sabotage.EraseSparesWindows) {
				continue
			}
			if form.KindOf(prefix) == form.KindWindow {
				under = cache.Span{From: form.Escape(under.From), To: form.Escape(under.To)}
			}
			c.Reading.eachEntry(spanOf(prefix, under), func(stateKey string, _ form.Entry) bool {
				c.delete(stateKey)
				return c.size() < form.MaxBatchBytes
			})
			if c.size() >= form.MaxBatchBytes {
				return done
			}
		}
		done++
	}
	return done
}

// collections returns the prefixes of all tables, windows and timers that have entries, also of those that the program no longer knows.
func (c *Writing) collections() (prefixes []string) {
	for _, kind := range []form.Kind{form.KindTable, form.KindWindow, form.KindTimer} {
		for span := cache.Prefixed(kind.Prefix()); ; {
			key, err := cache.First(c.state.work, span)
			c.Reading.Fail(err)
			name, _, ok := form.SplitKey(key)
			if !ok {
				break
			}
			prefixes = append(prefixes, form.Key(kind, name, ""))
			span.From = cache.Prefixed(prefixes[len(prefixes)-1]).To
		}
	}
	return prefixes
}
