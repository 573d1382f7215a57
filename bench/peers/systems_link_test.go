package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Both clients pass the verifier behind a link, and a client whose time is over is shown as such.
func TestLinkRows(t *testing.T) {
	t.Parallel()
	broker := kit.Must(kfake.NewCluster(kfake.NumBrokers(1)))(t)
	defer broker.Close()
	for limit, stopped := range map[string]int{"1s": 0, "1us": 4} {
		args := []string{
			"-dir", t.TempDir(), "-kafka", broker.ListenAddrs()[0], "-run", "^link/10Mbit/(produce|consume)$",
			"-time", limit, "-records", "2700", "-json",
		}
		var stdout, stderr strings.Builder
		if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
			t.Fatalf("exit status %d\n%s", status, &stderr)
		}
		file := filepath.Join(t.TempDir(), "results")
		kit.Check(t, os.WriteFile(file, []byte(stdout.String()), 0o666))
		table := kit.Must(versus.LinkTable(file))(t)
		kit.Contains(t, table, "| produce, 10 Mbit/s |", "| consume, 10 Mbit/s |")
		kit.Eq(t, "clients without progress", strings.Count(table, "nothing in"), stopped)
	}
}
