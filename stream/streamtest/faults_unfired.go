package streamtest

import "testing"

// requireFiring fails the test at its end unless the fault has then fired or been lifted, as isSettled reports. remedy says how to lift
// it. Without this, a test could pass that has never met the failure that it is about.
func requireFiring(t testing.TB, fault, remedy string, isSettled func() bool) {
	t.Helper()
	t.Cleanup(func() {
		t.Helper()
		if !isSettled() && !t.Skipped() {
			t.Errorf("streamtest: %s has never fired, so the test has not tried it; if that is intended, %s", fault, remedy)
		}
	})
}

const callLift = "call the function that lifts it"
