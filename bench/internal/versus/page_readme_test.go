package versus

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each line compares Runnel with the best alternative, round by round. A run that lacks a row or an alternative gives no table.
func TestReadmeTable(t *testing.T) {
	own := measured("Runnel", Subject, 100, 110, 150)
	own.Median[harness.Seconds] = 1.5
	best := measured("best", Peer, 100, 100, 125)
	best.Durability = "written"
	entries := []entry{own, best, measured("slow", Peer, 10, 10, 10), measured("machine", Limit, 900)}
	tableOf := func(keys []string, entries []entry) (string, error) {
		var rep report
		for _, key := range keys {
			rep.Results = append(rep.Results, result{Name: key, Entries: entries})
		}
		file := filepath.Join(t.TempDir(), "results")
		kit.Check(t, os.WriteFile(file, kit.Must(json.Marshal(rep))(t), 0o666))
		return ReadmeTable(file)
	}

	table := kit.Must(tableOf(ReadmeKeys(), entries))(t)
	kit.Contains(t, table, "| consume | 110 /s | 100 /s (best) | 1.10 (1.00 to 1.20) | 1.5 s |\n")
	kit.Eq(t, "lines", strings.Count(table, "(best)"), 6)

	_, err := tableOf(ReadmeKeys()[1:], entries)
	kit.Contains(t, fmt.Sprint(err), "no figure of Runnel in the row sustained/keyed")
	_, err = tableOf(ReadmeKeys(), entries[:1])
	kit.Contains(t, fmt.Sprint(err), "no alternative in the row sustained/keyed")
}
