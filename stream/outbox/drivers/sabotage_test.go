//go:build linux && sabotage

package drivers

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/base/sabotage"
)

// Each switch of the outbox makes its test find wrong records. The other tests run with no switch on.
func TestSabotage(t *testing.T) {
	if postgres == nil {
		t.Skip("needs -postgres")
	}
	for s, args := range map[sabotage.Switch][]string{
		sabotage.OutboxListLeftOut:  {"-test.run=TestCrashBeforeTheMarks/sqlite"},
		sabotage.OutboxListIgnored:  {"-test.run=TestCrashBeforeTheMarks/sqlite"},
		sabotage.OutboxMarksTrusted: {"-test.run=TestEngineIsRestored/sqlite"},
		sabotage.OutboxCursor:       {"-test.run=TestRowsThatCommitOutOfOrder", "-postgres", *postgresBin},
	} {
		cmd := exec.Command(os.Args[0], args...)
		cmd.Env = append(os.Environ(), sabotage.Variable+"="+string(s))
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "wrong records") {
			t.Errorf("%s is not noticed: %v\n%s", s, err, out)
		}
	}
}
