package move

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// The outbox and package cron keep their state in topics with fixed names, which all services of a cluster share. Only the last record of
// each key counts in them. So the switch adds those records, and leaves the settings and the keys of other services as they are. A
// record that a repeated switch adds twice does no harm.

// sharing says how the records of a shared topic belong to services. docs/dev/format.md has their keys and values.
type sharing struct {
	// owner returns the name under which a service has written a key.
	owner func(key string) string
	// trait returns what shows that two records of one name are from the same service, or "".
	trait func(key string, value []byte) string
	// clash is the note for a name that another service has too.
	clash string
}

var (
	outboxSharing = &sharing{
		owner: func(key string) string { name, _, _ := strings.Cut(key, "/"); return name },
		trait: func(key string, _ []byte) string { _, session, _ := strings.Cut(key, "/"); return session },
		clash: "another service on the cluster seems to have an outbox named %s too, and two relays of one name fence each other; " +
			"give this one another Config.Name, and run it on the directory once, before the switch",
	}
	cronSharing = &sharing{
		owner: func(key string) string { return key },
		trait: func(_ string, value []byte) string { return string(value) },
		clash: "the cluster has another job %s of cron.Run, which stays as it is; only one of the two would run, so rename this one",
	}
	schedulerSharing = &sharing{
		owner: func(key string) string { return key },
		trait: func(_ string, value []byte) string { return string(value[min(len(value), scheduleStateBytes):]) },
		clash: "the cluster's scheduler of that name has another job %s, which stays in place of this one; rename the job or the scheduler",
	}
)

const (
	// scheduleStateBytes precede the definition of a scheduler's job, and change with each tick.
	scheduleStateBytes = 17
	// cronProducerPrefix and the name of a job of cron.Run make that of its producer.
	cronProducerPrefix = "cron."
)

// sharingOf returns nil for an ordinary topic.
func sharingOf(t *Topic) *sharing {
	switch {
	case len(t.Partitions) != 1:
		return nil
	case t.Name == "_runnel_outbox":
		return outboxSharing
	case t.Name == "_runnel_cron":
		return cronSharing
	case strings.HasPrefix(t.Name, "_runnel_schedules."):
		return schedulerSharing
	}
	return nil
}

// sharedTopic is a shared topic that still lacks the source's records.
type sharedTopic struct {
	Topic
	*sharing
	tp       stream.TopicPartition
	targetID [16]byte
	// isStaged says that an earlier release has begun to copy it as an ordinary topic, and has turned its compaction off.
	isStaged bool

	additions []keyedRecord   // in the order of the source
	foreign   map[string]bool // the source's names that another service has on the cluster
}

type keyedRecord struct {
	key     string
	value   []byte // nil: a tombstone
	headers []kafka.Header
}

// journalName is that under which the journal says that this source's records were added. Earlier releases take it for a topic that
// they do not move, where a new kind of entry would lock them out of the cluster.
func (t *sharedTopic) journalName() string { return fmt.Sprintf("%s/%x", t.Name, t.ID) }

// inspectShared returns the shared topics that the switch has to add to. startsOver says that none of the other topics has been
// switched: an earlier switch then was a rehearsal.
func (r *run) inspectShared(ctx context.Context, snapshot Snapshot, startsOver bool) (shared []*sharedTopic, _ error) {
	for _, source := range snapshot.Topics {
		t := &sharedTopic{Topic: source, sharing: sharingOf(&source), tp: stream.TopicPartition{Topic: source.Name}}
		if t.sharing == nil {
			continue
		}
		isDone, err := r.inspectOneShared(ctx, t, startsOver)
		if err != nil {
			return nil, about("topic "+t.Name, err)
		}
		if !isDone {
			shared = append(shared, t)
		}
	}
	return shared, nil
}

