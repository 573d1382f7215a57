package stream

import (
	"cmp"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// QueueMetrics holds a queue's state, and its counters since the engine was opened or the queue created. While the queue is not
// open, some jobs that are already due may still count in Scheduled or Waiting. Oldest includes them.
type QueueMetrics struct {
	QueueStats
	// Delivered counts attempts. Accepted counts the attempts that succeeded. Released counts the attempts that failed, or in
	// which a step failed, and that are retried.
	Delivered, Accepted, Released int64
	// Expired counts leases of Receive that ran out. Each also counts as Released or Died.
	Expired int64
	// Died counts records that became dead, and Redriven those that Jobs.RunNow brought back.
	Died, Redriven int64
	// Removed counts records that left the log before they were accepted; see Events.QueueRecordsRemoved.
	Removed int64
	// Syncs counts the queue's syncs of the metadata store.
	Syncs int64
	// Snoozed counts attempts that ended with Snooze, and Overruns handlers that took longer than MaxRunTime.
	Snoozed, Overruns int64
	// These count jobs that were finished without success: as duplicates, by Jobs.Cancel, and after KeepDead.
	Duplicates, Cancelled, Dismissed int64
	// Paused is set between Jobs.Pause and Jobs.Resume.
	Paused bool
	// WaitTimes has, for each attempt, the time from when it could first start until it did. An attempt can first start at the
	// job's timestamp, its NotBefore or the end of its backoff, whichever is last. A cluster knows this time only for first
	// attempts. RunTimes has the time from the start of an attempt until the handler returns, or until a job from Receive is
	// acknowledged or expires.
	WaitTimes, RunTimes Histogram
	// Clients is the number of Kafka clients that work on the queue through stream/wire. The other figures include their jobs.
	Clients int
	// OldestReady is how long a job has been ready, waiting only for a worker. It is 0 if no job is ready, and while the queue is
	// paused. Unlike Oldest, it leaves out jobs that run, and the time for which a job was scheduled, held or retrying. It is the longest
	// wait among the jobs that start next in each partition.
	//
	// A record that the queue has not read yet counts from its timestamp, even if it turns out to be scheduled or held. After a
	// restart, a job that had been held or in work counts from when it was due. On a cluster, only the keeper knows OldestReady;
	// see also cluster.Monitor.
	OldestReady time.Duration
	// Replaced counts jobs that were replaced by later records with their ids, and Suspended attempts that ended with Suspend.
	Replaced, Suspended int64
	// Refused counts the records that have failed at one of the queue's bounds, and each retry of a Kafka client. A client that uses the
	// keeper reports its refusals with its next record. Blocked is the number of calls that wait for room now, in the process of an engine.
	Refused int64
	Blocked int
}

// KindMetrics counts the attempts at the jobs of one kind. The fields are as in QueueMetrics, but Died has only jobs that
// died at the end of an attempt.
type KindMetrics struct {
	Delivered, Accepted, Released, Died int64
	RunTimes                            Histogram
}

// addKinds adds the kinds of a queue to Metrics.JobKinds.
func (m *Metrics) addKinds(name string, kinds map[string]stats.KindCounts) {
	if len(kinds) == 0 {
		return
	}
	if m.JobKinds == nil {
		m.JobKinds = map[string]map[string]KindMetrics{}
	}
	m.JobKinds[name] = make(map[string]KindMetrics, len(kinds))
	for kind, c := range kinds {
		m.JobKinds[name][kind] = KindMetrics{c.Delivered, c.Accepted, c.Released, c.Died, c.Run}
	}
}

// measureQueues sets m.Queues and m.JobKinds.
func (e *Engine) measureQueues(m *Metrics) (err error) {
	for _, q := range e.b.Queues().Queues() {
		if m.Queues == nil {
			m.Queues = map[string]QueueMetrics{}
		}
		d, unknown := q.Stats(stats.FromStore)    // a closed engine still has the counters
		if !errors.Is(unknown, ErrUnknownGroup) { // deleted meanwhile
			err = cmp.Or(err, unknown)
		}
		c, bounded := d.Counts, q.Gate().Counts()
		m.Queues[q.Name()] = QueueMetrics{
			QueueStats: e.queueStats(d.Partitions...), Delivered: c.Delivered, Accepted: c.Accepted,
			Released: c.Released, Expired: c.Expired, Died: c.Died, Redriven: c.Redriven, Removed: c.Removed,
			Syncs: c.Syncs, Snoozed: c.Snoozed, Overruns: c.Overruns, Duplicates: c.Duplicates, Cancelled: c.Cancelled,
			Dismissed: c.Dismissed, Paused: d.Settings.Paused, WaitTimes: d.Times.Wait, RunTimes: d.Times.Run,
			Clients: len(member.ExternalAmong(d.Members)), OldestReady: e.oldestReady(&d), Replaced: c.Replaced, Suspended: c.Suspended,
			Refused: bounded.Refused, Blocked: bounded.Waiting,
		}
		m.addKinds(q.Name(), d.Kinds)
	}
	return err
}

func (e *Engine) oldestReady(g *queue.Stats) time.Duration {
	if g.Settings.Paused {
		return 0
	}
	now := e.b.NowMillis()
	since := now
	for i := range g.Partitions {
		since = min(since, g.Partitions[i].ReadySince)
	}
	return kafka.Elapsed(since, now)
}
