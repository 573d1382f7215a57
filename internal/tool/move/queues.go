package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// A share group stores only a start offset in each partition, and runs every record from there on at once. This file finds out what
// else the source's queues know, which they would lose as share groups.

// Queue is what a queue would lose in some topics if it became a share group.
type Queue struct {
	Name []byte `json:"name"`

	// The numbers of jobs by state. Waiting counts the retrying jobs.
	Scheduled int64 `json:"scheduled"`
	Waiting   int64 `json:"waiting"`
	Held      int64 `json:"held"`
	Dead      int64 `json:"dead"`
	Repeated  int64 `json:"repeated"` // finished or dead, and after the first open job

	// The numbers of open jobs that need a feature which a share group lacks.
	WithNotes    int64 `json:"with_notes,omitzero"`
	Children     int64 `json:"children,omitzero"`
	Replacing    int64 `json:"replacing,omitzero"`
	WithDeadline int64 `json:"with_deadline,omitzero"`
	WithMail     int64 `json:"with_mail,omitzero"`

	Undoing int64 `json:"undoing,omitzero"` // cancelled or replaced jobs whose undos are not over

	Paused       bool     `json:"paused"`
	RemembersIDs bool     `json:"remembers_ids"`
	Settings     []string `json:"settings"` // fields of QueueConfig that are set, and that a cluster refuses
}

// Queues implements Source. The queues first read their new records, since only that shows due times and duplicates.
func (s Local) Queues(ctx context.Context, topics []string) (out []Queue, err error) {
	for _, q := range internals.Broker(s.Engine).Queues().Queues() {
		found, err := s.surveyQueue(ctx, q, topics)
		if err != nil && !errors.Is(err, stream.ErrUnknownGroup) { // or it has been deleted meanwhile
			return nil, about("queue "+kafka.Printable(q.Name()), err)
		}
		if err == nil && found != nil {
			out = append(out, *found)
		}
	}
	slices.SortFunc(out, func(a, b Queue) int { return slices.Compare(a.Name, b.Name) })
	return out, nil
}

// surveyQueue finds out what a queue would lose in the topics. It returns nil if the queue reads none of them.
func (s Local) surveyQueue(ctx context.Context, q *queue.Queue, topics []string) (*Queue, error) {
	d, err := q.Stats(stats.FromLogs)
	topics = slices.DeleteFunc(slices.Clone(topics), func(t string) bool { return !slices.Contains(d.Settings.Topics, t) })
	if err != nil || len(topics) == 0 {
		return nil, err
	}
	out := &Queue{Name: []byte(q.Name()), Paused: d.Settings.Paused}
	for _, setting := range meta.QueueSettings {
		if setting.NotOnCluster != "" && setting.Number(&d.Settings) > 0 {
			out.Settings = append(out.Settings, setting.Name)
		}
	}
	slices.Sort(out.Settings)

	for _, topic := range topics {
		remembered := query.Filter{Topic: topic, States: []jobtable.State{jobtable.Accepted}}
		for _, err := range q.Reader.Scan(ctx, query.Query{Filter: remembered, NoHistory: true}) { // this reads the new records
			if err != nil {
				return nil, err
			}
			out.RemembersIDs = true
			break
		}
		if err := out.countWorkflows(ctx, q, topic); err != nil {
			return nil, err
		}
	}

	if d, err = q.Stats(stats.FromLogs); err != nil {
		return nil, err
	}
	for _, p := range d.Partitions {
		if !slices.Contains(topics, p.Topic) {
			continue
		}
		repeated, err := s.countRepeated(q, &p)
		if err != nil {
			return nil, about(p.TopicPartition.String(), err)
		}
		undoing, err := q.Operator.CountUndoing(ctx, ledger.Place{TopicPartition: p.TopicPartition})
		if err != nil {
			return nil, about(p.TopicPartition.String(), err)
		}
		out.Undoing += undoing
		out.Repeated += repeated
		out.Scheduled += p.Scheduled
		out.Waiting += p.Waiting
		out.Held += p.Held
		out.Dead += p.Dead
	}
	out.WithMail += int64(q.Operator.CountDueStarts(ctx))
	return out, nil
}

