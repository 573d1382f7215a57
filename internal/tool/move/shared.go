package move

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// The outbox and package cron keep their state in topics with fixed names, which all services of a cluster share. Only the last record
// of each key counts in these topics. So the switch adds only those records, and leaves the settings and the keys of other services as
// they are. A record that a repeated switch adds twice does no harm.

// sharing says how the records of a shared topic belong to services. docs/dev/format.md has their keys and values.
type sharing struct {
	// owner returns the name under which a service has written a key.
	owner func(key string) string
	// trait returns a part of a record that identifies its service, or "". Two records with the same name and trait are from the same
	// service.
	trait func(key string, value []byte) string
	// clash is the format of the message for a name that another service has too. It states the harm and the remedy.
	clash string
	// loss says what goes wrong in the program if the records are not moved.
	loss string
	// hasActiveKeys says that a key does harm if it stays on the cluster after the source has dropped it.
	hasActiveKeys bool
}

var (
	outboxSharing = &sharing{
		owner: func(key string) string { name, _, _ := strings.Cut(key, "/"); return name },
		trait: func(key string, _ []byte) string { _, session, _ := strings.Cut(key, "/"); return session },
		clash: "another service on the cluster seems to have an outbox named %s too, and two relays of one name fence each other; " +
			"give this one another name with MoveOptions.RenameOutboxes, and rename its tables as docs/kafka/move.md shows",
		loss: "the relay would send its kept rows again",
	}
	cronSharing = &sharing{
		owner: func(key string) string { return key },
		trait: func(_ string, value []byte) string { return string(value) },
		clash: "the cluster has another job %s of cron.Run, and only one of the two would run; " +
			"rename this one in the program, and produce a tombstone with the old name as its key to this topic of the source",
		loss: "cron.Run could miss a tick",
	}
	schedulerSharing = &sharing{
		owner: func(key string) string { return key },
		trait: func(_ string, value []byte) string { return string(value[min(len(value), scheduleStateBytes):]) },
		clash: "the cluster's scheduler of that name has another job %s; at the source, set this one under another name, and remove the old",
		loss:  "the scheduler would lack its jobs",

		hasActiveKeys: true,
	}
)

const (
	// scheduleStateBytes is the length of the state at the start of a scheduler's record. The state changes with each tick, and the
	// job's definition comes after it.
	scheduleStateBytes = 17
	// cronProducerPrefix plus the name of a job of cron.Run is the name of that job's producer.
	cronProducerPrefix = "cron."
	// openTxnPatience is how long to wait for an open transaction. It outlasts the transaction of a relay or a scheduler that has
	// died, which may be stored with a timeout of 60 s.
	openTxnPatience = 2 * time.Minute
)

