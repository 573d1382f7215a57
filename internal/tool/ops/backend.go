package ops

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// backendClient is what the operations on queues, jobs and schedules work on: an engine, or a client of a cluster.
type backendClient struct {
	internals.Backend // nil for a cluster's client that uses no keeper
	client            stream.Client
	cluster           internals.Cluster // nil for an engine

	// local and engine are nil for a cluster. An operation then leaves out the facts that only an engine knows, or returns errNeedsEngine.
	local  backend.Local
	engine *stream.Engine // for topics and consumer groups

	shared *sharedTarget // nil unless a Directory has opened the engine
}

var errNeedsEngine = fmt.Errorf("%w: this needs a data directory, or the program that has it open", stream.ErrUnsupported)

func backendOf(c stream.Client) (backendClient, error) {
	b := backendClient{Backend: internals.BackendOf(c), client: c, cluster: internals.ClusterOf(c), engine: internals.EngineOf(c)}
	if b.engine == nil && b.cluster == nil {
		return b, fmt.Errorf("%w: the client is neither an engine nor from cluster.Connect", stream.ErrUnsupported)
	}
	b.local, _ = b.Backend.(backend.Local)
	return b, nil
}

func (b backendClient) jobs(queue Text) *stream.Jobs { return stream.JobsOf(b.client, string(queue)) }

// meansQueue reports whether name should be treated as a queue, and not as a consumer group. These operations support groups only on
// an engine. So on a cluster any name counts as a queue, and the caller's next call reports it if there is no such queue.
func (b backendClient) meansQueue(ctx context.Context, name Text) bool {
	if b.engine == nil {
		return name != ""
	}
	_, err := b.PeekQueue(ctx, string(name))
	return err == nil
}

// now returns the time by which jobs fall due. For a cluster, it falls back on this machine's clock.
func (b backendClient) now() time.Time {
	if b.local != nil {
		return b.local.WallClock()
	}
	return time.Now()
}

// topicUse returns how a queue uses one of its topics. For a cluster it returns only the numbers of open and dead jobs, which it takes
// from peeked, the result of describeQueue.
func (b backendClient) topicUse(queue, topic string, peeked *stream.QueueInfo) (use backend.TopicUse, _ error) {
	if b.local != nil {
		return b.local.TopicUse(queue, topic)
	}
	for tp, stats := range peeked.Partitions {
		if tp.Topic == topic {
			use.OpenJobs += openJobs(stats)
			use.DeadJobs += stats.Dead
		}
	}
	return use, nil
}
