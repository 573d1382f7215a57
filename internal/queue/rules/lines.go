package rules

import (
	"hash/fnv"

	"github.com/runnelmq/runnel/internal/jobtable"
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
func (r Rules) setAside(job *jobtable.Job, line int64) {
	if job.State == jobtable.Ready && job.Is(jobtable.HasSlot) && !job.Is(jobtable.Started) {
		job.RetryAt = r.Steady
	}
	job.State = jobtable.Ready
	job.ReadyBatch = line
	job.Set(jobtable.Waited)
}
