package perf

import (
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The bytes that are sent are those of the batches. Producers that share a client count it once.
func TestSentBytes(t *testing.T) {
	for words, want := range map[string]struct{ least, most float64 }{
		"": {1, 1.05}, "compression=lz4": {0.05, 0.15}, "send=wait producers=3": {1.05, 1.1},
	} {
		withLab(t, func(l *lab) {
			rep := l.run(l.options("rate=200 duration=1s randomized=true random-values=1 record-size=1000 linger=100ms " + words))
			row := rep.Rows[0]
			between(l, words+": the share that is sent", row.SentPerSecond/row.BytesPerSecond, want.least, want.most)
			kit.Eq(l, "records", row.traffic.Records, row.Rounds[0].Checked)
			kit.Contains(l, strings.Join(rep.Table()[0], " "), "SENT")
		})
	}
}

// Only a directory has memory and writes that are the target's.
func TestMemoryIsOfADirectory(t *testing.T) {
	withLab(t, func(l *lab) {
		o := l.options("rate=100 duration=1s")
		o.Targets = append(o.Targets, Target{Name: l.TempDir()})
		rep := l.run(o)
		kit.Eq(l, "the memory and the writes of a server", float64(rep.Rows[0].Memory)+rep.Rows[0].WrittenPerSecond, 0)
		kit.Eq(l, "a directory has memory", rep.Rows[1].Memory > 1<<20, runtime.GOOS == "linux")
		kit.Eq(l, "the table has it", slices.Contains(rep.Table()[0], "MEMORY"), runtime.GOOS == "linux")
	})
}
