package versus

import (
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// sliceLog holds the joined records of each partition.
type sliceLog struct {
	store.Log
	partitions [][][]byte
}

func (l sliceLog) Scan(partition int, visit store.Visit) error {
	for offset, data := range l.partitions[partition] {
		if err := visit.Joined(data, int64(offset)); err != nil {
			return err
		}
	}
	return nil
}

// keyedTrial returns a trial whose log has the first n records of one caller, and that log's partitions.
func keyedTrial(key string, n int) (*trial, [][][]byte) {
	tr := tinyTrial(key, "")
	tr.Clients = 1
	tr.gen = dataset.NewGenerator(tr.Size)
	tr.sample = harness.Sample{}
	partitions := make([][][]byte, tr.Partitions)
	for i := range n {
		var key [store.KeySize]byte
		tr.gen.Key(&key, 0, i)
		p := store.PartitionOf(key[:], tr.Partitions)
		partitions[p] = append(partitions[p], store.Join(key[:], tr.gen.Value(0, i)))
	}
	tr.log = sliceLog{partitions: partitions}
	return tr, partitions
}

// A record that is changed, lost, doubled, late or in another partition fails a row with keys.
func TestVerifyKeyed(t *testing.T) {
	const records = 40
	for want, spoil := range map[string]func(p [][][]byte){
		"<nil>":              func([][][]byte) {},
		"other bytes":        func(p [][][]byte) { p[1][0][store.KeySize] ^= 1 },
		"of the first":       func(p [][][]byte) { p[1] = p[1][1:] },
		"offset 1: record":   func(p [][][]byte) { p[1][1] = p[1][0] },
		"follows record":     func(p [][][]byte) { slices.Reverse(p[1]) },
		"none that was sent": func(p [][][]byte) { slices.Reverse(p) },
		"read [0] records":   func(p [][][]byte) { clear(p) },
	} {
		tr, partitions := keyedTrial("P5/64/p16", records)
		spoil(partitions)
		kit.Contains(t, fmt.Sprint(tr.verifyKeyed([]int{records})), want)
	}
}

// After a kill a log may have more than was acknowledged, but not less.
func TestCrashKeepsAcknowledged(t *testing.T) {
	tr, _ := keyedTrial("crash/p16", 40)
	tr.Acknowledged = []int{39}
	kit.Check(t, tr.openCrashed())
	tr.Acknowledged = []int{41}
	kit.Contains(t, fmt.Sprint(tr.openCrashed()), "41 were acknowledged")
}
