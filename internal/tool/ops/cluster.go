package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file has the parts of the operations that run only on a client of a cluster.

// ErrShareGroup refuses an operation on the jobs of a share group. It matches stream.ErrUnsupported.
var ErrShareGroup = fmt.Errorf("%w: Kafka knows only the backlog of a share group, so listing, changing or pausing its jobs "+
	"needs a queue with a keeper; see cluster.Options.FullQueues", stream.ErrUnsupported)

// jobsRequest is a request about the jobs of one queue.
type jobsRequest interface{ queueName() Text }

func (req JobRequest) queueName() Text     { return req.Group }
func (req JobPageRequest) queueName() Text { return req.Group }
func (req OneJob) queueName() Text         { return req.Group }
func (req QueuePause) queueName() Text     { return req.Group }
func (req SignalRequest) queueName() Text  { return req.Group }

// defineOnJobs is like defineOnBackend, for an operation that needs the jobs of a queue. The operation refuses a share group, so fn
// can rely on b.Backend not being nil.
func defineOnJobs[Request jobsRequest, Result any](
	name string, access Access, fn func(context.Context, backendClient, Request, Out[Result]) error,
) Op[Request, Result] {
	return defineOnBackend(name, access, func(ctx context.Context, b backendClient, req Request, out Out[Result]) error {
		queue := string(req.queueName())
		switch isShareGroup, err := b.isShareGroup(ctx, queue); {
		case err != nil:
			return err
		case isShareGroup:
			return fmt.Errorf("queue %s: %w", kafka.Printable(queue), ErrShareGroup)
		case b.Backend == nil:
			return kafka.UnknownQueue(queue)
		}
		return fn(ctx, b, req, out)
	})
}

func (b backendClient) isShareGroup(ctx context.Context, name string) (bool, error) {
	if b.cluster == nil {
		return false, nil
	}
	return b.cluster.IsShareGroup(ctx, name)
}

// describeQueue returns the settings and figures of a queue. Unlike PeekQueue, it also works for a share group.
func (b backendClient) describeQueue(ctx context.Context, name string) (stream.QueueInfo, error) {
	switch isShareGroup, err := b.isShareGroup(ctx, name); {
	case err != nil:
		return stream.QueueInfo{}, err
	case !isShareGroup && b.Backend != nil:
		return b.PeekQueue(ctx, name)
	}
	groups, err := b.client.Admin().Groups(ctx, name)
	switch {
	case err != nil:
		return stream.QueueInfo{}, err
	case groups[0].Queue == nil:
		return stream.QueueInfo{}, kafka.NotAQueue(name)
	}
	return *groups[0].Queue, nil
}

// queueNamesOnCluster returns the names of all queues of a cluster, or only name if that is set and exists. A queue that cannot answer
// is returned too, so that it can be deleted.
func (b backendClient) queueNamesOnCluster(ctx context.Context, name string) ([]string, error) {
	names, err := b.cluster.AllQueueNames(ctx)
	if err != nil || name == "" {
		return names, err
	}
	if !slices.Contains(names, name) {
		_, err = b.describeQueue(ctx, name)
	}
	return []string{name}, err
}

// queuesWithJobs returns the names of the queues whose jobs can be listed. If that leaves out share groups, it names them in a note.
func (b backendClient) queuesWithJobs(ctx context.Context, o Observer) (names []string, err error) {
	if b.Backend != nil {
		if names, err = b.QueueNames(ctx); err != nil || b.cluster == nil {
			return names, err
		}
	}
	all, err := b.cluster.AllQueueNames(ctx)
	var others []string
	for _, name := range all {
		if !slices.Contains(names, name) {
			others = append(others, kafka.Printable(name))
		}
	}
	if len(others) > 0 {
		o.Notef("Kafka does not show the jobs of share groups, so this leaves out %s", strings.Join(others, ", "))
	}
	return names, err
}

