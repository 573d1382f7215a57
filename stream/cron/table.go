package cron

import (
	"container/heap"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

const (
	// tablePrefix and a scheduler's name make the name of its topic, which is also its transactional id.
	tablePrefix = "_runnel_schedules."

	// tombstoneRetention is how long compaction keeps the record that removes a job.
	tombstoneRetention = 24 * time.Hour

	// stallTimeout is how long a read waits for the transaction of another instance, which may have died.
	stallTimeout = 5 * time.Second
)

// prepareTopic creates the scheduler's topic, or changes one that could lose jobs or their removals, and notes its id. The segments
// are small, because compaction leaves out the newest one, and each start reads the whole topic.
func (s *Scheduler) prepareTopic(ctx context.Context) error {
	topic := owntopic.Compacted(s.topic(), map[string]string{
		"segment.bytes": strconv.Itoa(4 << 20), owntopic.TombstoneRetention: owntopic.Millis(tombstoneRetention),
	})
	if err := topic.Create(ctx, s.client); err != nil {
		return err
	}
	infos, err := s.client.Admin().Topics(ctx, topic.Name)
	if err != nil {
		return err
	}
	info := infos[0]
	s.topicID = info.ID
	keptMillis, _ := strconv.ParseInt(info.Config[owntopic.TombstoneRetention], 10, 64)
	if info.Partitions == 1 && info.Config["cleanup.policy"] == "compact" && keptMillis >= tombstoneRetention.Milliseconds() {
		return nil
	}
	if err := topic.Impose(ctx, s.client); err != nil {
		return err
	}
	return topic.Upgrade(ctx, s.client, s.logger)
}

var errStalled = errors.New("another instance has left a transaction open")

func isOwnTopic(topic string) bool {
	return topic == startsTopic || strings.HasPrefix(topic, tablePrefix)
}

// reader reads the committed records of a topic with one partition, each time up to the present end.
type reader struct {
	client    stream.Client
	partition stream.TopicPartition
	consumer  stream.Consumer // nil before the first read, and after an error
	position  int64
}

func (r *reader) end(ctx context.Context) (int64, error) {
	ends, err := r.client.Admin().EndOffsets(ctx, r.partition)
	return ends[r.partition].Offset, err
}

// readTo calls each for the records before end, and perhaps for later ones. Their bytes are valid during the call.
func (r *reader) readTo(ctx context.Context, end int64, each func(stream.Record)) (err error) {
	if r.position >= end {
		return nil
	}
	if r.consumer == nil {
		// Polls do not wait. One that passes only the end of a transaction finds no record, and would wait in vain.
		if r.consumer, err = r.newConsumer(ctx, r.position, -1); err != nil {
			return err
		}
	}
	read := internals.CatchUp{Admin: r.client.Admin(), Consumer: r.consumer, Patience: stallTimeout}
	read.Visit = func(records []stream.Record) error {
		for _, record := range records {
			each(record)
			r.position = record.Offset + 1
		}
		return nil
	}
	err = read.To(ctx, stream.Offsets{r.partition: {Offset: end}})
	if errors.Is(err, client.ErrStalled) {
		return errStalled
	}
	var position int64
	if err == nil {
		position, err = r.consumer.Position(r.partition)
	}
	if err != nil {
		r.close(ctx) // it may have paused the partition
		return err
	}
	r.position = position
	return nil
}

func (r *reader) newConsumer(ctx context.Context, offset int64, maxWait time.Duration) (stream.Consumer, error) {
	consumer, err := r.client.NewConsumer(ctx, stream.ConsumerConfig{
		Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, Reuse: true, MaxWait: maxWait,
	})
	if err != nil {
		return nil, err
	}
	if err = consumer.Assign(r.partition); err == nil {
		err = consumer.Seek(r.partition, offset)
	}
	if err != nil {
		closeSoon(ctx, consumer.Close)
		return nil, err
	}
	return consumer, nil
}

func (r *reader) close(ctx context.Context) {
	if r.consumer != nil {
		closeSoon(ctx, r.consumer.Close)
		r.consumer = nil
	}
}

// table is the content of a scheduler's topic. It changes only by reading the topic, so it never has what is not
// committed, and an instance learns of its own changes as it does of those of others.
type table struct {
	reader  reader
	readAt  time.Time // by the wall clock, which also counts the time that the host sleeps
	zones   zoneCache
	entries map[string]*entry
	due     dueHeap // the entries that can run, unless they are being enqueued or are postponed

	latestDone int64    // the highest done that has been read
	unusable   []*entry // entries with an error that has not been logged
}

func newTable(client stream.Client, scheduler string) *table {
	return &table{
		reader:  reader{client: client, partition: stream.TopicPartition{Topic: tablePrefix + scheduler}},
		zones:   zoneCache{},
		entries: map[string]*entry{},
	}
}

// catchUp reads all that has been committed.
func (t *table) catchUp(ctx context.Context) error {
	end, err := t.reader.end(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		t.forget(ctx)
	}
	if err != nil {
		return err
	}
	isNewTopic := end < t.reader.position
	mayMissTombstones := end > t.reader.position && time.Since(t.readAt) > tombstoneRetention/2
	if isNewTopic || mayMissTombstones {
		t.forget(ctx)
	}
	err = t.reader.readTo(ctx, end, t.apply)
	if errors.Is(err, client.ErrRewound) {
		t.forget(ctx)
		return t.catchUp(ctx)
	}
	if err != nil {
		return err
	}
	t.readAt = time.Now().Round(0)
	return nil
}

// forget makes the next read begin at the start.
func (t *table) forget(ctx context.Context) {
	t.reader.close(ctx)
	t.reader.position = 0
	clear(t.entries)
	t.due = nil
	t.latestDone = 0
}

func (t *table) apply(record stream.Record) {
	old := t.entries[string(record.Key)]
	if old != nil && old.index != notInHeap {
		heap.Remove(&t.due, int(old.index))
	}
	if record.Value == nil {
		delete(t.entries, string(record.Key))
		return
	}
	e := t.newEntry(record, old)
	t.entries[e.name] = e
	if e.err != nil {
		t.unusable = append(t.unusable, e)
		return
	}
	e.next = e.schedule.next(e.done)
	t.latestDone = max(t.latestDone, e.done)
	heap.Push(&t.due, e)
}

// newEntry decodes a record. old is the entry that it replaces, or nil.
func (t *table) newEntry(record stream.Record, old *entry) *entry {
	e := &entry{name: string(record.Key), index: notInHeap}
	var definition []byte
	if e.done, e.last, definition, e.err = decodeEntry(record.Value); e.err != nil {
		return e
	}
	if old != nil && old.err == nil && old.definition == string(definition) { // most records only note a tick
		e.definition, e.schedule = old.definition, old.schedule
		return e
	}
	e.definition = string(definition)
	e.schedule, e.err = t.scheduleOf(definition)
	return e
}

func (t *table) scheduleOf(definition []byte) (*Schedule, error) {
	job, name, err := decodeJob("", definition)
	if err != nil {
		return nil, err
	}
	zone, err := t.zones.load(name)
	if err != nil {
		return nil, err
	}
	return Parse(job.Schedule, zone)
}

// putBack returns entries to the heap that have been taken out, unless they have been replaced or removed since.
func (t *table) putBack(entries []*entry) {
	for _, e := range entries {
		if t.entries[e.name] == e && e.index == notInHeap {
			heap.Push(&t.due, e)
		}
	}
}

// sorted returns the entries by name.
func (t *table) sorted() []*entry {
	return slices.SortedFunc(maps.Values(t.entries), func(a, b *entry) int { return strings.Compare(a.name, b.name) })
}

// usableJobs yields the jobs that can run on this host. No entry may be out of the heap.
func (t *table) usableJobs(yield func(Job) bool) {
	for _, e := range t.due {
		if !yield(e.job()) {
			return
		}
	}
}

// dueHeap implements heap.Interface. The entry with the earliest next tick is first.
type dueHeap []*entry

const notInHeap = -1

func (h dueHeap) Len() int           { return len(h) }
func (h dueHeap) Less(i, j int) bool { return h[i].next < h[j].next }

func (h dueHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = int32(i), int32(j)
}

func (h *dueHeap) Push(x any) {
	e := x.(*entry)
	e.index = int32(len(*h))
	*h = append(*h, e)
}

func (h *dueHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	e.index = notInHeap
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}

// next returns the earliest next tick. Without an entry, that is an instant that never comes.
func (h dueHeap) next() int64 {
	if len(h) == 0 {
		return lastInstant + 1
	}
	return h[0].next
}
