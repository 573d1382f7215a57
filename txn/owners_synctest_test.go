package txn

import (
	"maps"
	"slices"
	"testing"
)

// owners returns the producer ids in the map of transaction owners.
func (b *bed) owners() []int64 {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	return slices.Sorted(maps.Keys(b.c.mu.owners))
}

// The map of owners does not grow: a finished transaction leaves no entry, however it has ended.
func TestFinishedTransactionLeavesNoOwner(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"commit":  (*producer).commit,
		"abort":   (*producer).abort,
		"timeout": func(p *producer) { p.b.pass(timeout) },
		"leave":   func(p *producer) { check(p.b, p.leave()) },
		"commit and restart": func(p *producer) {
			p.commit()
			p.b.restart(power)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *bed) {
				p := b.native("x").began()
				p.wrote("v", p0, p1)
				if ids := b.owners(); !slices.Equal(ids, []int64{p.now.ID}) {
					b.Fatalf("producer ids %v have an owner, want only %d", ids, p.now.ID)
				}
				end(p)
				b.pass(2 * finishAfter)
				if ids := b.owners(); len(ids) > 0 {
					b.Fatalf("all transactions are finished, and producer ids %v still have an owner", ids)
				}
			})
		})
	}
}