// countWorkflows adds the open jobs of a topic that have notes, mail or a parent, or that replace others.
func (out *Queue) countWorkflows(ctx context.Context, q *queue.Queue, topic string) error {
	for job, err := range q.Reader.Scan(ctx, query.Query{Topic: topic, NoRecords: true}) {
		if err != nil {
			return err
		}
		status := &job.Status
		if status.State.IsDead() {
			continue
		}
		if status.Is(jobtable.HasNotes) {
			if err := out.countNotes(ctx, q, &job); err != nil {
				return err
			}
		}
		if status.ID != "" {
			if hasMail, err := q.Operator.HasMail(ctx, status.ID); err != nil {
				return err
			} else if hasMail {
				out.WithMail++
			}
		}
		if status.Is(jobtable.IsChild) {
			out.Children += status.Len()
		}
		if status.Is(jobtable.Replaces) {
			out.Replacing += status.Len()
		}
	}
	return nil
}

// countNotes counts a job with the flag HasNotes if it has steps, signals, children, rounds or a deadline. The flag alone may mean
// only that the job has a timeline.
func (out *Queue) countNotes(ctx context.Context, q *queue.Queue, job *query.Job) error {
	totals, err := q.Reader.NoteTotals(ctx, job.Place())
	if totals.Notes+totals.Children+totals.Continued > 0 {
		out.WithNotes++
	}
	if totals.Deadline != 0 {
		out.WithDeadline++
	}
	return err
}

func openJobs(p *stats.Partition) int64 {
	return p.Ready + p.InWork + p.Waiting + p.Scheduled + p.Held
}

// countRepeated counts the finished and dead records after a partition's first open job, which a share group would run again. It takes
// all its figures from one list of the open jobs, so that a running queue does not distort the count.
func (s Local) countRepeated(q *queue.Queue, p *stats.Partition) (repeated int64, _ error) {
	if p.Floor < 0 {
		return 0, about("cannot read its state", cmp.Or(p.Err, stream.ErrCorrupt))
	}
	if openJobs(p) == 0 {
		return 0, nil
	}
	unfinished, err := q.Reader.Unfinished(p.TopicPartition)
	if err != nil {
		return 0, err
	}
	source, err := internals.Broker(s.Engine).Catalog.Partition(p.TopicPartition)
	if err != nil {
		return 0, err
	}
	log, err := source.Log()
	if err != nil {
		return 0, err
	}
	for i, open := range unfinished.Open {
		end := unfinished.Next
		if i+1 < len(unfinished.Open) {
			end = unfinished.Open[i+1].From
		}
		if start, _, _ := log.Bounds(); max(open.To, start) < end {
			n, _, err := log.Backlog(max(open.To, start), end, true)
			if err != nil {
				return 0, err
			}
			repeated += n
		}
	}
	return repeated, nil
}

// loss is something that a queue loses.
type loss struct {
	text   string
	remedy string // only if jobs would run early or twice
}

func (l loss) String() string { return l.text + "; " + l.remedy }

