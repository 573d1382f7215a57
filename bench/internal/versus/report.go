package versus

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// A report holds everything that the tables and charts need.
type report struct {
	Command     string           `json:"command"`
	Args        []string         `json:"args"`
	Time        time.Duration    `json:"time_ns"`
	Sustain     time.Duration    `json:"sustain_ns"`
	Environment host.Environment `json:"environment"`
	Systems     []description    `json:"systems"`
	Results     []result         `json:"results"`

	known []System // all of this program, also those that were not measured
}

type description struct {
	Name    string `json:"name"`
	Version string `json:"version,omitempty"`
	How     string `json:"how"`
}

// A result is a measured row.
type result struct {
	row
	Entries []entry `json:"entries"`
}

// An entry is one system in a row. It has figures or an error.
type entry struct {
	System     string         `json:"system"`
	Role       Role           `json:"role"`
	Durability string         `json:"durability,omitempty"`
	Median     harness.Sample `json:"median,omitempty"`
	Rounds     harness.Series `json:"rounds,omitempty"`
	Error      string         `json:"error,omitempty"`
}

func (rep *report) load(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var loaded report
	if err := json.Unmarshal(text, &loaded); err != nil || len(loaded.Results) == 0 {
		return errors.Join(fmt.Errorf("%s holds no results of -json", file), err)
	}
	*rep = loaded
	return nil
}

func (rep *report) write(o *options, w io.Writer) (err error) {
	switch {
	case o.json && o.program.alone:
		err = rep.writeLines(w)
	case o.json:
		err = json.NewEncoder(w).Encode(rep)
	default:
		_, err = io.WriteString(w, rep.markdown())
	}
	if o.charts != "" {
		err = errors.Join(err, rep.writeCharts(o.charts))
	}
	return err
}

func (rep *report) failures() (err error) {
	for _, r := range rep.Results {
		for _, e := range r.Entries {
			if e.Error != "" {
				err = errors.Join(err, fmt.Errorf("%s, %s: %s", r.Name, e.System, e.Error))
			}
		}
	}
	return err
}

// score is higher for a better entry, and 0 for one without figures.
func (r result) score(e entry) float64 { return r.sampleScore(e.Median) }

// sampleScore is score for one round, or for the medians.
func (r result) sampleScore(s harness.Sample) float64 {
	v := s[r.headline()]
	if v == 0 || r.headline() == harness.Rate {
		return v
	}
	return 1 / v
}

// ranked returns the entries, the best first.
func (r result) ranked() []entry {
	return slices.SortedStableFunc(slices.Values(r.Entries), func(a, b entry) int {
		return cmp.Compare(r.score(b), r.score(a))
	})
}

// best returns the best entry of a role, or the zero entry.
func (r result) best(role Role) entry {
	for _, e := range r.ranked() {
		if e.Role == role {
			return e
		}
	}
	return entry{}
}

func (r result) figure(e entry) string { return e.show(r.headline()) }

func (e entry) show(m harness.Metric) string {
	if e.Error != "" {
		return "failed"
	}
	return e.Median.Show(m)
}

// comparison says how far the subject is ahead of the best peer, or behind it.
func (r result) comparison() string {
	subject, peer := r.best(Subject), r.best(Peer)
	if r.score(subject) == 0 || r.score(peer) == 0 {
		return ""
	}
	ratio, word := r.score(subject)/r.score(peer), "ahead"
	if ratio < 1 {
		ratio, word = 1/ratio, "behind"
	}
	if subject.Rounds.Overlaps(peer.Rounds, r.headline()) {
		word += " (rounds overlap)"
	}
	return fmt.Sprintf("%.2f× %s", ratio, word)
}
