package main

import (
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var withMinIO = flag.Bool("minio", false, "run the rows remote/, with the programs minio, litestream and sqlite3 of the PATH")

var withFlink = flag.Bool("flink", false, "run the rows of Flink, with the JDK and Maven of the PATH")

func TestMain(m *testing.M) {
	versus.RunTrialIfChild(peers)
	os.Exit(m.Run())
}

// Every embedded system does every row that it takes part in, and passes the verifier.
func TestEverySystem(t *testing.T) {
	for _, key := range versus.TriedRows {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			isTaken := false
			for _, s := range peers {
				err := versus.Try(t.Context(), s, key, t.TempDir())
				if errors.Is(err, versus.ErrNotTaken) {
					continue
				}
				isTaken = true
				if err != nil {
					t.Errorf("%s: %v", s.Name, err)
				}
			}
			if !isTaken && (strings.HasPrefix(key, "clients/") || strings.HasPrefix(key, "workers/")) {
				t.Error("no system takes part in this row, which only this module can run")
			}
		})
	}
}

// The row embed measures the size of a program with one adapter, so no alternative's adapter may link Runnel.
func TestAdaptersDoNotLinkRunnel(t *testing.T) {
	for _, s := range alternatives {
		if s.Package == "" {
			continue
		}
		linked := strings.Fields(string(kit.Must(exec.Command("go", "list", "-deps", s.Package).Output())(t)))
		kit.Eq(t, s.Name+" links Runnel", slices.Contains(linked, "github.com/runnelmq/runnel/stream"), false)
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

// The rows of a large state run with real processes and a kill, and give the figures of the manual.
func TestStateRows(t *testing.T) {
	args := []string{
		"-dir", t.TempDir(), "-run", "^state/", "-systems", "Runnel|SQLite", "-rounds", "1", "-time", "1ms", "-records", "500", "-json",
	}
	var stdout, stderr strings.Builder
	if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
		t.Fatalf("exit status %d\n%s", status, &stderr)
	}
	file := filepath.Join(t.TempDir(), "results")
	kit.Check(t, os.WriteFile(file, []byte(stdout.String()), 0o666))
	kit.Contains(t, kit.Must(versus.StateTables(file))(t), "| SQLite | No state |", "| 5,000 | the time to rebuild")
}

// The rows of shards that need no broker give the figures of the manual.
func TestShardRows(t *testing.T) {
	args := []string{"-dir", t.TempDir(), "-run", "^shards/", "-rounds", "1", "-time", "1ms", "-records", "500", "-json"}
	var stdout, stderr strings.Builder
	if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
		t.Fatalf("exit status %d\n%s", status, &stderr)
	}
	file := filepath.Join(t.TempDir(), "results")
	kit.Check(t, os.WriteFile(file, []byte(stdout.String()), 0o666))
	kit.Contains(t, kit.Must(versus.ShardTables(file))(t), "| One shard | Ratio of rates |", "| the meter with 64 shards, embedded |")
}

// Each job of Flink passes the verifier on both backends. The events fill more than one window.
func TestFlinkRows(t *testing.T) {
	if !*withFlink {
		t.Skip("needs -flink")
	}
	verified := 0
	for rows, records := range map[string]string{"^state/": "110000", "^nexmark/": "220000"} {
		args := []string{"-dir", t.TempDir(), "-run", rows, "-systems", "Flink", "-rounds", "1", "-records", records}
		var stdout, stderr strings.Builder
		if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
			t.Fatalf("exit status %d\n%s", status, &stderr)
		}
		verified += strings.Count(stdout.String(), "| 110,000")
	}
	kit.Eq(t, "verified entries", verified, 2*len(versus.FlinkKeys))
}

// Every row of the remote copy runs and leaves no files, and each of its figures is in some table.
func TestRemoteRows(t *testing.T) {
	if !*withMinIO {
		t.Skip("needs -minio")
	}
	dir := t.TempDir()
	args := []string{"-dir", dir, "-run", "^remote/", "-rounds", "1", "-time", "15ms", "-log", "10MB", "-records", "10000"}
	var stdout, stderr strings.Builder
	if status := versus.Run(t.Context(), peers, args, &stdout, &stderr); status != 0 {
		t.Fatalf("exit status %d\n%s", status, &stderr)
	}
	t.Log(&stdout)
	first := slices.IndexFunc(harness.Columns, func(c harness.Column) bool { return c.Metric == harness.WritesPerHour })
	for _, column := range harness.Columns[first:] {
		kit.Contains(t, stdout.String(), column.Title)
	}
	kit.Contains(t, stdout.String(), "Rate", "CPU per record", "p50", "p99")
	kit.Eq(t, "files left", len(kit.Must(os.ReadDir(dir))(t)), 0)
}
