package pages

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// pastJobScreen stands in for the screens and questions of a job that has finished, and that its queue has forgotten.
type pastJobScreen struct {
	frame
	Queue      string
	Outcome    status
	HasHistory bool
	Record     string // address; "" on a cluster
}

// showPastJob answers a request for a job that the queue does not know. It returns unknown if there has never been such a job.
func (v *visit) showPastJob(unknown error) error {
	job := v.oneJob()
	queue, err := v.loadQueue()
	if err != nil {
		return err
	}
	if !slices.Contains(queue.Topics, job.Topic) || !v.mayHaveExisted(job) {
		return unknown
	}

	s := &pastJobScreen{Queue: printableText(job.Group), Outcome: v.outcome()}
	s.Title = fmt.Sprintf("%s-%d at %d", job.Topic, job.Partition, job.Offset)
	s.Section = "queues"
	s.HasHistory = v.hasHistory(s.Queue)
	if !v.isCluster() {
		s.Record = recordAddress(job.Topic, job.Partition, job.Offset)
	}
	if v.request.Method == http.MethodPost {
		s.Outcome = status{"Nothing was changed, since the job had finished.", "warning"}
		return v.render(http.StatusConflict, "past-job", s)
	}
	return v.renderLive("past-job", s)
}

// mayHaveExisted reports whether the job's partition has reached its offset. The page cannot tell that for a cluster.
func (v *visit) mayHaveExisted(job ops.OneJob) bool {
	if v.isCluster() {
		return true
	}
	request := ops.TopicsRequest{Topics: []string{job.Topic}, Window: ops.Window{First: int(job.Partition), Count: 1}}
	partition, _, _ := one(v, ops.DescribeTopics, request) // after an error it has no end
	return partition.End != nil && job.Offset < *partition.End
}
