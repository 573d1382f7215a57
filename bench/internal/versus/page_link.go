package versus

import (
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// LinkTable is like StateTables for the suite catalog.Link.
func LinkTable(file string) (string, error) {
	var rep report
	if err := rep.load(file); err != nil {
		return "", err
	}
	table := harness.Table{Head: []string{"Work", "Runnel", "Share of the link", "franz-go", "Share of the link", "Key"}}
	for _, r := range rep.Results {
		own, peer := r.best(Subject), r.best(Peer)
		table.Add(r.Title, r.progress(own), own.show(harness.LinkShare), r.progress(peer), peer.show(harness.LinkShare), r.Name)
	}
	return rep.machineSentence() + "\n" + table.Compact(), rep.failures()
}

// progress is an entry's rate, and says if its time was over before it had finished.
func (r result) progress(e entry) string {
	switch records := int(e.Median[harness.Verified]); {
	case records == 0:
		return fmt.Sprintf("nothing in %.0f s", e.Median[harness.Seconds])
	case records < r.Records:
		return r.figure(e) + ", unfinished"
	}
	return r.figure(e)
}