func (q *Queue) losses() (all []loss) {
	add := func(applies bool, text, remedy string) {
		if applies {
			all = append(all, loss{"queue " + kafka.Printable(string(q.Name)) + ": " + text, remedy})
		}
	}
	jobs := func(n int64, kind string) string {
		if n == 1 {
			return "1 " + kind + " job"
		}
		return fmt.Sprintf("%d %s jobs", n, kind)
	}
	const endTheWait = "wait, or use 'runnel queues run-now' or 'runnel queues cancel'"

	add(q.Paused, "its pause would end", "use 'runnel queues resume' when its jobs may start")
	add(q.Scheduled > 0, jobs(q.Scheduled, "scheduled")+" would run early", endTheWait)
	add(q.Waiting > 0, jobs(q.Waiting, "retrying")+" would run early", endTheWait)
	add(q.Held > 0, jobs(q.Held, "held")+" could overtake earlier ones of the same key",
		"let the program finish the backlog")
	const endTheJobs = "let the program finish them, or use 'runnel queues cancel'"
	add(q.WithNotes > 0, jobs(q.WithNotes, "open")+" would lose steps, signals or children, which a share group cannot keep, "+
		"and repeat what is done", endTheJobs)
	add(q.Children > 0, jobs(q.Children, "child")+" would report to no parent, since a share group knows none", endTheJobs)
	add(q.Replacing > 0, jobs(q.Replacing, "open")+" with Replace could not be replaced in turn, since a share group knows no ids",
		endTheJobs)
	add(q.WithDeadline > 0, jobs(q.WithDeadline, "open")+" with NotAfter could run after that time", endTheJobs)
	add(q.WithMail > 0, jobs(q.WithMail, "open")+" would lose unread messages", endTheJobs)
	add(q.Undoing > 0, jobs(q.Undoing, "cancelled or replaced")+" would not be undone to the end",
		"let the program run the undos, and run or cancel those that are dead")
	add(q.Repeated > 0, jobs(q.Repeated, "accepted, cancelled, duplicate or dead")+" behind an open one would run again",
		"let the program finish the open jobs that 'runnel queues jobs' lists, or cancel them")
	add(q.RemembersIDs, "it would forget the ids of accepted jobs, so one that is enqueued again would run twice",
		"stop giving ids and wait for the DedupWindow, or run the queue for ten minutes without one")
	add(q.Dead > 0, fmt.Sprint("dead records cannot be listed or redriven on the cluster: ", q.Dead), "")
	add(len(q.Settings) > 0, "on a cluster, NewQueue refuses "+strings.Join(q.Settings, ", "), "")
	return all
}

// announceQueues sends notes on what the queues would lose if the switch were now. It does so once in a run.
func (r *run) announceQueues(ctx context.Context, snapshot Snapshot) {
	if r.announced {
		return
	}
	r.announced = true
	var topics []string
	for _, t := range snapshot.Topics {
		topics = append(topics, t.Name)
	}
	queues, err := r.source.Queues(ctx, topics)
	if err != nil && ctx.Err() == nil {
		r.notef("only the switch will say what the queues lose: %v", err)
	}
	grave := r.noteOtherLosses(queues)
	if len(grave) > 0 {
		r.notef("the switch will be refused while jobs would run early or twice on the cluster, as they would now")
	}
	for _, l := range grave {
		r.notef("%s", l)
	}
}

// noteOtherLosses sends notes on the losses that make no job run early or twice, and returns the other losses.
func (r *run) noteOtherLosses(queues []Queue) (grave []loss) {
	for _, q := range queues {
		for _, l := range q.losses() {
			if l.remedy == "" {
				r.notef("%s", l.text)
			} else {
				grave = append(grave, l)
			}
		}
	}
	return grave
}

// checkLosses returns ErrQueueLoss if jobs would run early or twice, unless the options accept that.
func (r *run) checkLosses(queues []Queue) error {
	var refusal strings.Builder
	for _, l := range r.noteOtherLosses(queues) {
		if r.options.AcceptQueueLoss {
			r.notef("%s", l.text)
		} else {
			fmt.Fprintln(&refusal, l)
		}
	}
	if refusal.Len() == 0 {
		return nil
	}
	return fmt.Errorf("%w:\n%sto switch anyway, set MoveOptions.AcceptQueueLoss\n"+
		"to keep each job in its state, set MoveOptions.FullQueues", ErrQueueLoss, &refusal)
}

// checkCopies applies checkLosses to finished records that only the cluster still has: earlier runs have copied them, and compaction
// or DeleteFinished has since removed them from the source. Call it once all records have been copied.
func (r *run) checkCopies(queues []Queue, at positions, byName map[stream.TopicPartition]*partition) error {
	var more []Queue
	for _, q := range queues {
		position := at.queues[string(q.Name)]
		removed := -position.open - q.Repeated
		for tp, o := range position.start {
			removed += byName[tp].countFrom(o.Offset)
		}
		if removed > 0 {
			more = append(more, Queue{Name: q.Name, Repeated: q.Repeated + removed})
		}
	}
	return r.checkLosses(more)
}
