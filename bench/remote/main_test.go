package main

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var withMinIO = flag.Bool("minio", false, "run each row, with the programs minio, litestream and sqlite3 of the PATH")

func TestMain(m *testing.M) {
	runInstanceIfChild()
	os.Exit(m.Run())
}

// A record's delay ends with the first state that has it, and a heartbeat changes nothing.
func TestDelays(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	acked := []time.Time{at(0), at(2), at(3), at(5)}
	got := delays(acked, []storedState{{1, at(1)}, {3, at(6)}, {3, at(7)}, {4, at(10)}})
	if want := []time.Duration{4 * time.Second, 3 * time.Second, 5 * time.Second}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Every row runs and leaves no files, and every figure is in some table.
func TestEveryRowRuns(t *testing.T) {
	if !*withMinIO {
		t.Skip("needs -minio")
	}
	dir := t.TempDir()
	args := strings.Fields("-rounds 1 -time 2s -mb 10 -jobs 10000 -partitions 20 -lease 2s")
	var out strings.Builder
	kit.Check(t, run(t.Context(), append(args, "-dir", dir), &out))
	for _, figure := range figures {
		kit.Eq(t, figure.Title, strings.Contains(out.String(), figure.Title), true)
	}
	kit.Eq(t, "files left", len(kit.Must(os.ReadDir(dir))(t)), 0)
}
