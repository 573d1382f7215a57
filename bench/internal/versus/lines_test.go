package versus

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The program bench takes all its published flags, and prints a line of JSON for each row.
func TestRunAlone(t *testing.T) {
	dir, profiles := t.TempDir(), t.TempDir()
	args := []string{
		"-run", "^(P5/1|P7/g.)$", "-rounds", "2", "-n", "0.001", "-json", "-dir", dir,
		"-cpuprofile", filepath.Join(profiles, "cpu"), "-memprofile", filepath.Join(profiles, "mem"),
	}
	var stdout, stderr strings.Builder
	if status := RunAlone(t.Context(), args, &stdout, &stderr); status != 0 {
		t.Fatalf("exit status %d\n%s", status, &stderr)
	}
	var lines []line
	for text := range strings.Lines(stdout.String()) {
		var l line
		kit.Check(t, json.Unmarshal([]byte(text), &l))
		lines = append(lines, l)
	}
	if len(lines) != 3 {
		t.Fatalf("want 3 lines:\n%s", &stdout)
	}
	synced, one, four := lines[0], lines[1], lines[2]
	kit.Eq(t, "limit", synced.Limits[0].Label, "machine")
	kit.Eq(t, "ratio", synced.Ratio, synced.Rate/synced.Limits[0].Rate)
	kit.Eq(t, "rounds", len(synced.Seconds), 2)
	kit.Eq(t, "records, scaled by -n", four.ReadBack, 1000)
	kit.Eq(t, "ratio to a group of one", four.RateRatio, four.Rate/one.Rate)
	kit.Eq(t, "profiles", len(kit.Must(os.ReadDir(profiles))(t)), 2)
	kit.Eq(t, "files left", len(kit.Must(os.ReadDir(dir))(t)), 0)
}
