package move

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// With Options.FullQueues, the switch gives the cluster the whole state of each queue, with translated offsets. Each attempt replaces
// what an earlier attempt has left there, since the program may have run on the source in between.

// QueueTopics names the topics of a source's queue.
type QueueTopics struct {
	Name       []byte   `json:"name"`
	Topics     []string `json:"topics"` // those that exist
	DeadLetter string   `json:"dead_letter,omitzero"`
}

func (q *QueueTopics) String() string { return "queue " + kafka.Printable(string(q.Name)) }

// queueTopics describes all queues, sorted by name.
func (s Local) queueTopics() (all []QueueTopics) {
	b := internals.Broker(s.Engine)
	for _, q := range b.Queues().Queues() {
		settings, _ := q.Use()
		described := QueueTopics{Name: []byte(q.Name()), DeadLetter: settings.DeadLetter}
		for _, name := range settings.Topics {
			if _, err := b.Catalog.Topic(name); err == nil {
				described.Topics = append(described.Topics, name)
			}
		}
		all = append(all, described)
	}
	slices.SortFunc(all, func(a, b QueueTopics) int { return slices.Compare(a.Name, b.Name) })
	return all
}

// chooseFullQueues returns the queues that work on the topics which are still to be moved. It returns an error if one of the queues
// cannot be moved.
func (r *run) chooseFullQueues(ctx context.Context, snapshot Snapshot, topics []*topic) (chosen []QueueTopics, _ error) {
	isMoved := map[string]bool{}
	for _, t := range topics {
		isMoved[t.Name] = true
	}
	for _, q := range snapshot.QueueTopics {
		others := slices.DeleteFunc(slices.Clone(q.Topics), func(name string) bool { return isMoved[name] })
		if len(others) == len(q.Topics) {
			continue
		}
		if len(others) > 0 {
			return nil, fmt.Errorf("%w: %s also works on %s; switch all its topics together, or first take the others from it",
				stream.ErrInvalidConfig, &q, strings.Join(others, ", "))
		}
		if err := r.checkQueueName(ctx, &q); err != nil {
			return nil, about(q.String(), err)
		}
		if q.DeadLetter != "" && !isMoved[q.DeadLetter] {
			r.notef("%s: its dead-letter topic %s does not move with it, and has to exist on the cluster", &q, q.DeadLetter)
		}
		chosen = append(chosen, q)
	}
	return chosen, nil
}

// checkQueueName refuses to replace a queue on the cluster, unless a move of one of its topics has put it there.
func (r *run) checkQueueName(ctx context.Context, q *QueueTopics) error {
	exists, err := r.target.CheckImport(ctx, string(q.Name))
	imported := r.journal.imports[string(q.Name)]
	isOwn := slices.ContainsFunc(q.Topics, func(name string) bool { return slices.Contains(imported, name) })
	if err == nil && exists && !isOwn {
		return fmt.Errorf("%w: the cluster has another queue of this name; if it is another service's, rename this one, and "+
			"otherwise delete it there", ErrConflict)
	}
	return err
}

// announceFullQueues sends a note if the queues would make a switch fail now. It checks once in a run.
func (r *run) announceFullQueues(ctx context.Context, snapshot Snapshot, topics []*topic) {
	if r.announced {
		return
	}
	r.announced = true
	if _, err := r.chooseFullQueues(ctx, snapshot, topics); err != nil && ctx.Err() == nil {
		r.notef("the switch will fail: %v", err)
	}
}

// fullQueue is a queue during the switch.
type fullQueue struct {
	QueueTopics
	queue *queue.Queue
	was   queueUse // once it was settled
}

// queueUse is a snapshot of a queue's settings, members and edits. If two snapshots differ, the queue has been used in between.
type queueUse struct {
	settings meta.Queue
	members  int
	edits    int64
}

func useOf(q *queue.Queue) queueUse {
	settings, members := q.Use()
	return queueUse{settings, members, q.Edits()}
}

// errDeadLetters makes the switch begin again, so that it copies the dead letters that the queues have just written.
var errDeadLetters = fmt.Errorf("%w: %w: its topics keep growing while the queues read them", ErrInterrupted, ErrBusy)

