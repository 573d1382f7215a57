package pages

import (
	"net/http"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file has the screens that differ for a client of a cluster, which shows only queues, jobs, processors and schedules.

var errNotOfCluster = notFoundError("the page of a cluster shows its queues, jobs, processors and schedules; " +
	"for topics and consumer groups, use Kafka's tools")

// needsEngine reports whether the request is about topics or consumer groups.
func (v *visit) needsEngine() bool {
	list := v.query.Get("list")
	if v.query.Has("queue") || v.query.Has("schedule") {
		return false
	}
	return v.query.Has("topic") || v.query.Has("group") || list == "topics" || list == "groups"
}

type clusterScreen struct {
	*overviewScreen
	Silent     []ops.QueueSummary
	Unattended int // queues with a backlog and no worker
	WithJobs   int // queues that can have dead jobs
}

func (v *visit) showCluster(overview *overviewScreen) error {
	s := &clusterScreen{overviewScreen: overview}
	queues := v.overview.Queues
	for _, q := range queues {
		if q.Error != "" {
			s.Silent = append(s.Silent, q)
		} else if !q.IsShareGroup {
			s.WithJobs++
		}
		if q.Open == 0 && q.Backlog() > 0 {
			s.Unattended++
		}
	}
	h := &v.site.trends
	s.Charts = []chart{newChart("Backlog of queues", "jobs", h.levels(func(s *sample) (int64, bool) { return s.queues.backlog, !s.isPartial }))}
	if s.WithJobs > 0 {
		s.Charts = append(s.Charts,
			newChart("Finished in queues with a keeper", "jobs/s",
				h.rates(func(s *sample) (int64, bool) { return s.queues.accepted, !s.isPartial })))
	}
	return v.renderLive("cluster-overview", s)
}

// showRecordOfJob shows the queue's own copy of a job's record, since the page reads no topic of a cluster.
func (v *visit) showRecordOfJob() error {
	job, _, err := v.loadJob(1)
	if err != nil {
		return err
	}
	queue := printableText(ops.Text(v.name("queue")))
	page := jobAddress(queue, job.Topic, job.Record.Partition, job.Record.Offset)
	r := v.hidden(job.Topic, job.Record)
	if v.query.Has("download") {
		v.download(job.Topic, r)
		return nil
	}
	s := v.newRecordScreen(job.Topic, r, page+recordOfJob)
	s.Section = "queues"
	s.IsCommitted = true
	s.Job = page
	return v.render(http.StatusOK, "record", s)
}

// recordOfJob turns the address of a job into the address of showRecordOfJob, when it is appended.
const recordOfJob = "&record=copy"
