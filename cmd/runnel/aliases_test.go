package main

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// What users of other tools type works, or gets a hint.
func TestAliases(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, closed, fillQueue)
	f.mask(`runnel version .*`, "runnel version VERSION")
	f.transcript("aliases")
}
