package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// QueueInfo describes a queue at one moment.
type QueueInfo struct {
	QueueStats // the sum over all partitions
	Partitions map[TopicPartition]QueueStats
	Topics     []string // all topics that the queue has been opened with, unless DeleteOffsets has removed them
	Open       int      // the number of Queue values and Kafka clients that have the queue open
	// The settings that apply, with defaults filled in; see QueueConfig. A Kafka client may have changed them.
	MaxAttempts int
	Lease       time.Duration
	DeadLetter  string
	PerKey      int
	DedupWindow time.Duration
	KeepDead    time.Duration
	// Paused is set between Jobs.Pause and Jobs.Resume.
	Paused bool
	// Clients are the Kafka clients that work on the queue through stream/wire, and the workers of a keeper, by MemberID. A share group
	// lists none.
	Clients []QueueClient
	// KeepFinished, KeepValues and RatePerKey are settings too, like MaxAttempts and the fields after it.
	KeepFinished time.Duration
	KeepValues   bool
	RatePerKey   float64
	// Kinds lists, in sorted order, the kinds of jobs that each running worker of package job handles. Its keys are the MemberIDs
	// of Clients, and the workers in the queue's own process share the key "". A worker without an entry takes jobs of all kinds.
	// Kinds is nil if no worker has an entry.
	Kinds map[string][]string
	// HoldLateUndos, MaxOpenJobs, MaxWait and MaxOpenJobsPerKey are the settings of those names in QueueConfig.
	HoldLateUndos     bool
	MaxOpenJobs       int
	MaxWait           time.Duration
	MaxOpenJobsPerKey int
}

// QueueClient is a member of a share group: a Kafka client that takes jobs of a queue. The client chooses both ids.
type QueueClient struct {
	MemberID, ClientID, Host string
	InWork                   int // jobs that it has leased, in all partitions
}

// QueueStats counts the jobs of a queue that are not finished. Records behind an open transaction count only after a
// call, such as one of Jobs, has made the queue read them.
type QueueStats struct {
	// Ready counts the jobs that wait only for a worker, and InWork the jobs that a worker has.
	//
	// If a queue is closed or behind, the counts can be estimates; see Queue. Each unread record then counts as ready, even if it is a
	// duplicate or scheduled, and a job that it replaces still counts too.
	Ready  int64
	InWork int64
	// Waiting counts the retrying jobs (JobRetrying), and no ready, scheduled or held ones. A job whose record is damaged counts as
	// retrying, and so does a job during the first try of its dead-letter copy.
	Waiting int64
	Dead    int64
	// WaitingUntil is when the first retrying job is due; zero if there is none.
	WaitingUntil time.Time
	// Oldest is the longest time for which a job has been due, among those that are not finished, scheduled or dead. A
	// job is due from its timestamp or its NotBefore, whichever is later.
	Oldest time.Duration
	// Scheduled counts the jobs that wait for their NotBefore or are suspended. NextDue is when the first of them is due; zero if
	// there is no such time.
	Scheduled int64
	NextDue   time.Time
	// Held counts the jobs that wait for earlier jobs of their key, or for the key's rate limit.
	Held int64
	// Overrunning counts the jobs in work whose handlers have run for longer than MaxRunTime.
	Overrunning int64
	// Dying counts the jobs that still lack their dead-letter copy. They also count in Waiting during the first try of the copy,
	// and in Dead once that try has failed.
	Dying int64
}

// due returns the number of jobs that are neither finished, scheduled nor dead.
func (s QueueStats) due() int64 { return s.Ready + s.InWork + s.Waiting + s.Held }

// earlier returns the earlier of t and millis. It ignores a zero t, and a millis of kafka.NoTimestamp.
func earlier(t time.Time, millis int64) time.Time {
	if other := time.UnixMilli(millis); millis != kafka.NoTimestamp && (t.IsZero() || other.Before(t)) {
		return other
	}
	return t
}

// queueStats sums up partitions.
func (e *Engine) queueStats(ps ...stats.Partition) (s QueueStats) {
	now := time.UnixMilli(e.b.NowMillis())
	for _, p := range ps {
		s.Ready += p.Ready
		s.InWork += p.InWork
		s.Waiting += p.Waiting
		s.Dead += p.Dead
		s.Dying += p.CopiesOwed
		s.Scheduled += p.Scheduled
		s.Held += p.Held
		s.Overrunning += int64(len(p.Overruns))
		s.WaitingUntil = earlier(s.WaitingUntil, p.Due)
		s.NextDue = earlier(s.NextDue, p.NextDue)
		if p.Oldest != kafka.NoTimestamp {
			s.Oldest = max(s.Oldest, now.Sub(time.UnixMilli(p.Oldest)))
		}
	}
	return s
}

