// Package internals gives the packages of this module the parts of an engine that are not for users.
package internals

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Broker returns the server half of the engine behind a client, or nil if the client's Admin is not an engine's.
func Broker(c stream.Client) *broker.Broker {
	if local, ok := c.Admin().(interface{ Broker() *broker.Broker }); ok {
		return local.Broker()
	}
	return nil
}

// OutboxReports holds a client's stream.Metrics.Outboxes.
type OutboxReports = client.Reports[stream.OutboxMetrics]

// OutboxReportsOf returns the outbox reports of a client, even if the client is wrapped. For a fake client it returns new reports
// that nothing reads.
func OutboxReportsOf(c stream.Client) *OutboxReports {
	type holder interface{ OutboxReports() *OutboxReports }
	if found, ok := c.Admin().(holder); ok {
		return found.OutboxReports()
	}
	if found, ok := BackendOf(c).(holder); ok {
		return found.OutboxReports()
	}
	return new(OutboxReports)
}

// AddForwarder lists a forwarder in an engine's stream.Metrics.Forwarders until remove is called. It returns false if the name is in use.
func AddForwarder(eng *stream.Engine, name string, metrics func() stream.ForwarderMetrics) (remove func(), ok bool) {
	type holder interface {
		AddForwarder(string, func() stream.ForwarderMetrics) (func(), bool)
	}
	return eng.Admin().(holder).AddForwarder(name, metrics)
}

// ProcessorsOf returns the processors of a client, even if the client is wrapped. For a fake client it returns a new set that
// nothing reads.
func ProcessorsOf(c stream.Client) *client.Processors {
	type holder interface{ Processors() *client.Processors }
	if found, ok := c.Admin().(holder); ok {
		return found.Processors()
	}
	if found, ok := BackendOf(c).(holder); ok {
		return found.Processors()
	}
	return new(client.Processors)
}

// SetFS makes an engine that is opened with o keep its files in fsys.
func SetFS(o *stream.Options, fsys vfs.FS) { hidden.Of(o).FS = fsys }

// OnFS returns o after SetFS.
func OnFS(fsys vfs.FS, o stream.Options) *stream.Options {
	SetFS(&o, fsys)
	return &o
}

// ResolveOffset returns the offset that s describes, clamped to start and end. committed is the group's offset, or -1.
// atTime finds the first record at or after a time.
func ResolveOffset(
	s stream.OffsetSpec, committed, start, end int64, atTime func(t time.Time) (offset int64, ok bool, err error),
) (int64, error) {
	return hidden.Of(&s).Resolve(committed, start, end, atTime)
}

// PlacesOf returns the field that narrows a filter to the jobs at some places. It is nil by default, and then selects all.
func PlacesOf(f *stream.JobFilter) *kafka.Places { return hidden.Of(new(stream.Jobs)).PlacesOf(f) }

// FamiliesOf returns a snapshot as named metrics. Every snapshot has the same families in the same order, some without samples.
func FamiliesOf(m stream.Metrics) []backend.MetricFamily { return hidden.Of(&m).Families(m) }

// Locate returns the topic, the partition and the offset of a record, in the form that client.SpansOf needs.
func Locate(r *stream.Record) (topic string, partition int32, offset int64) {
	return r.Topic, r.Partition, r.Offset
}

// CatchUp reads partitions up to their ends.
type CatchUp = client.CatchUp[stream.Record, stream.Offsets, stream.OffsetMetadata]

// The interfaces of package backend, with the types of package stream.
type (
	Backend = backend.Backend[stream.QueueInfo, stream.Job, stream.JobFilter, stream.JobState, stream.ChildJob]
	Attempt = backend.Attempt[stream.Record, stream.ChildJob]
	Host    = backend.Host[stream.QueueConfig, stream.Delivery]
	Cluster = backend.Cluster[stream.QueueInfo]
	Survey  = backend.Survey[stream.QueueInfo]
)

// EngineOf returns the engine behind a client, even one that is wrapped, or nil.
func EngineOf(c stream.Client) *stream.Engine {
	type holder interface{ Engine() *stream.Engine }
	if found, ok := c.Admin().(holder); ok {
		return found.Engine()
	}
	if found, ok := BackendOf(c).(holder); ok {
		return found.Engine()
	}
	return nil
}

// ClusterOf returns the Cluster behind a client, even if the client is wrapped. It returns nil unless the client comes from
// package cluster.
func ClusterOf(c stream.Client) Cluster {
	cluster, _ := c.Admin().(Cluster)
	return cluster
}

// PreferKeeper is Cluster.PreferKeeper, and does nothing for any other client.
func PreferKeeper(ctx context.Context, c stream.Client, queue string) error {
	if cluster := ClusterOf(c); cluster != nil {
		return cluster.PreferKeeper(ctx, queue)
	}
	return nil
}

// BackendOf returns the backend of a client, even of one that is wrapped. It is nil for a cluster's client that uses no keeper.
func BackendOf(c stream.Client) Backend { return hidden.Of(stream.JobsOf(c, "")).Backend }

// HostOf returns the Host of an engine.
func HostOf(eng *stream.Engine) Host { return BackendOf(eng).(Host) }

// AttemptOf returns the backend's side of a delivery. Errors: kafka.ErrUnsupported.
func AttemptOf(d *stream.Delivery) (Attempt, error) { return hidden.Of(d).CheckedAttempt() }

// NotAfter returns the deadline of a delivery's job by the clock of package time, or zero.
func NotAfter(d *stream.Delivery) time.Time { return hidden.Of(d).NotAfter(d) }

// BackendOfJobs returns the backend of a queue's jobs. Errors: kafka.ErrUnsupported.
func BackendOfJobs(j *stream.Jobs) (Backend, error) { return hidden.Of(j).CheckedBackend(j) }

// SaveNote saves the note of a workflow's call, as Delivery.Save saves a plain note.
func SaveNote(ctx context.Context, d *stream.Delivery, note client.Note, next []stream.Record) error {
	return hidden.Of(d).SaveNote(ctx, d, note, next)
}

// TxnSizeFor returns the client.TxnSize for a writer with this TransactionTimeout. It is nil on an engine.
func TxnSizeFor(c stream.Client, timeout time.Duration) *client.TxnSize {
	if EngineOf(c) != nil {
		return nil
	}
	return client.NewTxnSize(timeout)
}

// CountDead is Backend.CountDeadJobs for a queue's jobs.
func CountDead(ctx context.Context, j *stream.Jobs, limit int) ([]backend.DeadCount, error) {
	return hidden.Of(j).CountDead(ctx, j, limit)
}

// BusiestKeys is Backend.BusiestKeys for a queue's jobs.
func BusiestKeys(ctx context.Context, j *stream.Jobs) ([]backend.BusyKey[stream.Job], error) {
	return hidden.Of(j).BusiestKeys(ctx, j)
}

// NotesOf is like Jobs.Notes, but finds the job by its place, so the job needs no id.
func NotesOf(ctx context.Context, j *stream.Jobs, job stream.Job) (map[string][]byte, error) {
	return hidden.Of(j).NotesOf(ctx, j, job)
}

// ChildrenOf yields the children of a job, sorted by name. It finds the job by its place.
func ChildrenOf(ctx context.Context, j *stream.Jobs, job stream.Job) iter.Seq2[stream.ChildJob, error] {
	return hidden.Of(j).ChildrenOf(ctx, j, job)
}
