package group

import "testing"

// Describe says what members say of themselves also before there is a generation, when no protocol is chosen: what they
// say for the one that they like best.
func TestDescriptionBeforeTheFirstGeneration(t *testing.T) {
	bubble(t, Options{InitialDelay: rebalance}, func(b *fixture) {
		f, n := b.remote("f"), b.remote("n")
		f.r.Protocols, n.r.Protocols = protocols("sticky", "range"), protocols("range")
		said := func(state State, want ...string) {
			b.Helper()
			b.wantState(state, f, n)
			for i, m := range b.describe().Members {
				if string(m.Metadata) != want[i] {
					b.Fatalf("%v: %q, want %q", state, m.Metadata, want[i])
				}
			}
		}
		f.join()
		n.join()
		said(PreparingRebalance, "says to sticky", "says to range")
		b.advance(rebalance)
		said(CompletingRebalance, "says to range", "says to range")
	})
}
