package main

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	versus.RunTrialIfChild(peers)
	os.Exit(m.Run())
}

// Every embedded system does every row that it takes part in, and passes the verifier.
func TestEverySystem(t *testing.T) {
	for _, s := range peers {
		t.Run(s.Name, func(t *testing.T) {
			t.Parallel()
			for _, key := range versus.TriedRows {
				err := versus.Try(t.Context(), s, key, t.TempDir())
				if err != nil && !errors.Is(err, versus.ErrNotTaken) {
					t.Errorf("%s: %v", key, err)
				}
			}
		})
	}
}

// A peer runs in a child process, and the summary compares Runnel with it.
func TestRun(t *testing.T) {
	args := []string{"-dir", t.TempDir(), "-run", "^P4$", "-systems", "Runnel|bbolt", "-rounds", "1", "-time", "1ms"}
	var stdout, stderr strings.Builder
	if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
		t.Fatalf("exit status %d\n%s", status, &stderr)
	}
	kit.Eq(t, "bbolt is the best alternative", strings.Contains(stdout.String(), "(bbolt)"), true)
}
