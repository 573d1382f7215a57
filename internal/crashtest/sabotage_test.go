//go:build sabotage

package crashtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/sabotage"
)

// catches lists for each switch the test and seed that detect it, and the start of the failure message.
var catches = map[sabotage.Switch]struct {
	test string
	args []string
	says string
}{
	sabotage.NoSync:          {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.SyncBeforeWrite: {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.NoDirSync:       {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.KeepTail:        {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A3/A6"},
	sabotage.IgnoreCRC:       {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.TrustProducers:  {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "C1"},
	sabotage.RetrySync:       {"TestLogSurvivesFailingOperations", []string{"-seed", "1"}, "A1/A2"},
	sabotage.Unmap:           {"TestReadersOfSegmentsThatAreTakenAway", []string{"-seed", "1", "-readerrounds", "8"}, "B1"},
	sabotage.SwapNoSync:      {"TestLogSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.DirSyncFirst:    {"TestTraces", nil, "A10"},
	sabotage.AnyGeneration:   {"TestOldGenerationsAreRefused", nil, "E2"},
	sabotage.CommitAhead:     {"TestEngineSurvivesEveryCut", []string{"-seed", "1"}, "A1/A2"},
	sabotage.MarkerFirst:     {"TestTransactionsSurviveEveryCut", []string{"-seed", "1"}, "D"},
	sabotage.DecisionNoSync:  {"TestTransactionsSurviveEveryCut", []string{"-seed", "1"}, "D"},
	sabotage.AttemptLate:     {"TestQueueAsAModel", []string{"-seed", "1"}, "G4"},
	sabotage.AcceptAhead:     {"TestQueueAsAModel", []string{"-seed", "1"}, "G2"},
}

// sabotageSizes are large enough for the seeds above to detect each switch.
var sabotageSizes = strings.Fields(
	"-cuts 10000 -enginecuts 1000 -logfaults 8 -txnseeds 2 -txnshare 0.1 -queuehistories 30")

// detectTimeout is the time limit for detecting a switch.
const detectTimeout = time.Minute

// Each sabotage switch is detected by its test within a minute, and the same tests pass with no switch on.
func TestSabotage(t *testing.T) {
	clean := map[string]bool{}
	for _, s := range sabotage.All {
		t.Run(string(s), func(t *testing.T) {
			c, ok := catches[s]
			if !ok {
				t.Fatal("no test is named for it")
			}
			args := slices.Concat([]string{"-test.run", "^" + c.test + "$"}, sabotageSizes, c.args)
			begin := time.Now()
			out, err := rerun(t, string(s), args)
			var exit *exec.ExitError
			if !errors.As(err, &exit) || !strings.Contains(out, ": "+c.says) {
				t.Fatalf("not noticed: %v\n%s", err, out)
			}
			t.Logf("noticed after %v: %s", time.Since(begin).Round(10*time.Millisecond), line(out, c.says))
			if key := fmt.Sprint(args); !clean[key] {
				clean[key] = true
				if out, err := rerun(t, "", args); err != nil {
					t.Fatalf("with nothing broken: %v\n%s", err, out)
				}
			}
		})
	}
}

// rerun runs this binary with a switch on.
func rerun(t *testing.T, s string, args []string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), detectTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = append(os.Environ(), sabotage.Variable+"="+s)
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return string(out), err
}

// line returns the line of out that contains text.
func line(out, text string) string {
	for l := range strings.Lines(out) {
		if strings.Contains(l, ": "+text) {
			return strings.TrimSpace(l)
		}
	}
	return ""
}
