package rules

import (
	"hash/fnv"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// FirstLine is the least ReadyBatch of a job that is set aside for a worker of its kind. No count of batches gets that far.
const FirstLine = 1 << 62

// LineOf returns the ReadyBatch of the jobs of a kind that are set aside. It is stored.
func LineOf(kind []byte) int64 {
	hash := fnv.New64a()
	hash.Write(kind)
	return FirstLine + int64(hash.Sum64()%(FirstLine/2))
}

// IsAside reports whether a job waits in the line of its kind.
func IsAside(job *jobtable.Job) bool {
	return job.State == jobtable.Ready && job.ReadyBatch >= FirstLine
}

// setAside puts a job that waits for a worker into the line of its kind. That overwrites ReadyBatch, which showed when a held job got its
// slot. So a job that may have been held stores the current time in RetryAt instead.
func (r Rules) setAside(job *jobtable.Job, e *Event) {
	if job.State == jobtable.Ready && job.Is(jobtable.HasSlot) && !job.Is(jobtable.Started) {
		job.RetryAt = r.Steady
	}
	job.State = jobtable.Ready
	job.ReadyBatch = e.Line
	// If slots exist only for the rate, a job of a kind without a worker gives up its slot, which would otherwise be unused for an
	// hour. If the kind has a worker, the job keeps the slot, because giving it up would make all held jobs of the key move into the
	// line one after the other, and be held again.
	if r.IsRateOnly && e.IsUnclaimed {
		job.Clear(jobtable.HasSlot)
	}
	job.Set(jobtable.Waited)
}
