package crash

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
)

// oldLeases names a directory with two engines, one "closed" and one "killed", while a worker in another process had a job
// under oldLeaseNumber. Its first archive has the number firstWithLeases.
const (
	oldLeases       = "leases"
	firstWithLeases = 10
	oldLeaseNumber  = 1<<63 - 1
)

// makeOldLeaseDirs creates the directory oldLeases at home.
func makeOldLeaseDirs(t *testing.T, home string) {
	closed := filepath.Join(home, "closed")
	eng := openAt(t, closed, stream.Options{MinFree: -1})
	createTopic(t, eng, oldTasks, stream.TopicConfig{})
	produceOldJobs(t, eng, oldJob(0, "key", "in work"))
	config := stream.QueueConfig{Group: oldLeases, Topics: []string{oldTasks}, PerKey: 1, Lease: time.Hour}
	options := member.Options{External: &member.External{ID: "worker"}}
	worker := kit.Must(internals.HostOf(eng).JoinQueue(t.Context(), config, options))(t)
	kit.Must(worker.Take(t.Context(), oldLeaseNumber, member.Order{MaxJobs: 1}))(t)
	config.Lease = time.Minute // so the settings have to keep the longer one
	kit.Must(eng.NewQueue(t.Context(), config))(t)
	kit.Check(t, errors.Join(livedir.Copy(filepath.Join(home, "killed"), closed), eng.Close()))
}

// openOldLeases checks that the worker still has its job.
func openOldLeases(t *testing.T, home string) {
	for _, name := range []string{"closed", "killed"} {
		eng := openAt(t, filepath.Join(home, name), stream.Options{MinFree: -1})
		id := lease.ID{TopicPartition: part(oldTasks, 0), Number: oldLeaseNumber}
		_, status, err := internals.Broker(eng).Queues().Queue(oldLeases).FindLease(id)
		settings, _ := internals.Broker(eng).Queues().Queue(oldLeases).Use()
		kit.Check(t, errors.Join(err, eng.Close()))
		kit.Eq(t, "F15: it has its time", max(settings.Lease, settings.LongerLease) > 30*time.Minute, true)
		kit.Eq(t, "F15: the lease of the "+name+" engine", status, lease.Held)
	}
}
