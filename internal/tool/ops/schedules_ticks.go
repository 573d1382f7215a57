package ops

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// runProducer returns the name of the producer with which cron.Run enqueues a job.
func runProducer(status cron.Status) string { return "cron." + status.Name }

// runTicks finds the last ticks of the jobs of cron.Run. Each is stored only as the last sequence of the job's producer, in seconds
// since 1970. cron.List lacks it, because a program can get that sequence only by opening the producer, which fences the running one.
type runTicks struct {
	engine    *stream.Engine // nil for a cluster
	onCluster func() map[backend.NamedPartition]int64
	observer  Observer
}

func newRunTicks(ctx context.Context, b backendClient, o Observer) runTicks {
	onCluster := sync.OnceValue(func() map[backend.NamedPartition]int64 {
		sequences, err := b.cluster.LastSequences(ctx)
		if err != nil {
			o.Notef("the last ticks of the jobs of cron.Run are unknown: %v", err)
			return nil
		}
		return sequences
	})
	return runTicks{b.engine, onCluster, o}
}

// addTo returns the status with its last tick.
func (r runTicks) addTo(status cron.Status) cron.Status {
	if status.Scheduler != "" {
		return status
	}
	tp := stream.TopicPartition{Topic: status.Topic, Partition: status.Partition}
	if seconds := r.lastSequence(runProducer(status), tp); seconds > 0 {
		status.Last = time.Unix(seconds, 0)
	}
	return status
}

func (r runTicks) lastSequence(producer string, tp stream.TopicPartition) (sequence int64) {
	if r.engine == nil {
		return r.onCluster()[backend.NamedPartition{Name: producer, TopicPartition: tp}]
	}
	p, err := internals.Broker(r.engine).Catalog.Partition(tp)
	if err == nil {
		sequence, err = p.LastSequence(producer)
	}
	if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
		r.observer.Notef("the last tick of the producer %s is unknown: %v", kafka.Printable(producer), err)
	}
	return sequence
}
