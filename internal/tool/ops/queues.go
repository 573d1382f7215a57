package ops

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// ListQueues describes one queue, or all.
var ListQueues = defineOnBackend("queues.list", ReadAll, listQueues)

// Queue describes a queue; see stream.QueueInfo.
type Queue struct {
	Group        Text     `json:"group"`
	Topics       []string `json:"topics"`
	Open         int      `json:"open"`
	Ready        int64    `json:"ready"`
	InWork       int64    `json:"in_work"`
	Waiting      int64    `json:"waiting"` // retrying
	Dead         int64    `json:"dead"`
	OldestMillis int64    `json:"oldest_ms"`
	Scheduled    int64    `json:"scheduled"`
	NextDue      *int64   `json:"next_due_ms"` // since 1970; nil: no job is scheduled
	Held         int64    `json:"held"`
	Overrunning  int64    `json:"overrunning"`
	Paused       bool     `json:"paused"`
	Dying        int64    `json:"dying,omitzero"`
	// Settings is nil in the QueueSummary of a queue that has not answered.
	Settings *QueueSettings `json:"settings"`
	Clients  []QueueClient  `json:"clients,omitzero"`
	// OwnKinds are the kinds that the workers in the queue's own process run.
	OwnKinds []Text `json:"own_kinds,omitzero"`

	// IsShareGroup says that all unfinished jobs count as ready, and that the other counts are not known.
	IsShareGroup bool    `json:"share_group,omitzero"`
	Keeper       *Keeper `json:"keeper,omitzero"` // nil unless it is a queue with a keeper
}

// QueueClient is a worker in another process or a Kafka client that works on a queue; see stream.QueueClient.
type QueueClient struct {
	ID       Text `json:"member"`
	ClientID Text `json:"client_id"`
	Host     Text `json:"host"`
	InWork   int  `json:"in_work"`
	// Kinds are the kinds of job that the client runs. It is empty if the client takes all jobs, or none.
	Kinds []Text `json:"kinds,omitzero"`
}

// QueueSettings are the settings that are stored under a queue's name; see meta.QueueSettings.
type QueueSettings struct {
	MaxAttempts        int    `json:"max_attempts"`
	LeaseMillis        int64  `json:"lease_ms"`
	DeadLetter         string `json:"dead_letter"`
	PerKey             int    `json:"per_key"`
	DedupWindowMillis  int64  `json:"dedup_window_ms"`
	KeepDeadMillis     int64  `json:"keep_dead_ms"`
	KeepFinishedMillis int64  `json:"keep_finished_ms"`

	RatePerKey    float64 `json:"rate_per_key,omitzero"`
	KeepValues    bool    `json:"keep_values,omitzero"`
	HoldLateUndos bool    `json:"hold_late_undos,omitzero"`
	MaxOpenJobs   int     `json:"max_open_jobs,omitzero"`
	MaxWaitMillis int64   `json:"max_wait_ms,omitzero"`

	MaxOpenJobsPerKey int `json:"max_open_jobs_per_key,omitzero"`
}

func queueOf(name string, q *stream.QueueInfo) Queue {
	var clients []QueueClient
	for _, c := range q.Clients {
		clients = append(clients, QueueClient{Text(c.MemberID), Text(c.ClientID), Text(c.Host), c.InWork, textsOf(q.Kinds[c.MemberID])})
	}
	settings := new(QueueSettings)
	meta.CopyQueueSettings(settings, q)
	return Queue{
		Clients: clients, OwnKinds: textsOf(q.Kinds[""]), Settings: settings,
		Group: Text(name), Topics: append([]string{}, q.Topics...), Open: q.Open, Ready: q.Ready, InWork: q.InWork,
		Waiting: q.Waiting, Dead: q.Dead, OldestMillis: q.Oldest.Milliseconds(), Scheduled: q.Scheduled,
		NextDue: optionalMillis(q.NextDue), Held: q.Held, Overrunning: q.Overrunning, Paused: q.Paused, Dying: q.Dying,
	}
}

func textsOf(names []string) (texts []Text) {
	for _, name := range names {
		texts = append(texts, Text(name))
	}
	return texts
}

// optionalMillis returns the ms since 1970, or nil for the zero time.
func optionalMillis(t time.Time) *int64 {
	if t.IsZero() {
		return nil
	}
	return new(t.UnixMilli())
}

// openJobs counts the jobs that are neither finished nor dead.
func openJobs(s stream.QueueStats) int64 {
	return s.Ready + s.Scheduled + s.Held + s.InWork + s.Waiting
}

func listQueues(ctx context.Context, b backendClient, req GroupRequest, out Out[Queue]) error {
	if b.cluster != nil {
		return listQueuesOfCluster(ctx, b, req.Group, out)
	}
	names, err := GroupRequest{Group: req.Group, Queue: true}.names(ctx, b)
	if err != nil || len(names) == 0 {
		return err
	}
	infos, err := b.client.Admin().Groups(ctx, names...)
	for i := 0; err == nil && i < len(infos); i++ {
		if infos[i].Queue != nil {
			err = out.Send(queueOf(infos[i].Group, infos[i].Queue))
		}
	}
	return err
}
