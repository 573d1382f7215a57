//go:build sabotage

package streamtest_test

import (
	"regexp"
	"testing"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// The built-in checks of Torture notice an engine that breaks its promises.
func TestSabotageUnderTorture(t *testing.T) {
	finding := regexp.MustCompile(`(?s)run \d+ of.*?failure: (loss|transaction|wrong|duplication|cannot check)[^\n]*`)
	for _, s := range []sabotage.Switch{sabotage.NoSync, sabotage.NoDirSync, sabotage.MarkerFirst, sabotage.AcceptAhead} {
		// The programs are random, and the rarest fault takes up to a thousand of the 5000 runs.
		var out string
		for attempt := 0; attempt < 4 && !finding.MatchString(out); attempt++ {
			out = tortureChild("TestTorturePassesRandomPrograms", sabotage.Variable+"="+string(s), "-scale", "250")
		}
		t.Logf("%s: %s", s, finding.FindString(out))
		if !finding.MatchString(out) {
			t.Errorf("%s is not noticed:\n%s", s, out)
		}
	}
}
