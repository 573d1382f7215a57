package ops

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The places of a plan keep their meaning across the socket. An empty set selects no job, and not all.
func TestChangeKeepsToThePlacesOfItsPlan(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		streamtest.CreateTopic(t, e, "t", 2)
		kit.Must(e.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
		target := servePipes(t, e)
		run := func(op Op[JobRequest, JobsChanged], req JobRequest) (result JobsChanged) {
			kit.Check(t, op.Run(t.Context(), target, req, func(changed JobsChanged) error {
				result = changed
				return nil
			}))
			return result
		}
		for _, jobs := range []int{0, 2} {
			plan := run(PlanCancelJobs, JobRequest{Group: "q", All: true, Itemizes: true})
			streamtest.Produce(t, e, "t", "a", "b")
			cancelled := run(CancelJobs, JobRequest{Group: "q", All: true, Places: plan.Places})
			kit.Eq(t, "planned and cancelled", []int{plan.ByState[stream.JobReady], cancelled.Jobs}, []int{jobs, jobs})
		}
	})
}