func (a admin) queue(ctx context.Context, name string) (*queue.Queue, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return a.e.b.QueueAdmin.Queue(name)
}

func (a admin) Groups(ctx context.Context, names ...string) ([]GroupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if len(names) == 0 {
		return a.allGroups(ctx)
	}
	out := make([]GroupInfo, len(names))
	for i, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if q := a.e.b.Queues().Queue(name); q != nil {
			d, err := q.StatsAfterBacklog(ctx)
			if err == nil {
				out[i] = a.queueInfo(name, d)
				continue
			}
			if errors.Is(err, kafka.ErrClosed) { // any other error means that the queue has been deleted, which consumerGroups reports
				return nil, err
			}
		}
		found, err := a.consumerGroups(ctx, name)
		if err != nil {
			return nil, err
		}
		out[i] = found[0]
	}
	return out, nil
}

// allGroups describes all consumer groups and queues, sorted by name.
func (a admin) allGroups(ctx context.Context) ([]GroupInfo, error) {
	out, err := a.consumerGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, q := range a.e.b.Queues().Queues() {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		d, err := q.StatsAfterBacklog(ctx)
		if errors.Is(err, kafka.ErrClosed) {
			return nil, err
		}
		if err == nil { // or it has been deleted meanwhile
			out = append(out, a.queueInfo(q.Name(), d))
		}
	}
	slices.SortStableFunc(out, func(x, y GroupInfo) int { return strings.Compare(x.Group, y.Group) })
	return out, nil
}

// newQueueInfo describes a queue's settings and members. It leaves the counts of jobs at zero.
func newQueueInfo(settings *meta.Queue, members []member.Description) QueueInfo {
	info := QueueInfo{Topics: slices.Clone(settings.Topics), Open: len(members), Paused: settings.Paused}
	meta.CopyQueueSettings(&info, settings)
	for _, m := range members {
		id := m.External.ID
		if id != "" {
			info.Clients = append(info.Clients, QueueClient{id, m.External.ClientID, m.External.Host, m.InWork})
		}
		if len(m.Kinds) == 0 {
			continue
		}
		if info.Kinds == nil {
			info.Kinds = map[string][]string{}
		}
		info.Kinds[id] = ledger.SortedSet(info.Kinds[id], m.Kinds)
	}
	return info
}

func (a admin) queueInfo(name string, d queue.Stats) GroupInfo {
	g := GroupInfo{Group: name, State: group.Empty.String(), Offsets: Offsets{}, Lag: map[TopicPartition]Lag{}}
	if len(d.Members) > 0 {
		g.State = group.Stable.String()
	}
	g.Queue = new(newQueueInfo(&d.Settings, d.Members))
	g.Queue.QueueStats = a.e.queueStats(d.Partitions...)
	g.Queue.Partitions = map[TopicPartition]QueueStats{}
	for _, p := range d.Partitions {
		if p.Floor >= 0 {
			s := a.e.queueStats(p)
			g.Queue.Partitions[p.TopicPartition] = s
			g.Offsets[p.TopicPartition] = OffsetMetadata{Offset: p.Floor, LeaderEpoch: -1}
			g.Lag[p.TopicPartition] = Lag{s.due(), s.Oldest}
		}
	}
	return g
}

// explainQueue explains the wanted partitions of a queue, and its missing topics.
func (a admin) explainQueue(ctx context.Context, q *queue.Queue, wanted func(TopicPartition) bool) (out []Explanation, err error) {
	var d queue.Stats
	if a.e.b.Disk().IsSilent() { // new records would have to be synced first
		d, err = q.Stats(stats.FromStore)
	} else {
		d, err = q.StatsAfterBacklog(ctx)
	}
	for _, topic := range d.Missing {
		out = append(out, Explanation{TopicPartition{Topic: topic}, "", "there is no topic of this name"})
	}
	for _, p := range d.Partitions {
		if wanted(p.TopicPartition) {
			out = append(out, Explanation{p.TopicPartition, "", a.explainQueuePartition(&d, p)})
		}
	}
	slices.SortFunc(out, func(x, y Explanation) int { return x.Compare(y.TopicPartition) })
	return out, err
}

