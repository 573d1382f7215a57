package queue_test

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// queueRig is a backend in virtual time, with the topic "jobs" for the queue "q".
type queueRig struct {
	t       *testing.T
	ctx     context.Context
	kind    backendtest.Kind
	o       stream.Options // an elected keeper takes only WallClock and Logger
	sim     *vfs.Sim
	eng     *stream.Engine       // on sim; nil if the keeper is elected
	cluster *backendtest.Cluster // nil unless it is
	worker  stream.Client        // nil if the handlers run in the engine's process
	skew    atomic.Int64         // of the wall clock, in ns
	removed atomic.Int64         // sum of Events.QueueRecordsRemoved
}

// withQueueRig runs fn on each backend, with this many records in the one partition of "jobs".
func withQueueRig(t *testing.T, records int, fn func(t *testing.T, r *queueRig)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) { runQueueRig(t, kind, records, fn) })
}

// An exemption says why a scenario does not run on each backend, or not in the same way.
type exemption string

const (
	aboutFiles           exemption = "it watches, breaks, copies or fills the files of an engine"
	aboutTheEngine       exemption = "it is about a call, an event or a figure that only an engine has"
	countsMemory         exemption = "it counts memory, and all backends share the test's process"
	crashesWithTheEngine exemption = "it counts the crashes of an engine, and workers have the rules of silence instead"
	removesRecords       exemption = "on Kafka, jobs are copies that neither keep their records nor go with them"
	arrivesWhenCopied    exemption = "on Kafka, a record arrives when the state topic has its copy"
	dropsFinishedCopies  exemption = "on Kafka, a finished job loses its record at the next rewrite, unless KeepFinished is set"
	namesTopics          exemption = "on Kafka, the queue's name is that of a group, and part of those of its topics"
	seesPastTxns         exemption = "on Kafka, the queue sees nothing behind an open transaction"
)

// each is backendtest.Each for a scenario with this exemption.
func (why exemption) each(t *testing.T, fn func(t *testing.T, kind backendtest.Kind)) {
	if why == countsMemory {
		backendtest.EachAlone(t, fn)
	} else {
		backendtest.Each(t, fn)
	}
}

// withRunnelRig is withQueueRig for what holds only if a Runnel runs the queue.
func withRunnelRig(t *testing.T, why exemption, records int, fn func(t *testing.T, r *queueRig)) {
	why.each(t, func(t *testing.T, kind backendtest.Kind) {
		if kind.IsElected() {
			t.Skip(why)
		}
		runQueueRig(t, kind, records, fn)
	})
}

// withEngineRig is withQueueRig for what holds only if the handlers run in the engine's process.
func withEngineRig(t *testing.T, why exemption, records int, fn func(t *testing.T, r *queueRig)) {
	why.each(t, func(t *testing.T, kind backendtest.Kind) {
		if kind != backendtest.Engine {
			t.Skip(why)
		}
		runQueueRig(t, kind, records, fn)
	})
}

// differs reports whether the keeper is elected, for a scenario that then has another step or result.
func (r *queueRig) differs(why exemption) bool {
	if r.cluster != nil {
		r.t.Log("differs:", why)
	}
	return r.cluster != nil
}

func runQueueRig(t *testing.T, kind backendtest.Kind, records int, fn func(t *testing.T, r *queueRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &queueRig{t: t, ctx: t.Context(), kind: kind}
		r.o = stream.Options{
			MinFree: -1, SyncInterval: time.Hour,
			WallClock: func() time.Time { return time.Now().Add(time.Duration(r.skew.Load())) },
		}
		r.o.Events.QueueRecordsRemoved = func(_ string, _ stream.TopicPartition, n int64) { r.removed.Add(n) }
		if kind.IsElected() {
			r.cluster = backendtest.NewCluster(t, kind, &r.o)
		} else {
			r.sim = vfs.NewSim(1)
		}
		r.start()
		defer func() { rig.Report(t, r.close()) }()
		rig.Create(t, r.direct(), "jobs", 1)
		r.fill(rig.Jobs0, 0, records)
		fn(t, r)
	})
}

// start opens the engine and connects its worker, or starts an instance on the cluster. Call it again after close or crash.
func (r *queueRig) start() {
	r.t.Helper()
	if r.cluster != nil {
		r.worker = r.cluster.Start()
		return
	}
	hidden.Of(&r.o).FS = r.sim
	r.eng = kit.Must(stream.Open("/data", &r.o))(r.t)
	synctest.Wait() // recovered records count as durable after a sync in the background
	r.worker = nil
	if r.kind == backendtest.Worker && !r.o.ReadOnly {
		o := &cluster.Options{Dial: wire.Dialer(r.eng), FullQueues: true, Logger: r.o.Logger}
		r.worker = kit.Must(cluster.Connect(r.ctx, []string{"runnel:9092"}, o))(r.t)
	}
}

