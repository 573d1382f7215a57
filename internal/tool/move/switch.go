package move

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/stream"
)

// switchOver copies the remaining records of a source that is no longer in use, and hands the topics over to the program. Every step
// can be repeated until the last entry is in the journal.
func (r *run) switchOver(ctx context.Context, source Local, snapshot Snapshot) error {
	r.noteSharedLeftOut(snapshot)
	topics, shared, err := r.prepare(ctx, snapshot)
	if err == nil {
		err = r.planShared(ctx, shared)
	}
	if err != nil {
		return err
	}
	parts := partsOf(topics)
	byName := map[stream.TopicPartition]*partition{}
	for _, p := range parts {
		byName[p.tp] = p
	}

	queues, err := r.queuesToSwitch(ctx, source, topics) // first, because they read new records for that
	if err != nil {
		return err
	}
	fullQueues, err := r.settleFullQueues(ctx, source, snapshot, topics)
	if err != nil {
		return err
	}
	at, err := source.positions(ctx, byName, r.options.usesShareGroups())
	if err != nil {
		return err
	}
	named, err := source.withSharedSequences(at.sequences, shared)
	if err != nil {
		return err
	}
	r.markQueueTopics(topics, source.queueTopics()) // at may have a queue that is newer than the snapshot
	if len(at.queues) > 0 {
		if err := r.target.CheckQueues(ctx); err != nil {
			return about("the queues cannot become share groups, but can be skipped or moved with MoveOptions.FullQueues", err)
		}
	}
	if len(named) > 0 {
		if err := r.target.CheckSequences(ctx); err != nil {
			return about("named producers", err)
		}
	}
	if err := r.checkLosses(queues); err != nil {
		return err
	}

	steps := []func() error{
		func() error { return r.restartTrimmed(ctx, fullQueues, parts) },
		func() error { return r.copyAll(ctx, parts) },
		func() error { return r.checkCopies(queues, at, byName) },
		func() error { return r.seal(ctx, parts) },
		func() error { return r.trim(ctx, parts) },
		func() error { return r.setPositions(ctx, at, byName) },
		func() error { return r.setSequences(ctx, named) },
		func() error { return r.importQueues(ctx, fullQueues, topics) },
		func() error { return checkQueuesUnchanged(fullQueues) },
		func() error { return r.checkUnchanged(ctx, source, snapshot, at, byName) },
		func() error { return r.markTopics(ctx, topics, opFinalSettings) },
		func() error { return eachTopic(ctx, topics, r.applyFinalSettings) },
		// A scheduler of another service acts on these records at once, so they come when nothing else can fail the switch.
		func() error { return r.addAllShared(ctx, shared) },
		func() error { return r.markShared(ctx, shared) },
		func() error { return r.markTopics(ctx, topics, opSwitched) },
	}
	for _, step := range steps {
		if err := r.target.Check(ctx); err != nil {
			return err
		}
		if err := step(); err != nil {
			return err
		}
	}

	r.noteDoubtfulOffsets(at, byName)
	r.summarize(snapshot)
	r.info.Groups = len(at.groups)
	r.info.Queues = len(at.queues) + len(fullQueues)
	r.info.Producers = len(named)
	return nil
}

// queuesToSwitch says what the queues of these topics would lose, if they become share groups.
func (r *run) queuesToSwitch(ctx context.Context, source Local, topics []*topic) ([]Queue, error) {
	if !r.options.usesShareGroups() {
		return nil, nil
	}
	var names []string
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return source.Queues(ctx, names)
}

// seal keeps the batches of earlier runs from arriving after the switch.
func (r *run) seal(ctx context.Context, parts []*partition) error {
	if err := r.fence(ctx, parts, func(p *partition) bool { return p.contested }); err != nil {
		return err
	}
	return eachPartition(ctx, parts, r.copyPartition) // a rival may have arrived just before
}

// trim deletes the copies of records that the source has deleted since.
func (r *run) trim(ctx context.Context, parts []*partition) error {
	before := map[stream.TopicPartition]int64{}
	for _, p := range parts {
		first := p.translate(p.source.Start)
		hasObsolete := p.restarted || first > p.translate(0) // an abandoned copy, or records that the source has deleted
		if first > p.start && hasObsolete {
			before[p.tp] = first
			p.start = first
		}
	}
	if len(before) == 0 {
		return nil
	}
	return r.admin.DeleteRecords(ctx, before)
}

// setPositions gives groups and queues their positions on the target.
func (r *run) setPositions(ctx context.Context, at positions, byName map[stream.TopicPartition]*partition) error {
	translate := func(source stream.Offsets) stream.Offsets {
		out := stream.Offsets{}
		for tp, o := range source {
			o.Offset = max(byName[tp].translate(o.Offset), byName[tp].start)
			o.LeaderEpoch = -1 // the source's epochs mean nothing there
			out[tp] = o
		}
		return out
	}

	groups := slices.Sorted(maps.Keys(at.groups))
	err := forEach(ctx, len(groups), func(ctx context.Context, i int) error {
		name := groups[i]
		infos, err := r.admin.Groups(ctx, name)
		if err == nil && infos[0].Queue != nil { // SetOffsets would set its start
			return fmt.Errorf("on the cluster, %w", kafka.NotAGroup(name))
		}
		return about("group "+kafka.Printable(name), r.admin.SetOffsets(ctx, name, translate(at.groups[name])))
	})
	if err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(at.queues)) {
		if err := r.target.SetQueueStart(ctx, name, translate(at.queues[name].start)); err != nil {
			return about("queue "+kafka.Printable(name), err)
		}
	}
	return nil
}