func (r *run) inspectOneShared(ctx context.Context, t *sharedTopic, startsOver bool) (isDone bool, _ error) {
	infos, err := r.admin.Topics(ctx, t.Name)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	info := infos[0]
	if info.ID == t.ID {
		return false, errOwnTopic
	}
	t.targetID = info.ID

	for _, name := range []string{t.journalName(), t.Name} { // an earlier release has claimed the topic itself
		switch state := r.journal.topics[name]; {
		case state == nil || state.targetID != info.ID || state.sourceID != t.ID:
		case !state.switched:
			t.isStaged = name == t.Name
		case !startsOver:
			return true, checkUnwritten(&t.Topic, state)
		}
	}
	needsCompaction := t.Config["cleanup.policy"] == "compact" && !t.isStaged
	if policy := info.Config["cleanup.policy"]; info.Partitions != 1 || needsCompaction && policy != "compact" {
		return false, fmt.Errorf("%w: it has %d partitions and the cleanup.policy %q on the cluster, and the program needs 1 and %q; "+
			"services share this topic, so a move does not change it; if another service is moving, let that finish first",
			ErrConflict, info.Partitions, policy, t.Config["cleanup.policy"])
	}
	return false, nil
}

// planShared creates the topics that are missing, and finds out what to add. It notes the names that clash.
func (r *run) planShared(ctx context.Context, shared []*sharedTopic) error {
	for _, t := range shared {
		err := r.ensureShared(ctx, t)
		if err == nil {
			err = r.planAdditions(ctx, t)
		}
		if err != nil && !errors.Is(err, errDeleted) {
			return about("topic "+t.Name, err)
		}
	}
	return nil
}

// ensureShared lets the source's settings give way to a policy of the cluster, as the program itself does.
func (r *run) ensureShared(ctx context.Context, t *sharedTopic) error {
	if t.targetID != [16]byte{} {
		return nil
	}
	err := r.admin.CreateTopic(ctx, t.Name, stream.TopicConfig{Partitions: 1, Config: t.Config})
	if errors.Is(err, stream.ErrInvalidConfig) || errors.Is(err, stream.ErrUnsupported) {
		needed := maps.Clone(t.Config)
		maps.DeleteFunc(needed, func(name, _ string) bool { return name != "cleanup.policy" })
		err = r.admin.CreateTopic(ctx, t.Name, stream.TopicConfig{Partitions: 1, Config: needed})
	}
	if err != nil && !errors.Is(err, stream.ErrTopicExists) {
		return err
	}
	infos, err := r.admin.Topics(ctx, t.Name)
	if err == nil {
		t.targetID = infos[0].ID
	}
	return err
}

// holding is what one side has in a shared topic.
type holding struct {
	*sharing
	records []keyedRecord
	last    map[string]int     // by key, an index of records
	traits  map[[2]string]bool // each with its name; also of records that later ones have replaced
}

func newHolding(s *sharing) *holding {
	return &holding{sharing: s, last: map[string]int{}, traits: map[[2]string]bool{}}
}

func (h *holding) add(b batch.Batch) error {
	var r batch.Record
	it := b.Iter()
	for it.Next(&r) {
		record := keyedRecord{key: string(r.Key), value: bytes.Clone(r.Value)}
		for _, header := range r.AppendHeaders(nil) {
			record.headers = append(record.headers, kafka.Header{Key: strings.Clone(header.Key), Value: bytes.Clone(header.Value)})
		}
		if earlier, ok := h.last[record.key]; ok {
			h.records[earlier] = keyedRecord{}
		}
		h.last[record.key] = len(h.records)
		h.records = append(h.records, record)
		if trait := h.trait(record.key, record.value); trait != "" {
			h.traits[[2]string{h.owner(record.key), trait}] = true
		}
	}
	return it.Err()
}

// has reports whether the last record of a key is no tombstone.
func (h *holding) has(key string) bool {
	i, ok := h.last[key]
	return ok && h.records[i].value != nil
}

// names returns those that have such a key.
func (h *holding) names() map[string]bool {
	names := map[string]bool{}
	for key := range h.last {
		if h.has(key) {
			names[h.owner(key)] = true
		}
	}
	return names
}

func (r *run) planAdditions(ctx context.Context, t *sharedTopic) error {
	source, err := r.readShared(ctx, t)
	if err != nil {
		return err
	}
	target := newHolding(t.sharing)
	starts, ends, err := r.bounds(ctx, []stream.TopicPartition{t.tp})
	if err == nil {
		err = r.target.Scan(ctx, t.tp, starts[t.tp].Offset, ends[t.tp].Offset, target.add)
	}
	if err != nil {
		return err
	}

	t.foreign = target.names()
	for trait := range source.traits {
		if target.traits[trait] {
			delete(t.foreign, trait[0])
		}
	}
	for _, name := range slices.Sorted(maps.Keys(source.names())) {
		if t.foreign[name] {
			r.notef("topic %s: "+t.clash, t.Name, kafka.Printable(name))
		}
	}
	for _, i := range slices.Sorted(maps.Values(source.last)) {
		record := source.records[i]
		isTaken := target.has(record.key) && t.foreign[t.owner(record.key)]
		if !isTaken && (record.value != nil || target.has(record.key)) {
			t.additions = append(t.additions, record)
		}
	}
	return nil
}