// noteIgnoredHeaders warns of each share group on a topic that is about to get records with ids or due times.
func (b backendClient) noteIgnoredHeaders(ctx context.Context, topic string, o Observer) {
	names, _ := b.cluster.AllQueueNames(ctx) // a producer needs no right on groups
	for _, name := range names {
		if isShareGroup, _ := b.isShareGroup(ctx, name); !isShareGroup {
			continue
		}
		if info, _ := b.describeQueue(ctx, name); slices.Contains(info.Topics, topic) {
			o.Notef("queue %s is a share group, which ignores ids and due times", kafka.Printable(name))
		}
	}
}

// Keeper says which process runs a queue of a cluster; see backend.Keeper.
type Keeper struct {
	State    backend.KeeperState `json:"state"`
	ID       Text                `json:"member,omitzero"`
	ClientID Text                `json:"client_id,omitzero"`
	Host     Text                `json:"host,omitzero"`
}

// String returns words that can follow "the keeper is".
func (k *Keeper) String() string {
	switch k.State {
	case backend.KeeperIsServer:
		return "the server"
	case backend.KeeperElecting:
		return "being elected"
	case backend.KeeperAbsent:
		return "none, since no instance has the queue open"
	case backend.KeeperElected:
		name := kafka.Printable(string(k.ClientID))
		if host := strings.TrimPrefix(string(k.Host), "/"); host != "" {
			name += " at " + kafka.Printable(host)
		}
		return name
	}
	return "unknown, since the queue's group cannot be described"
}

// queueOfSurvey converts a survey to a Queue. It sends a note if the figures may be too low.
func queueOfSurvey(s *internals.Survey, o Observer) Queue {
	q := queueOf(s.Name, &s.Info)
	q.IsShareGroup = s.IsShareGroup
	if !s.IsShareGroup {
		q.Keeper = &Keeper{s.Keeper.State, Text(s.Keeper.MemberID), Text(s.Keeper.ClientID), Text(s.Keeper.Host)}
	}
	if s.Pace != nil && s.Pace.Lagging != "" {
		o.Notef("the figures of queue %s may be too low: %s", kafka.Printable(s.Name), s.Pace.Lagging)
	}
	return q
}

// surveyQueues surveys the queue with this name, or all queues if name is empty.
func (b backendClient) surveyQueues(ctx context.Context, name Text) ([]internals.Survey, error) {
	if name == "" {
		return b.cluster.SurveyQueues(ctx)
	}
	surveys, err := b.cluster.SurveyQueues(ctx, string(name))
	if err != nil {
		return nil, err
	}
	return surveys, surveys[0].Err
}

// listQueuesOfCluster sends the named queue, or all queues. It skips queues that do not answer, and returns their errors at the end.
func listQueuesOfCluster(ctx context.Context, b backendClient, name Text, out Out[Queue]) error {
	surveys, err := b.surveyQueues(ctx, name)
	if err != nil {
		return err
	}
	var failed []error
	for _, s := range surveys {
		if s.Err != nil {
			failed = append(failed, fmt.Errorf("queue %s: %w", kafka.Printable(s.Name), s.Err))
		} else if err := out.Send(queueOfSurvey(&s, out)); err != nil {
			return err
		}
	}
	return errors.Join(failed...)
}

// overviewTime is how long an overview of all queues waits for the slowest.
const overviewTime = 5 * time.Second

func showOverviewOfCluster(ctx context.Context, b backendClient, req OverviewRequest, out Out[Overview]) error {
	if req.Only == "" {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, overviewTime)
		defer cancel()
	}
	surveys, err := b.surveyQueues(ctx, req.Only)
	if err != nil {
		return err
	}
	o := Overview{Now: b.now().UnixMilli(), Running: true, IsPartial: req.Only != "", Outboxes: outboxesOf(b.client)}
	if req.Only == "" {
		o.Processors = summarizeProcessors(client.ProcessorMetrics[stream.ProcessorMetrics](ctx, internals.ProcessorsOf(b.client)))
	}
	for _, s := range surveys {
		summary := QueueSummary{Group: Text(s.Name), LacksAccepted: s.Pace == nil}
		if s.Err != nil {
			summary.Error = s.Err.Error()
			o.IsPartial = true
		} else {
			summary.Queue = queueOfSurvey(&s, out)
		}
		if s.Pace != nil {
			summary.Accepted = s.Pace.Accepted
		}
		o.Queues = append(o.Queues, summary)
	}
	return out.Send(o)
}
