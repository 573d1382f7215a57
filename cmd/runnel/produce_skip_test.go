package main

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// produceRows runs produce for CSV on an engine, and returns the list of --skip-lines that its error has, or "" after a success.
func produceRows(t *testing.T, e *stream.Engine, rows, skipped string) string {
	a := newApp(t.Context(), strings.NewReader(rows), io.Discard, io.Discard)
	defer a.out.close()
	p := &consoleProducer{a: a, req: ops.ProduceRequest{Topic: "t"}, format: inputFormat{syntax: csvSyntax, keyField: "key"}}
	if skipped != "" {
		kit.Check(t, p.skipped.Set(skipped))
	}
	err := p.run(ops.InProgram(e, a.out))
	if err == nil {
		return ""
	}
	kit.Says(t, err, stream.ErrDiskFull, "--skip-lines")
	list := regexp.MustCompile(`--skip-lines ([-,\d]+)`).FindStringSubmatch(err.Error())[1]
	if skipped == "" && strings.Contains(list, ",") {
		last := strings.LastIndexAny(list, "-,") + 1
		kit.Contains(t, err.Error(), "up to line "+list[last:]+",")
	}
	return list
}

// The advice of each error continues the import, so that each row is stored once, and the rows of a key keep their order.
func TestProduceContinuesAfterAFullDisk(t *testing.T) {
	kit.Slow(t)
	const count = 3000
	rows := "key,number,padding\n"
	for i := range count {
		rows += fmt.Sprintf("k%d,%04d,%0*d\n", i%7, i, 1+i%200, 0)
	}
	for _, partitions := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			const minFree = 1 << 20
			disk, o := vfs.NewSim(1), stream.Options{MinFree: minFree}
			internals.SetFS(&o, disk)
			e := kit.Must(stream.Open("/data", &o))(t)
			defer e.Close()
			kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: partitions}))
			streamtest.Produce(t, e, "other", "first") // the journal takes its space

			runs := 0
			for skipped := ""; runs == 0 || skipped != ""; runs++ {
				disk.SetFree(minFree + 140_000)
				skipped = produceRows(t, e, rows, skipped)
				kit.Eq(t, "one partition has later lines", partitions == 1 && strings.Contains(skipped, ","), false)
			}
			kit.Eq(t, "it has continued twice", runs > 2, true)

			stored := streamtest.ReadAll(t, e, "t")
			kit.Eq(t, "records", len(stored), count)
			last := map[string]string{}
			for _, r := range stored {
				if string(r.Value) <= last[string(r.Key)] {
					t.Fatalf("%.40s follows %.40s", r.Value, last[string(r.Key)])
				}
				last[string(r.Key)] = string(r.Value)
			}
		})
	}
}

func FuzzLineSet(f *testing.F) {
	for _, list := range []string{"1-900,912", "5,4,1-2,2-3", "3-1", "0", "9223372036854775807,1", ""} {
		f.Add(list)
	}
	f.Fuzz(func(t *testing.T, list string) {
		var set, again lineSet
		if set.Set(list) != nil {
			return
		}
		kit.Check(t, again.Set(set.String()))
		kit.Eq(t, "the set", again, set)
		for _, r := range set {
			kit.Eq(t, "has its ends, and not the line before", set.has(r.first) && set.has(r.last) && !set.has(r.first-1), true)
		}
	})
}