// explainQueuePartition gives the causes that apply, most severe first, and then the figures.
func (a admin) explainQueuePartition(q *queue.Stats, d stats.Partition) string {
	if d.Floor < 0 {
		return fmt.Sprintf("the queue cannot read the partition: %v", d.Err)
	}
	var parts []string
	say := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	if d.Err != nil {
		say("records are held back: %v", d.Err)
	}
	if err := a.e.b.Remote.CheckAssurance(); err != nil {
		say("no job starts: %v", err)
	}
	if p, err := a.e.b.Catalog.Partition(d.TopicPartition); err == nil {
		if s, err := p.Health(); s == kafka.PartitionFailed {
			say("the partition is offline after a storage error: %v", err)
		}
		if held := (&explainer{e: a.e}).blockingTxn(p, 0); held != "" {
			say("the queue is held %s", held)
		}
	}
	if len(d.Overruns) > 0 {
		say("%s", explainOverruns(d.Overruns))
	}

	s := a.e.queueStats(d)
	switch {
	case q.Settings.Paused:
		say("the queue is paused")
	case d.Members == 0:
		say("the queue has no worker")
	case d.Regrouping && q.Settings.PerKey == 0 && q.Settings.MaxOpenJobsPerKey > 0:
		say("later jobs wait while the queue reads the keys of the open ones")
	case d.Regrouping:
		say("later jobs wait while the new PerKey is applied to the open ones")
	case q.Alone && s.due() > 0:
		say("a record that was in work at a crash runs alone")
	case len(d.MissingKinds) > 0:
		say("no worker runs the kinds %q, whose jobs wait an hour for one, and then fail", d.MissingKinds)
	case s.Ready > 0 && d.Requests == 0:
		say("no worker is free")
	case len(d.BusyKinds) > 0 && d.Paced == 0:
		say("no worker that runs the kinds %q is free", d.BusyKinds)
	case s.Ready > 0 && d.Paced == d.Requests:
		say("jobs start no faster than QueueConfig.Rate")
	case d.PoisonCandidates > 0:
		say("%d jobs were in work at repeated crashes, and run a few at a time", d.PoisonCandidates)
	case s.due() == 0 && len(parts) == 0 && d.CopyErr == nil:
		say(caughtUp)
	}

	say("%d ready, %d in work, %d retrying%s, %d dead", s.Ready, s.InWork, s.Waiting, until(s.WaitingUntil, s.Waiting),
		s.Dead)
	if d.CopyErr != nil {
		say("dead-letter copies missing: %d, retrying after: %v", d.CopiesOwed, d.CopyErr)
	}
	switch {
	case s.Held > 0 && q.Settings.RatePerKey > 0:
		say("%d held by the limits of their keys (RatePerKey is %v, PerKey is %d)", s.Held, q.Settings.RatePerKey, q.Settings.PerKey)
	case s.Held > 0:
		say("%d held behind earlier jobs of their keys (PerKey is %d)", s.Held, q.Settings.PerKey)
	}
	if s.Scheduled > 0 {
		say("%d scheduled%s", s.Scheduled, until(s.NextDue, s.Scheduled))
	}
	if s.due() > 0 {
		say("the oldest is %v old", s.Oldest)
	}
	if text := explainExternalMembers(q.Members, d.Topic); text != "" {
		say("%s", text)
	}
	return strings.Join(parts, "; ")
}

// explainExternalMembers names the Kafka client on the topic that holds the most jobs. It returns "" if there is none.
func explainExternalMembers(members []member.Description, topic string) string {
	var busiest member.Description
	count := 0
	for _, m := range members {
		if m.External.ID == "" || !slices.Contains(m.Topics, topic) {
			continue
		}
		if count == 0 || m.InWork > busiest.InWork {
			busiest = m
		}
		count++
	}
	if count == 0 {
		return ""
	}
	text := fmt.Sprintf("the Kafka client %q", busiest.External.ClientID)
	if host := strings.TrimPrefix(busiest.External.Host, "/"); host != "" { // a keeper on Kafka knows no addresses
		text += " at " + host
	}
	text += fmt.Sprintf(" holds %d of the queue's jobs", busiest.InWork)
	if count > 1 {
		text += fmt.Sprintf(", the most of %d clients", count)
	}
	return text
}

// until says when the first of some jobs is due.
func until(first time.Time, jobs int64) string {
	if first.IsZero() {
		return ""
	}
	text := " until " + first.UTC().Format(time.RFC3339Nano)
	if jobs > 1 {
		text += " or later"
	}
	return text
}

// explainOverruns describes the first handler that has exceeded MaxRunTime, and counts the others.
func explainOverruns(overruns []stats.Overrun) string {
	text := fmt.Sprintf("the handler of offset %d has run for %v, longer than MaxRunTime", overruns[0].Offset,
		overruns[0].Running.Round(time.Millisecond))
	if len(overruns) > 1 {
		text += fmt.Sprintf(", as have %d more", len(overruns)-1)
	}
	return text
}
