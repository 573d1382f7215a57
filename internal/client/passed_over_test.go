package client

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Whatever is accepted and lost again, a sequence up to the last one fails exactly if the partition lacks it.
func TestPassedOverAsAModel(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(20, 200), func(t *testing.T, r *rand.Rand) {
		var p PassedOver
		stored := []int64{0}
		for range 100 {
			if r.IntN(5) == 0 {
				stored = stored[:max(len(stored)-r.IntN(4), 1)]
			}
			last := stored[len(stored)-1]
			next := last + 1 + r.Int64N(3)
			p.Accept(last, next, 1)
			stored = append(stored, next)
			for sequence := int64(1); sequence <= next; sequence++ {
				kit.Eq(t, "is a duplicate", p.Check(kafka.TopicPartition{}, sequence) == nil, slices.Contains(stored, sequence))
			}
		}
	})
}

func TestPassedOverKeepsTheLatestGaps(t *testing.T) {
	for partitions, kept := range map[int]int64{1: 65536, 4: 16384, 1000: 128} {
		var p PassedOver
		const last = 200_000
		for sequence := int64(2); sequence <= last; sequence += 2 {
			p.Accept(sequence-2, sequence, partitions)
		}
		kit.Is(t, p.Check(kafka.TopicPartition{}, last-2*kept+1), kafka.ErrInvalidRecord)
		kit.Check(t, p.Check(kafka.TopicPartition{}, last-2*kept-1))
	}
}
