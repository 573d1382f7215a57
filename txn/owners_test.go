package txn

import (
	"maps"
	"math"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// owners returns the producer ids in the map of transaction owners.
func (b *fixture) owners() []int64 {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	return slices.Sorted(maps.Keys(b.c.mu.owners))
}

// The map of owners does not grow: a finished transaction leaves no entry, however it has ended.
func TestFinishedTransactionLeavesNoOwner(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"commit":       (*producer).commit,
		"abort":        (*producer).abort,
		"timeout":      func(p *producer) { kit.Advance(timeout) },
		"leave":        func(p *producer) { kit.Check(p.b, p.leave()) },
		"new instance": func(p *producer) { p.mustInit() },
		"commit and new instance": func(p *producer) {
			p.commit()
			p.mustInit()
		},
		"commit and Init of unknown outcome": func(p *producer) {
			p.commit()
			p.b.disk.Inject(failSync)
			kit.Is(p.b, p.init(), kafka.ErrOutcomeUnknown)
			p.b.repairStore()
		},
		"commit and restart": func(p *producer) {
			p.commit()
			p.b.restart(power)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				p := b.local("x").mustInit()
				p.wrote("v", p0, p1)
				if ids := b.owners(); !slices.Equal(ids, []int64{p.now.ID}) {
					b.Fatalf("producer ids %v have an owner, want only %d", ids, p.now.ID)
				}
				end(p)
				kit.Advance(2 * finishAfter)
				if ids := b.owners(); len(ids) > 0 {
					b.Fatalf("all transactions are finished, and producer ids %v still have an owner", ids)
				}
			})
		})
	}
}

// A producer id whose epochs have run out leaves the map of owners, even if transactions follow without a pause.
func TestExhaustedProducerIDLeavesNoOwner(t *testing.T) {
	bubble(t, func(b *fixture) {
		b.storeEpoch("x", math.MaxInt16-2)
		p := b.local("x").mustInit()
		for range 2 {
			p.wrote("v", p0)
			p.commit()
		}
		if ids := b.owners(); !slices.Equal(ids, []int64{p.now.ID}) {
			b.Fatalf("producer ids %v have an owner, want only %d", ids, p.now.ID)
		}
	})
}