// close stops all processes in order.
func (r *queueRig) close() error {
	if r.cluster != nil {
		return r.cluster.Stop()
	}
	return errors.Join(r.client().Close(), r.eng.Close())
}

// crash stops all processes, and keeps only what is durable now. An elected keeper loses its cache.
func (r *queueRig) crash() {
	r.t.Helper()
	if r.cluster != nil {
		r.cluster.Kill()
		return
	}
	r.sim = r.sim.Cut(vfs.Cut{})
	r.ok(r.close())
}

// restart replaces all processes in order. An elected keeper hands over to the next.
func (r *queueRig) restart() {
	r.t.Helper()
	if r.cluster != nil {
		r.cluster.HandOver()
	} else {
		r.ok(r.close())
	}
	r.start()
}

// restartOn closes the engine and opens one on this disk.
func (r *queueRig) restartOn(sim *vfs.Sim) {
	r.t.Helper()
	r.sim = sim
	r.restart()
}

// powerCut is crash and start. A worker dies too, so the leases that it had must run out.
func (r *queueRig) powerCut() {
	r.t.Helper()
	hasLeases := r.worker != nil && r.metrics().InWork > 0
	r.crash()
	r.start()
	if hasLeases {
		kit.Advance(kit.Must(r.admin().Groups(r.ctx, "q"))(r.t)[0].Queue.Lease + time.Millisecond)
	}
}

// afterEachCut runs act, and then check on what a power cut would have left at each operation of the disk, and at the end. A
// cluster cannot be copied, so it has only the last.
func (r *queueRig) afterEachCut(act, check func()) {
	if r.cluster != nil {
		act()
		r.powerCut()
		check()
		return
	}
	var images []*vfs.Sim
	disk := r.sim
	disk.OnOp(func(vfs.Op) { images = append(images, disk.Cut(vfs.Cut{})) })
	act()
	disk.OnOp(nil)
	for _, image := range append(images, disk.Cut(vfs.Cut{})) {
		r.restartOn(image)
		check()
	}
}

// client returns what opens the queue and looks at its jobs.
func (r *queueRig) client() stream.Client {
	if r.worker != nil {
		return r.worker
	}
	return r.eng
}

// direct returns the shortest way to the topics.
func (r *queueRig) direct() stream.Client {
	if r.eng != nil {
		return r.eng
	}
	return r.worker
}

func (r *queueRig) admin() stream.Admin { return r.direct().Admin() }

func (r *queueRig) jobsOf(queue string) *stream.Jobs { return stream.JobsOf(r.client(), queue) }

// keeper returns the engine that runs the queue.
func (r *queueRig) keeper() *stream.Engine {
	if r.cluster != nil {
		return r.cluster.Cache("q")
	}
	return r.eng
}

// allMetrics returns those of the process that runs the queue.
func (r *queueRig) allMetrics() stream.Metrics {
	if r.cluster != nil {
		return r.cluster.Metrics()
	}
	return r.eng.Metrics()
}

// removedRecords counts the jobs that the queue has reported as removed. A cluster's client has no events.
func (r *queueRig) removedRecords() int64 {
	if r.cluster != nil {
		return r.metrics().Removed
	}
	return r.removed.Load()
}

// noticeTopics makes the queue see a change of topics at once. An elected keeper would otherwise see it only within
// MetadataMaxAge, or at the next lookup.
func (r *queueRig) noticeTopics() {
	if r.cluster != nil {
		r.explains()
	}
}

// keepFinishedRecords keeps an elected keeper from dropping the records of finished jobs, for a scenario that looks at them
// without KeepFinished.
func (r *queueRig) keepFinishedRecords() {
	if r.differs(dropsFinishedCopies) {
		r.cluster.RewriteBytes = math.MaxInt32
		r.restart()
	}
}

// deleteQueue first lets an elected keeper go, which counts as an instance that has the queue open.
func (r *queueRig) deleteQueue() {
	r.t.Helper()
	if r.cluster != nil {
		r.cluster.Resign("q")
	}
	r.ok(r.admin().DeleteGroup(r.ctx, "q"))
}

// awaitArrival waits until the produced records have reached the queue. An elected keeper has a record only once it has copied
// it.
func (r *queueRig) awaitArrival() {
	if r.cluster != nil {
		synctest.Wait()
	}
}