// outboxName matches what outbox.Config.Name accepts. Importing that package would link database/sql into each client of a cluster.
var outboxName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,47}$`)

func checkOutboxNames(renames map[string]string) error {
	for _, name := range slices.Sorted(maps.Values(renames)) {
		if !outboxName.MatchString(name) {
			return fmt.Errorf("%w: MoveOptions.RenameOutboxes: %q is not up to 48 lower-case letters, digits and underscores, "+
				"or starts with a digit", stream.ErrInvalidConfig, name)
		}
	}
	return nil
}

// sharingOf returns the rules of a shared topic, or nil for an ordinary topic.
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
	// isStaged says that the journal has a copy of the topic as an ordinary topic, whose compaction is turned off.
	isStaged bool
	// rehearsed are the names that an earlier switch has added. Compaction may since have removed the records that show that they
	// belong to this source.
	rehearsed []string

	ownNames  []string        // the source's, sorted
	additions []keyedRecord   // in the order of the source
	foreign   map[string]bool // the names that other services have on the cluster
	clashes   []string        // one text for each of those that the source uses too
}

type keyedRecord struct {
	key     string
	value   []byte // nil: a tombstone
	headers []kafka.Header
}

// journalName returns the name under which the journal records that this source's records were added.
func (t *sharedTopic) journalName() string { return fmt.Sprintf("%s/%x", t.Name, t.ID) }

// noteSharedLeftOut sends a note for each shared topic that neither this switch nor an earlier switch moves.
func (r *run) noteSharedLeftOut(snapshot Snapshot) {
	for _, source := range r.allTopics {
		if sharingOf(&source) == nil || slices.ContainsFunc(snapshot.Topics, func(t Topic) bool { return t.ID == source.ID }) {
			continue
		}
		t := sharedTopic{Topic: source}
		if r.switchedState(t.journalName(), t.ID) == nil && r.switchedState(t.Name, t.ID) == nil {
			r.notef("topic %s is left out, so on the cluster %s; switch that topic too before the program starts there",
				t.Name, sharingOf(&source).loss)
		}
	}
}

// switchedState returns the journal's state under name if that records a switch of this source topic, and otherwise nil.
func (r *run) switchedState(name string, sourceID [16]byte) *topicState {
	if state := r.journal.topics[name]; state != nil && state.switched && state.sourceID == sourceID {
		return state
	}
	return nil
}

// hasSwitchedTopic reports whether the cluster still has the switched copy of any ordinary topic of the source.
func (r *run) hasSwitchedTopic(ctx context.Context) (bool, error) {
	for _, t := range r.allTopics {
		state := r.switchedState(t.Name, t.ID)
		if state == nil || sharingOf(&t) != nil {
			continue
		}
		switch infos, err := r.admin.Topics(ctx, t.Name); {
		case errors.Is(err, stream.ErrUnknownTopic):
		case err != nil:
			return false, about("topic "+t.Name, err)
		case infos[0].ID == state.targetID:
			return true, nil
		}
	}
	return false, nil
}

// inspectShared returns the shared topics that the switch has to add to. If there are ordinary topics to move, and the cluster has no
// topic that was switched, any earlier switch counts as a rehearsal and the move starts over.
func (r *run) inspectShared(ctx context.Context, snapshot Snapshot, hasTopicsToMove bool) (shared []*sharedTopic, _ error) {
	if !slices.ContainsFunc(snapshot.Topics, func(t Topic) bool { return sharingOf(&t) != nil }) {
		return nil, nil
	}
	isLive, err := r.hasSwitchedTopic(ctx)
	if err != nil {
		return nil, err
	}
	startsOver := hasTopicsToMove && !isLive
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

	for _, name := range []string{t.journalName(), t.Name} { // a stored journal may have claimed the topic itself
		switch state := r.journal.topics[name]; {
		case state == nil || state.targetID != info.ID || state.sourceID != t.ID:
		case !state.switched:
			t.isStaged = name == t.Name
		case !startsOver:
			return true, checkUnwritten(&t.Topic, state)
		default:
			t.rehearsed = append(t.rehearsed, state.ownNames...)
		}
	}
	needsCompaction := t.Config["cleanup.policy"] == "compact" && !t.isStaged
	if policy := info.Config["cleanup.policy"]; info.Partitions != 1 || (needsCompaction && policy != "compact") {
		return false, fmt.Errorf("%w: it has %d partitions and the cleanup.policy %q on the cluster, and the program needs 1 and %q; "+
			"services share this topic, so a move does not change it; if another service is moving, let that finish first",
			ErrConflict, info.Partitions, policy, t.Config["cleanup.policy"])
	}
	return false, nil
}

// planShared creates the shared topics that are missing, and finds out what to add to each. A name that clashes with another service
// fails a switch, and gets a note in an earlier run.
func (r *run) planShared(ctx context.Context, shared []*sharedTopic) error {
	var clashes []string
	for _, t := range shared {
		err := r.ensureShared(ctx, t)
		if err == nil {
			err = r.planAdditions(ctx, t)
		}
		if err != nil && !errors.Is(err, errDeleted) {
			return about("topic "+t.Name, err)
		}
		clashes = append(clashes, t.clashes...)
	}
	if r.options.Switch && len(clashes) > 0 {
		return fmt.Errorf("%w: %s", ErrConflict, strings.Join(clashes, "; "))
	}
	for _, clash := range clashes {
		r.notef("the switch will fail: %s", clash)
	}
	return nil
}

// ensureShared creates a shared topic if it is missing. Of the source's settings, only cleanup.policy is needed.
func (r *run) ensureShared(ctx context.Context, t *sharedTopic) error {
	if t.targetID != [16]byte{} {
		return nil
	}
	own := owntopic.Topic{Name: t.Name, Tuning: t.Config}
	if policy, ok := t.Config["cleanup.policy"]; ok {
		own.Needs.Config = map[string]string{"cleanup.policy": policy}
	}
	if err := own.Create(ctx, r.client); err != nil {
		return err
	}
	infos, err := r.admin.Topics(ctx, t.Name)
	if err == nil {
		t.targetID = infos[0].ID
	}
	return err
}

// holding is the contents of a shared topic at the source or on the cluster.
type holding struct {
	*sharing
	records []keyedRecord
	last    map[string]int     // by key, an index of records
	traits  map[[2]string]bool // each with its name; also of records that later ones have replaced
}

func newHolding(s *sharing) *holding {
	return &holding{sharing: s, last: map[string]int{}, traits: map[[2]string]bool{}}
}

func (h *holding) add(record keyedRecord) {
	if earlier, ok := h.last[record.key]; ok {
		h.records[earlier] = keyedRecord{}
	}
	h.last[record.key] = len(h.records)
	h.records = append(h.records, record)
	if trait := h.trait(record.key, record.value); trait != "" {
		h.traits[[2]string{h.owner(record.key), trait}] = true
	}
}

func (h *holding) addBatch(b batch.Batch) error {
	var r batch.Record
	it := b.Iter()
	for it.Next(&r) {
		record := keyedRecord{key: string(r.Key), value: bytes.Clone(r.Value)}
		for _, header := range r.AppendHeaders(nil) {
			record.headers = append(record.headers, kafka.Header{Key: strings.Clone(header.Key), Value: bytes.Clone(header.Value)})
		}
		h.add(record)
	}
	return it.Err()
}

// renamed returns a copy of the holding with new names in its keys. It refuses to rename a name that the holding lacks, since that may
// be mistyped. It also refuses to merge two names.
func (h *holding) renamed(renames map[string]string) (*holding, error) {
	names := h.names()
	for _, old := range slices.Sorted(maps.Keys(renames)) {
		if !names[old] {
			return nil, fmt.Errorf("%w: MoveOptions.RenameOutboxes: no outbox named %q has sent a row to the source",
				stream.ErrInvalidConfig, old)
		}
	}
	newName := func(old string) string { return cmp.Or(renames[old], old) }
	isUsed := map[string]bool{}
	for old := range names {
		if isUsed[newName(old)] {
			return nil, fmt.Errorf("%w: MoveOptions.RenameOutboxes: two outboxes would be named %s", stream.ErrInvalidConfig, newName(old))
		}
		isUsed[newName(old)] = true
	}

	out := newHolding(h.sharing)
	for _, i := range slices.Sorted(maps.Values(h.last)) {
		record := h.records[i]
		old := h.owner(record.key)
		record.key = newName(old) + record.key[len(old):]
		out.add(record)
	}
	return out, nil
}

// has reports whether the last record of a key is no tombstone.
func (h *holding) has(key string) bool {
	i, ok := h.last[key]
	return ok && h.records[i].value != nil
}

// names returns the names that have at least one key whose last record is not a tombstone.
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
	if err == nil && t.sharing == outboxSharing {
		source, err = source.renamed(r.options.RenameOutboxes)
	}
	if err != nil {
		return err
	}
	target, err := r.readSharedTarget(ctx, t)
	if err != nil {
		return err
	}

	t.foreign = target.names()
	for trait := range source.traits {
		if target.traits[trait] {
			delete(t.foreign, trait[0])
		}
	}
	for _, name := range t.rehearsed {
		delete(t.foreign, name)
		if t.hasActiveKeys && !source.has(name) {
			source.add(keyedRecord{key: name})
		}
	}
	t.ownNames = slices.Sorted(maps.Keys(source.names()))
	for _, name := range t.ownNames {
		if t.foreign[name] {
			t.clashes = append(t.clashes, fmt.Sprintf("topic %s: "+t.clash, t.Name, kafka.Printable(name)))
		}
	}
	for _, i := range slices.Sorted(maps.Values(source.last)) {
		record := source.records[i]
		if !t.foreign[t.owner(record.key)] && (record.value != nil || target.has(record.key)) {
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
			err = h.addBatch(chunk.Batch)
		}
		if err != nil {
			return nil, err
		}
		from = chunk.Next
		chunk.Free()
	}
	return h, nil
}

// readSharedTarget returns the committed records on the cluster. It waits for open transactions, which hide the records behind them.
func (r *run) readSharedTarget(ctx context.Context, t *sharedTopic) (*holding, error) {
	ends, err := r.admin.EndOffsets(ctx, t.tp)
	if err != nil {
		return nil, err
	}
	config := stream.ConsumerConfig{Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, MaxWait: 100 * time.Millisecond}
	consumer, err := r.client.NewConsumer(ctx, config)
	if err != nil {
		return nil, err
	}
	defer consumer.Close(ctx) // it has nothing to commit
	if err := consumer.Assign(t.tp); err != nil {
		return nil, err
	}

	h := newHolding(t.sharing)
	read := internals.CatchUp{Admin: r.admin, Consumer: consumer, Patience: openTxnPatience}
	read.Visit = func(records []stream.Record) error {
		for _, record := range records {
			h.add(keyedRecord{key: string(record.Key), value: bytes.Clone(record.Value)})
		}
		return nil
	}
	return h, read.To(ctx, ends)
}

// withSharedSequences adds the sequences of named producers in shared topics to a copy of ordinary. cron.Run keeps its state in such
// sequences.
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

// sharedBatchBytes limits a batch for a shared topic. It is far below any max.message.bytes, since the move must not change the
// settings of such a topic.
const sharedBatchBytes = 16 << 10

// addShared writes the additions to the cluster's topic. They get the present time, since the move could not lift a limit on old
// timestamps in a shared topic.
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

// namesPerEntry keeps an entry of the journal small, though a scheduler may have a million jobs.
const namesPerEntry = 32

// markShared records in the journal how far the source's records were added. A later run then does not overwrite what the program has
// since written on the cluster.
func (r *run) markShared(ctx context.Context, shared []*sharedTopic) error {
	var entries []entry
	for _, t := range shared {
		name, end := t.journalName(), t.Partitions[0].End
		entries = append(entries,
			entry{Op: opDedicate, Topic: name, SourceID: t.ID, TargetID: t.targetID},
			entry{Op: opChunk, Topic: name, Span: Span{From: end, Next: end}},
			entry{Op: opSwitched, Topic: name})
		for names := range slices.Chunk(t.ownNames, namesPerEntry) {
			entries = append(entries, entry{Op: opSwitched, Topic: name, Names: names})
		}
		if t.isStaged {
			entries = append(entries, entry{Op: opChunk, Topic: t.Name, Span: Span{From: end, Next: end}}, entry{Op: opSwitched, Topic: t.Name})
		}
	}
	return r.journal.write(ctx, entries...)
}