func (r *run) setSequences(ctx context.Context, named sequences) error {
	if len(named) == 0 {
		return nil
	}
	return about("named producers", r.target.SetSequences(ctx, named))
}

// checkUnchanged returns ErrBusy unless the source is still as it was. Retention and compaction do not count.
func (r *run) checkUnchanged(
	ctx context.Context, source Local, was Snapshot, at positions, byName map[stream.TopicPartition]*partition,
) error {
	isSame, err := r.hasSameTopics(ctx, source, was)
	if err != nil {
		return err
	}
	if !isSame {
		return fmt.Errorf("%w: records were written or topics changed during the switch", ErrBusy)
	}

	now, err := source.positions(ctx, byName, r.options.usesShareGroups())
	if err == nil && !reflect.DeepEqual(now, at) {
		return fmt.Errorf("%w: a group or a queue advanced during the switch", ErrBusy)
	}
	return err
}

// hasSameTopics reports whether the source still has the topics of a snapshot, with the same settings and ends.
func (r *run) hasSameTopics(ctx context.Context, source Local, was Snapshot) (bool, error) {
	current, err := source.Describe(ctx, r.options.Topics)
	sameEnd := func(a, b Partition) bool { return a.End == b.End }
	sameTopic := func(a, b Topic) bool {
		return a.ID == b.ID && maps.Equal(a.Config, b.Config) && slices.EqualFunc(a.Partitions, b.Partitions, sameEnd)
	}
	return slices.EqualFunc(current.Topics, was.Topics, sameTopic), err
}

// applyFinalSettings gives a topic its final settings, and with them its retention and compaction.
func (r *run) applyFinalSettings(ctx context.Context, t *topic) error {
	settings := r.settingsAtSwitch(t)
	if err := r.alter(ctx, t, settings); err != nil {
		return err
	}
	if t.FitsAge {
		r.target.FitAge(ctx, t.Name, settings)
	}
	return nil
}

// markTopics writes an entry of kind op for each topic.
func (r *run) markTopics(ctx context.Context, topics []*topic, op string) error {
	var entries []entry
	for _, t := range topics {
		entries = append(entries, entry{Op: op, Topic: t.Name})
	}
	return r.journal.write(ctx, entries...)
}

// positions is where the source's clients are, by their names.
type positions struct {
	groups    map[string]stream.Offsets
	queues    map[string]queuePosition
	sequences sequences
}

// sequences has the last sequence of each named producer in each partition.
type sequences map[string]map[stream.TopicPartition]int64

func (s sequences) set(name string, tp stream.TopicPartition, sequence int64) {
	if s[name] == nil {
		s[name] = map[stream.TopicPartition]int64{}
	}
	s[name][tp] = sequence
}

func errOpenTxn(tp stream.TopicPartition, offset int64) error {
	return fmt.Errorf("%w: %s has new records or an open transaction at offset %d; see 'runnel txns'", ErrBusy, tp, offset)
}

type queuePosition struct {
	start stream.Offsets // of the first unfinished record in each partition
	open  int64          // jobs
}

// positions returns the positions in some partitions. It returns ErrBusy if a transaction or a queue is open in them.
func (s Local) positions(
	ctx context.Context, byName map[stream.TopicPartition]*partition, withQueues bool,
) (positions, error) {
	b := internals.Broker(s.Engine)
	at := positions{
		groups:    map[string]stream.Offsets{},
		queues:    map[string]queuePosition{},
		sequences: sequences{},
	}

	for tp, p := range byName {
		source, err := b.Catalog.Partition(tp)
		if err != nil {
			return at, err
		}
		last, err := source.LastSequences()
		if err != nil {
			return at, about(tp.String(), err)
		}
		if p.source.Stable < p.source.End {
			return at, errOpenTxn(tp, p.source.Stable)
		}
		for name, sequence := range last {
			at.sequences.set(name, tp, sequence)
		}
	}

	groups, err := s.Engine.Admin().Groups(ctx)
	for i := 0; err == nil && i < len(groups); i++ {
		if g := groups[i]; g.Queue == nil {
			maps.DeleteFunc(g.Offsets, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool {
				return byName[tp] == nil
			})
			err = b.GroupAdmin.CheckOffsets(g.Group)
			if len(g.Offsets) > 0 {
				at.groups[g.Group] = g.Offsets
			}
		} else if withQueues {
			err = about("queue "+kafka.Printable(g.Group), s.addQueue(at, g.Group, byName))
		}
	}
	return at, err
}

var errQueueOpen = fmt.Errorf("%w: close the queue before the switch", ErrBusy)

// addQueue adds a queue's position to at, if it reads any of the partitions.
func (s Local) addQueue(at positions, name string, byName map[stream.TopicPartition]*partition) error {
	q, err := internals.Broker(s.Engine).QueueAdmin.Queue(name)
	if err != nil {
		return err
	}
	described, err := q.Stats(stats.FromLogs)
	position := queuePosition{start: stream.Offsets{}}
	for _, p := range described.Partitions {
		switch {
		case byName[p.TopicPartition] == nil:
			continue
		case p.Floor < 0:
			return about("cannot read its state", cmp.Or(p.Err, stream.ErrCorrupt))
		case p.Members > 0:
			return errQueueOpen
		}
		unfinished, err := q.Reader.Unfinished(p.TopicPartition)
		if err != nil {
			return about("cannot read its state", err)
		}
		position.start[p.TopicPartition] = stream.OffsetMetadata{Offset: unfinished.FirstOpen()}
		position.open += openJobs(&p)
		at.queues[name] = position
	}
	return err
}