func (r *run) readShared(ctx context.Context, t *sharedTopic) (*holding, error) {
	h := newHolding(t.sharing)
	p := &partition{tp: t.tp, topic: &topic{Topic: t.Topic}}
	for from, end := t.Partitions[0].Start, t.Partitions[0].Stable; from < end; {
		chunk, err := r.read(ctx, p, from, end)
		if err == nil && chunk.Count > 0 {
			err = h.add(chunk.Batch)
		}
		if err != nil {
			return nil, err
		}
		from = chunk.Next
		chunk.Free()
	}
	return h, nil
}

// withSharedSequences returns those of named producers together with the ones in shared topics, where cron.Run has its state.
func (s Local) withSharedSequences(ordinary sequences, shared []*sharedTopic) (sequences, error) {
	all := sequences{}
	for name, last := range ordinary {
		all[name] = maps.Clone(last)
	}
	for _, t := range shared {
		if source := t.Partitions[0]; source.Stable < source.End {
			return nil, errOpenTxn(t.tp, source.Stable)
		}
		p, err := internals.Broker(s.Engine).Catalog.Partition(t.tp)
		if err != nil {
			return nil, err
		}
		last, err := p.LastSequences()
		if err != nil {
			return nil, about(t.tp.String(), err)
		}
		for name, sequence := range last {
			if !t.foreign[strings.TrimPrefix(name, cronProducerPrefix)] {
				all.set(name, t.tp, sequence)
			}
		}
	}
	return all, nil
}

// sharedBatchBytes is far below any max.message.bytes, which the move may not raise here.
const sharedBatchBytes = 16 << 10

// addShared writes the additions. They get the present time, since a policy for old timestamps could not be lifted either.
func (r *run) addShared(ctx context.Context, t *sharedTopic) error {
	if t.isStaged {
		if err := r.target.Alter(ctx, t.Name, r.limits.finalSettings(t.Config), nil); err != nil {
			return err
		}
	}
	if len(t.additions) == 0 {
		return nil
	}
	// A batch of an earlier run would bring back older values if it arrived later.
	if err := r.target.Fence(ctx, []stream.TopicPartition{t.tp}); err != nil {
		return err
	}
	stamp := r.target.Stamp()
	for left := t.additions; len(left) > 0; {
		var b batch.Builder
		for b.Reset(nil); len(left) > 0; left = left[1:] {
			now, key := time.Now().UnixMilli(), []byte(left[0].key)
			if b.Count() > 0 && b.Len()+b.SizeOf(now, key, left[0].value, left[0].headers) > sharedBatchBytes {
				break
			}
			b.Append(now, key, left[0].value, left[0].headers)
		}
		w := Write{To: t.tp, Stamp: stamp, Batch: b.Seal(batch.NoProducer())}
		r.target.Append(ctx, &w)
		if w.Err != nil {
			return w.Err
		}
		stamp = stamp.After(int64(b.Count()))
	}
	return nil
}

func (r *run) addAllShared(ctx context.Context, shared []*sharedTopic) error {
	for _, t := range shared {
		if err := r.addShared(ctx, t); err != nil {
			return about("topic "+t.Name, err)
		}
	}
	return nil
}

// markShared notes how far the source's records were added, so that a later run leaves alone what the program has made of them.
func (r *run) markShared(ctx context.Context, shared []*sharedTopic) error {
	var entries []entry
	for _, t := range shared {
		name, end := t.journalName(), t.Partitions[0].End
		entries = append(entries,
			entry{Op: opDedicate, Topic: name, SourceID: t.ID, TargetID: t.targetID},
			entry{Op: opChunk, Topic: name, Span: Span{From: end, Next: end}},
			entry{Op: opSwitched, Topic: name})
		if t.isStaged {
			entries = append(entries, entry{Op: opChunk, Topic: t.Name, Span: Span{From: end, Next: end}}, entry{Op: opSwitched, Topic: t.Name})
		}
	}
	return r.journal.write(ctx, entries...)
}
