package stream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/query"
)

// Erase removes the selected finished and dead jobs from the disk, with their records, results, errors, steps, timelines and messages. It
// returns their number, even with an error. A filter without States selects finished jobs too. An id that is still blocked stays
// blocked, and so stays on the disk; see JobID.
//
// Erase spares open jobs, jobs with undos that have not run, and the children of a job that is not finished. Cancel those, and call it
// again when their undos have run. Children, undos and next jobs are jobs of their own, which the filter has to select too.
//
// If it has spared a job, or if bytes remain, it returns ErrNotErased, whose text names each place: a record that another group or queue
// needs, a topic without DeleteFinished, a dead letter, or a file that was set aside. A queue on Kafka always returns that error, since no
// client can rewrite its topics. Erase does not reach backups, the remote copy and standbys.
//
// It compacts the queue's topics as Engine.Compact does, and rewrites the metadata store, for which the disk must have room. Jobs keep
// running meanwhile. Do not call it inside a transaction. After any error, another call does the rest.
//
// Errors: also ErrInvalidConfig for an empty filter without All, and those of Engine.Compact.
func (j *Jobs) Erase(ctx context.Context, f JobFilter) (int, error) {
	return j.change(ctx, backend.Erase, f, time.Time{})
}

// jobErasure is one call of Jobs.Erase in the engine that runs the queue.
type jobErasure struct {
	e      *Engine
	queue  *queue.Queue
	filter *JobFilter
	left   []string // the places in which something remains, for people to read
}

func (e *Engine) eraseJobs(ctx context.Context, q *queue.Queue, f *JobFilter, filter query.Filter) (int, error) {
	erased, err := q.Operator.Erase(ctx, filter)
	n, err := e.confirmCount(ctx, erased.Jobs, err)
	if err != nil {
		return n, err
	}
	x := jobErasure{e: e, queue: q, filter: f}
	x.note(erased.Open, "open job", "")
	x.note(erased.Undoing, "job", " whose undos or descendants have not ended")
	x.note(erased.Children, "job", " whose parent is not finished")
	x.note(erased.Unknown, "finished job", " whose record is gone, so that only an ID can select it")
	if e.b.IsCache() {
		x.left = append(x.left, "on Kafka, the queue's topics and its state topic, until the brokers delete or compact those records, "+
			"and the caches of its keepers")
	} else if err := x.eraseBytes(ctx); err != nil {
		return n, err
	}
	if len(x.left) > 0 {
		return n, fmt.Errorf("%w in queue %s: %s", ErrNotErased, kafka.Printable(q.Name()), strings.Join(x.left, "; "))
	}
	return n, nil
}

func (x *jobErasure) note(n int64, noun, rest string) {
	switch {
	case n == 1:
		x.left = append(x.left, "1 "+noun+rest)
	case n > 1:
		x.left = append(x.left, fmt.Sprintf("%d %ss%s", n, noun, rest))
	}
}

// eraseBytes rewrites the files. It does so even if the call has selected no job, since the queue may have forgotten one before.
func (x *jobErasure) eraseBytes(ctx context.Context) error {
	settings, _ := x.queue.Use()
	for _, name := range settings.Topics {
		if x.filter.Topic != "" && x.filter.Topic != name {
			continue
		}
		if err := x.eraseRecords(ctx, name); err != nil && !errors.Is(err, ErrUnknownTopic) {
			return err
		}
	}
	if settings.DeadLetter != "" {
		if err := x.findDeadLetters(ctx, settings.DeadLetter); err != nil && !errors.Is(err, ErrUnknownTopic) {
			return err
		}
	}
	return x.e.b.PurgeStore(ctx)
}

