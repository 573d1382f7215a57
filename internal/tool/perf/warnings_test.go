package perf

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A run that is easier than production says so, and no other does.
func TestEasyRunsAreNamed(t *testing.T) {
	const oneValue = "randomized=true random-values=1 record-size=1000 linger=100ms "
	all := []string{"no effect on the jobs", "only choose a partition", "have no keys", "repeat within a batch", "page cache"}
	for _, c := range []struct{ words, sweep, want string }{
		{words: "keys=skewed workers=2 partitions=2", want: "no effect on the jobs"},
		{words: "keys=skewed workers=2", sweep: "per-key=0,1"},
		{words: "keys=even", want: "only choose a partition"},
		{words: "keys=even", sweep: "partitions=1,2"},
		{words: "workers=2 per-key=1", want: "have no keys"},
		{words: "key-count=5", want: "have no keys"},
		{words: oneValue + "compression=lz4", want: "repeat within a batch"},
		{words: oneValue},
		{words: oneValue + "compression=lz4 random-values=1000 random-share=0.5"},
		{words: "backlog=10000", want: "page cache"},
	} {
		withLab(t, func(l *lab) {
			o := l.options("rate=200 duration=1s " + c.words)
			o.Sweep = c.sweep
			warnings := strings.Join(l.run(o).Warnings, "\n")
			for _, text := range all {
				kit.Eq(l, c.words+": "+text, strings.Contains(warnings, text), text == c.want)
			}
		})
	}
}
