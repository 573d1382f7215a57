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

// setAside puts a job that waits for a worker into a line. A job that may have been held notes the time in place of its ReadyBatch, which
// told when it had got its slot.
func (r Rules) setAside(job *jobtable.Job, e *Event) {
	if job.State == jobtable.Ready && job.Is(jobtable.HasSlot) && !job.Is(jobtable.Started) {
		job.RetryAt = r.Steady
	}
	job.State = jobtable.Ready
	job.ReadyBatch = e.Line
	// A slot that is only for the rate must not rest for an hour. With a worker it stays, or all held jobs of the key would follow this
	// one into the line, and be held again.
	if r.IsRateOnly && e.IsUnclaimed {
		job.Clear(jobtable.HasSlot)
	}
	job.Set(jobtable.Waited)
}