// eraseRecords compacts a topic, and then looks for the selected records that the queue does not need. That finds duplicates and
// aborted records too, and the records that an earlier call had to leave.
func (x *jobErasure) eraseRecords(ctx context.Context, name string) error {
	topic, err := x.e.b.Catalog.Topic(name)
	if err != nil {
		return err
	}
	all, err := topic.Readers()
	if err != nil {
		return err
	}
	all.IsExact = true
	readers := map[int32][]broker.Reader{} // before the compaction, which keeps the records of jobs that end later
	for _, p := range topic.UsedPartitions() {
		if readers[p.TopicPartition().Partition], err = all.Of(p); err != nil {
			return err
		}
	}
	if topic.DeletesFinished() {
		if _, err := x.e.Compact(ctx, name); err != nil {
			return err
		}
	}

	var left int64
	holders := map[string]bool{}
	err = x.readAll(ctx, topic, func(r *Record) {
		own := slices.IndexFunc(readers[r.Partition], func(reader broker.Reader) bool { return reader.Queue == x.queue })
		if own < 0 || readers[r.Partition][own].Needs(r.Offset) || !x.filter.maySelect(r) {
			return
		}
		left++
		for _, reader := range readers[r.Partition] {
			if reader.Needs(r.Offset) {
				holders[reader.String()] = true
			}
		}
	})
	place := " in topic " + name
	switch {
	case !topic.DeletesFinished():
		x.note(left, "record", place+", which lacks DeleteFinished")
	case len(holders) > 0:
		x.note(left, "record", place+", kept for "+strings.Join(slices.Sorted(maps.Keys(holders)), " and "))
	default:
		x.note(left, "record", place)
	}
	if !topic.DeletesFinished() && topic.HidesRecords() {
		x.left = append(x.left, "perhaps the records that DeleteRecords has hidden"+place+", until their segment is removed")
	}
	for _, path := range topic.SetAside() {
		x.left = append(x.left, "perhaps "+path)
	}
	return err
}

// findDeadLetters counts the copies of the selected jobs.
func (x *jobErasure) findDeadLetters(ctx context.Context, name string) error {
	topic, err := x.e.b.Catalog.Topic(name)
	if err != nil {
		return err
	}
	var letters int64
	err = x.readAll(ctx, topic, func(r *Record) {
		origin := func(field string) string {
			value, _ := r.header(kafka.ErrorHeaders + field)
			return string(value)
		}
		partition, _ := strconv.ParseInt(origin("partition"), 10, 32)
		offset, _ := strconv.ParseInt(origin("offset"), 10, 64)
		job := Record{Topic: origin("topic"), Partition: int32(partition), Offset: offset, Key: r.Key, Headers: r.Headers}
		if origin("group") == x.queue.Name() && x.filter.maySelect(&job) {
			letters++
		}
	})
	x.note(letters, "dead letter", " in topic "+name)
	return err
}

func (x *jobErasure) readAll(ctx context.Context, topic *broker.Topic, visit func(*Record)) error {
	ends := Offsets{}
	for _, p := range topic.UsedPartitions() {
		start, end, _, err := p.Bounds()
		if err != nil {
			return err
		}
		if start < end {
			ends[p.TopicPartition()] = OffsetMetadata{Offset: end}
		}
	}
	return readUpTo(ctx, x.e, ends, visit)
}

// maySelect applies those conditions of the filter that a record alone decides.
func (f *JobFilter) maySelect(r *Record) bool {
	isAtPlace := cmp.Or(f.Topic, r.Topic) == r.Topic && *cmp.Or(f.Partition, &r.Partition) == r.Partition &&
		*cmp.Or(f.Offset, &r.Offset) == r.Offset
	hasKey := f.Key == nil || (r.Key != nil && bytes.Equal(f.Key, r.Key))
	if !isAtPlace || !hasKey {
		return false
	}
	id := r.jobID()
	kind, _ := r.header(HeaderKind)
	return cmp.Or(f.ID, id) == id && strings.HasPrefix(id, f.IDPrefix) && (f.Kind == "" || f.Kind == string(kind))
}
