package ops

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// ShowOverview sums up a directory from its metrics, so it reads no log. For a cluster it shows no topics and no groups.
var ShowOverview = defineOnBackend("overview", ReadLogs, showOverview)

// OverviewRequest is the request of ShowOverview. If Queue is set, that queue first reads some of its new records, so that scheduled
// and held jobs among them do not count as ready.
type OverviewRequest struct {
	Queue Text `json:"queue,omitzero"`
	// Only limits the overview of a cluster to one queue, which saves the calls to all other queues.
	Only Text `json:"-"`
}

// Overview is a directory at one moment. Its lists are sorted by name.
type Overview struct {
	Now      int64 `json:"now"`       // the engine's wall clock, in ms since 1970
	Running  bool  `json:"running"`   // the figures are those of a running program
	LogsOnly bool  `json:"logs_only"` // a program that cannot be asked has the directory, so only topics are known
	// IsPartial says that the figures of some of a cluster's queues are missing.
	IsPartial bool `json:"-"`

	Partitions    int   `json:"partitions"`
	DiskBytes     int64 `json:"disk_bytes"`
	FreeBytes     int64 `json:"free_bytes"`
	CapacityBytes int64 `json:"capacity_bytes"` // 0: unknown
	Appended      int64 `json:"appended"`       // records, since the program opened the engine

	Unhealthy int         `json:"unhealthy"`         // partitions, and a failed metadata store
	Troubles  []Partition `json:"troubles,omitzero"` // the first maxTroubles of them, without figures; the store has no topic

	Remote *RemoteStatus `json:"remote,omitzero"` // nil unless a running program keeps a remote copy

	Outboxes   []OutboxSummary    `json:"outboxes,omitzero"`   // whose relays run in the program
	Processors []ProcessorSummary `json:"processors,omitzero"` // that run in the program
	Forwarders []ForwarderSummary `json:"forwarders,omitzero"`

	Topics []TopicSummary `json:"topics"`
	Groups []GroupSummary `json:"groups"`
	Queues []QueueSummary `json:"queues"`
}

const maxTroubles = 20

// IsStalled reports whether the disk has stopped answering.
func (o Overview) IsStalled() bool {
	return slices.ContainsFunc(o.Troubles, func(p Partition) bool { return p.State == stream.PartitionStalled.String() })
}

// TopicSummary holds the size of a topic.
type TopicSummary struct {
	Topic      string `json:"topic"`
	Partitions int    `json:"partitions"`
	Bytes      int64  `json:"bytes"`
}

// GroupSummary holds the state and the lag of a consumer group.
type GroupSummary struct {
	Group     Text     `json:"group"`
	Topics    []string `json:"topics"`
	Members   int      `json:"members"`
	Lag       int64    `json:"lag"`
	LagMillis int64    `json:"lag_ms"`
	LagBytes  int64    `json:"lag_bytes"`
}

// QueueSummary holds the state and the counters of a queue.
type QueueSummary struct {
	Queue
	Accepted int64 `json:"accepted"` // since the program opened the engine

	// These are set only for a cluster.
	LacksAccepted bool   `json:"-"`
	Error         string `json:"-"` // why the queue has only its name
}

// Backlog counts the jobs that are due and neither finished nor dead.
func (q Queue) Backlog() int64 { return q.Ready + q.Held + q.InWork + q.Waiting }

// OpenJobs counts the jobs that are neither finished nor dead.
func (q Queue) OpenJobs() int64 { return q.Backlog() + q.Scheduled }

func showOverview(ctx context.Context, b backendClient, req OverviewRequest, out Out[Overview]) error {
	e := b.engine
	if e == nil {
		return showOverviewOfCluster(ctx, b, req, out)
	}
	if _, err := internals.Broker(e).Catalog.Topics(); err != nil { // a closed engine still has metrics
		return err
	}
	if req.Queue != "" && !internals.Broker(e).Disk().IsSilent() {
		if err := b.local.ReadAhead(ctx, string(req.Queue)); err != nil {
			return err
		}
	}
	m := e.Metrics()
	if m.Err != nil {
		out.Notef("some figures are missing: %v", m.Err)
	}
	o := Overview{
		Now: b.now().UnixMilli(), Running: out.inProgram(), LogsOnly: internals.Broker(e).LockedByOther(),
		Partitions: m.Partitions, DiskBytes: m.DiskBytes, FreeBytes: m.FreeBytes, CapacityBytes: m.CapacityBytes,
		Appended: m.AppendedRecords, Remote: remoteStatusOf(e, m.Remote), Outboxes: outboxesOf(e),
		Processors: summarizeProcessors(m.Processors), Forwarders: summarizeForwarders(m.Forwarders),
	}
	for _, name := range slices.Sorted(maps.Keys(m.ByTopic)) {
		o.Topics = append(o.Topics, TopicSummary{name, m.ByTopic[name].Partitions, m.ByTopic[name].Bytes})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Groups)) {
		g := m.Groups[name]
		topics := slices.Sorted(maps.Keys(g.Topics))
		o.Groups = append(o.Groups, GroupSummary{Text(name), topics, g.Members, g.Lag, g.LagTime.Milliseconds(), g.LagBytes})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Queues)) {
		info, err := b.PeekQueue(ctx, name)
		if errors.Is(err, stream.ErrUnknownGroup) {
			continue // deleted meanwhile
		}
		if err != nil {
			return err
		}
		info.QueueStats = m.Queues[name].QueueStats
		o.Queues = append(o.Queues, QueueSummary{Queue: queueOf(name, &info), Accepted: m.Queues[name].Accepted})
	}

	for state, n := range m.PartitionStates {
		if state != stream.PartitionOK {
			o.Unhealthy += n
		}
	}
	if o.Unhealthy > 0 || m.DiskStall > 0 {
		var err error
		if o.Troubles, err = troubles(ctx, e); err != nil {
			return err
		}
	}
	return out.Send(o)
}

func troubles(ctx context.Context, e *stream.Engine) (found []Partition, _ error) {
	all, err := e.Admin().Health(ctx)
	if i := slices.IndexFunc(all, func(h stream.PartitionHealth) bool { return h.Topic == "" }); i >= 0 {
		// The metadata store comes first, since a bad disk can fail more partitions than are shown.
		all = slices.Concat(all[i:i+1], all[:i], all[i+1:])
	}
	for _, h := range all {
		if h.Err != nil && len(found) < maxTroubles {
			found = append(found, Partition{
				Topic: h.Topic, Partition: h.Partition, State: h.State.String(), Error: h.Err.Error(),
			})
		}
	}
	return found, err
}
