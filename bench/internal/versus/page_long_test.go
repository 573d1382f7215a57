package versus

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A sustained round ends at its number of jobs, and its table says so.
func TestSustainedTables(t *testing.T) {
	out, _ := runProgram(t, 0, "-dir", t.TempDir(), "-json", "-run", "^sustained/", "-rounds", "1", "-records", "70")
	file := filepath.Join(t.TempDir(), "results")
	kit.Check(t, os.WriteFile(file, []byte(out), 0o666))
	kit.Eq(t, "rounds of 70 jobs", strings.Count(kit.Must(SustainedTable(file))(t), "| Runnel | 70 in "), len(sustainedKeys))
}
