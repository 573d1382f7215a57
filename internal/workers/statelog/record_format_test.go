package statelog

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// formats returns the formats of the entries and decisions that the log still has, without repeats in a row.
func (l *memoryLog) formats(t *testing.T) (formats []byte) {
	for _, r := range l.records[l.start:] {
		if kit.Must(headerOf(&r))(t).kind >= kindDecision {
			formats = append(formats, r.Key[len(magic)])
		}
	}
	return slices.Compact(formats)
}

// The format rises with the store's, and later keepers keep it wherever they begin to read. (F18)
func TestFormatNeverFalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog(t)
		k := takeOver(t, log)
		work := func(next func(*testing.T, Log) *keeper) {
			k.commit("a", 1)
			kit.Check(t, k.Decide(k.batch("b", 1), k.produce, func() error { return nil }))
			k.extract()
			k.close()
			k = next(t, log)
		}
		work(takeOverQuickly)
		kit.Check(t, k.readHistory())
		kit.Eq(t, "formats before the rise", log.formats(t), []byte{1})
		kit.Eq(t, "the successor's store is raised", k.store.HasRaisedFormat(), false)

		k.store.RaiseFormat()
		work(takeOverQuickly)
		kit.Eq(t, "it has begun at an extract", k.at.LacksHistory(), true)
		work(func(t *testing.T, log Log) *keeper { return takeOver(t, log) })
		kit.Check(t, k.Rewrite())
		kit.Eq(t, "formats", log.formats(t), []byte{1, 2})

		kit.Check(t, k.Trim())
		k.close()
		k = takeOver(t, log)
		k.commit("c", 1)
		kit.Eq(t, "formats after a rewrite", log.formats(t), []byte{2})
	})
}