// settleFullQueues makes the queues of these topics read all their records, and returns the queues.
func (r *run) settleFullQueues(ctx context.Context, source Local, snapshot Snapshot, topics []*topic) ([]fullQueue, error) {
	if !r.options.FullQueues {
		return nil, nil
	}
	chosen, err := r.chooseFullQueues(ctx, snapshot, topics)
	if err != nil {
		return nil, err
	}
	queues := make([]fullQueue, len(chosen))
	for i, q := range chosen {
		queues[i].QueueTopics = q
		if err := queues[i].settle(ctx, source); err != nil {
			return nil, about(q.String(), err)
		}
	}

	// A job can die when its queue reads it, or finds that it was in work at a crash.
	isSame, err := r.hasSameTopics(ctx, source, snapshot)
	if err == nil && !isSame {
		err = errDeadLetters
	}
	return queues, err
}

func (q *fullQueue) settle(ctx context.Context, source Local) (err error) {
	if q.queue, err = internals.Broker(source.Engine).QueueAdmin.Queue(string(q.Name)); err != nil {
		return err
	}
	if useOf(q.queue).members > 0 {
		return errQueueOpen
	}
	err = q.queue.Settle(ctx)
	q.was = useOf(q.queue)
	return err
}

// checkQueuesUnchanged returns ErrBusy if the cluster may lack a change that a caller has made at the source.
func checkQueuesUnchanged(queues []fullQueue) error {
	for _, q := range queues {
		if !reflect.DeepEqual(useOf(q.queue), q.was) {
			return fmt.Errorf("%w: %s was used during the switch", ErrBusy, &q)
		}
	}
	return nil
}

// trimmedPartitions returns the queues' partitions from which the cluster's retention has removed records that the source still has.
// That can happen if a switch has failed after turning retention on.
func (r *run) trimmedPartitions(ctx context.Context, queues []fullQueue, parts []*partition) ([]*partition, error) {
	exposed := slices.DeleteFunc(slices.Clone(parts), func(p *partition) bool {
		hasQueue := slices.ContainsFunc(queues, func(q fullQueue) bool { return slices.Contains(q.Topics, p.tp.Topic) })
		return !hasQueue || !p.topic.hasFinalSettings
	})
	if err := r.verifyAll(ctx, exposed); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(exposed, func(p *partition) bool { return !p.hasLostStart() }), nil
}

// restartTrimmed restarts the copy of each partition that trimmedPartitions returns, since an import reads the jobs' records from the
// cluster's topics.
func (r *run) restartTrimmed(ctx context.Context, queues []fullQueue, parts []*partition) error {
	trimmed, err := r.trimmedPartitions(ctx, queues, parts)
	if err != nil {
		return err
	}
	return eachPartition(ctx, trimmed, func(ctx context.Context, p *partition) error {
		return r.restart(ctx, p, "the cluster's retention has removed records since a switch that failed")
	})
}

// importQueues creates the queues on the cluster. At this point the topics must have all their records, and no retention.
func (r *run) importQueues(ctx context.Context, queues []fullQueue, topics []*topic) error {
	for _, q := range queues {
		if err := r.importQueue(ctx, &q, topics); err != nil {
			return about(q.String(), err)
		}
	}

	// A broker may have begun to delete before it learned that retention is off again.
	trimmed, err := r.trimmedPartitions(ctx, queues, partsOf(topics))
	if len(trimmed) > 0 {
		return fmt.Errorf("%w: the cluster has removed records of %s during the switch", ErrInterrupted, trimmed[0].tp)
	}
	return err
}

func (r *run) importQueue(ctx context.Context, q *fullQueue, topics []*topic) error {
	copies := map[meta.TopicID]meta.TopicCopy{}
	for _, t := range topics {
		if slices.Contains(q.Topics, t.Name) {
			target := meta.TopicCopy{ID: t.targetID}
			for _, p := range t.parts {
				target.Offsets = append(target.Offsets, p.offsetMap())
			}
			copies[t.ID] = target
		}
	}
	if err := r.journal.write(ctx, entry{Op: opImport, Topic: q.Topics[0], Queue: q.Name, Names: q.Topics}); err != nil {
		return err
	}
	return r.target.Import(ctx, string(q.Name), func(dst *meta.Store) error {
		if err := q.queue.Translate(ctx, dst, copies); err != nil {
			return about("cannot translate its state", err)
		}
		return r.target.Check(ctx) // that may have taken long, and Kafka fences no import
	})
}
