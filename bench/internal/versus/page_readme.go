package versus

import (
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// readmeLines are the lines of the README's table. Their titles must be clear without any other page.
var readmeLines = []struct{ key, title string }{
	{"sustained/keyed", "run typed jobs with an id and a key, 64 workers, synced"},
	{"jobs/64", "run plain jobs, 64 workers, synced"},
	{"P5/1", "produce and wait, 1 caller, synced"},
	{"P5/64/p16", "produce and wait, 64 callers, 16 partitions, synced"},
	{"P1", "produce in bulk, not synced"},
	{"P7", "consume"},
}

// ReadmeKeys returns the keys of the rows that ReadmeTable needs.
func ReadmeKeys() (keys []string) {
	for _, line := range readmeLines {
		keys = append(keys, line.key)
	}
	return keys
}

// ReadmeTable returns the README's table as Markdown. It reads the file that one run has written with -json, and fails if a system has
// failed, or if a row lacks Runnel or an alternative.
func ReadmeTable(file string) (string, error) {
	rep, err := loadComplete(file, ReadmeKeys()...)
	if err != nil {
		return "", err
	}
	table := harness.Table{Head: []string{"Work", "Runnel", "Best alternative", "Ratio", "Runnel's round"}}
	for _, line := range readmeLines {
		r := rep.row(line.key)
		if r.score(r.best(Peer)) == 0 {
			return "", fmt.Errorf("the results have no alternative in the row %s", line.key)
		}
		own := r.best(Subject)
		table.Add(line.title, r.figure(own), r.alternative(r.figure), r.ratio(), own.roundTime())
	}
	return rep.withCaption(table), nil
}
