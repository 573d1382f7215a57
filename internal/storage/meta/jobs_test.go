package meta

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The stored bytes are those of docs/dev/format.md. Package jobtable tests what follows the prefix.
func TestPrefixOfJobs(t *testing.T) {
	prefix := PartitionID{TopicID{15: 1}, 2}.jobsPrefix("q")
	kit.Eq(t, "prefix", fmt.Sprintf("%x", prefix), fmt.Sprintf("0b%032x%08x0171", 1, 2))
}

func FuzzQueueKeys(f *testing.F) {
	p := id(1, 0)
	f.Add(append(p.jobsPrefix("q"), "\x09\x80"+string(make([]byte, 15))...), []byte{8, 10: 2, 'i', 'r'})
	f.Add(append(p.jobsPrefix("q"), kindLostJobs), putInt64(1))
	f.Add(append(id(1, jobtable.AllPartitions).jobsPrefix("q"), "ii"...), []byte{0, 2, 4, 6})
	f.Add(p.floorKey("q"), QueueFloor{Jobs: &jobtable.Summary{Next: 1}}.encode())
	f.Add(p.runKey("q", 1), QueueRun{From: 1, To: 2}.encode())
	f.Fuzz(func(t *testing.T, k, v []byte) {
		_ = checkQueueKey(k, v) // it must not panic
		if floor, ok := decodeQueueFloor(v); ok {
			again, _ := decodeQueueFloor(floor.encode())
			kit.Eq(t, "floor", again.encode(), floor.encode())
		}
	})
}
