//go:build benchtests

package versus

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A sustained round ends at its number of jobs, and its table says so. The README keeps its other rows, and one for typed jobs.
func TestSustainedTables(t *testing.T) {
	out, _ := runProgram(t, 0, "-dir", t.TempDir(), "-json", "-run", "^sustained/", "-rounds", "1", "-records", "70")
	file := filepath.Join(t.TempDir(), "results")
	kit.Check(t, os.WriteFile(file, []byte(out), 0o666))
	kit.Eq(t, "rounds of 70 jobs", strings.Count(kit.Must(SustainedTable(file))(t), "| Runnel | 70 in "), len(sustainedKeys))

	const above, below = "Measured elsewhere.\n\n| enqueue and run jobs |\n", "| produce |\n"
	table := above + "| typed jobs of an earlier run |\n" + below
	for range 2 {
		table = kit.Must(SustainedInReadme(table, file))(t)
		kit.Contains(t, table, above+"| typed jobs with an id and a key, sustained", "|\n"+below)
		kit.Eq(t, "rows for typed jobs", strings.Count(table, "| typed jobs"), 1)
	}
}
