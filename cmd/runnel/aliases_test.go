package main

import "testing"

// What users of other tools type works, or gets a hint.
func TestAliases(t *testing.T) {
	f := newFixture(t, closed, fillQueue)
	f.mask(`runnel version .*`, "runnel version VERSION")
	f.transcript("aliases")
}
