package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// input is what the log has of a topic that the file names. It has no partitions if the topic is missing.
type input struct {
	id           string
	partitions   []stream.TopicPartition
	starts, ends stream.Offsets
}

func (im *importer) describeInput(ctx context.Context, topic string) (in input, _ error) {
	infos, err := im.target.Admin.Topics(client.WithOptionalSettings(ctx), topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return in, nil
	}
	if err != nil {
		return in, err
	}
	in = input{id: form.TopicID(infos[0].ID), partitions: poll.Partitions(topic, infos[0].Partitions)}
	if in.starts, err = im.target.Admin.StartOffsets(ctx, in.partitions...); err == nil {
		in.ends, err = im.target.Admin.EndOffsets(ctx, in.partitions...)
	}
	return in, err
}

// findOffsets adds the positions to the stages' records, and returns the offsets that go with them. old has those of the source.
func (im *importer) findOffsets(ctx context.Context, old stream.Offsets) (stream.Offsets, error) {
	offsets := stream.Offsets{}
	surprises := map[string][]stream.TopicPartition{}
	inputs := map[string]input{}
	for topic := range im.file.inputs {
		in, err := im.describeInput(ctx, topic)
		if err != nil {
			return nil, fault.About("topic "+topic, err)
		}
		inputs[topic] = in
	}
	if im.file.isSplit() {
		if err := im.fitInputs(inputs); err != nil {
			return nil, err
		}
	}
	for tp, position := range im.file.positions {
		offset, surprise := inputs[tp.Topic].place(tp, &position, old[tp])
		if offset >= 0 {
			offsets[tp] = stream.OffsetMetadata{Offset: offset, LeaderEpoch: -1, Metadata: position.Metadata()}
		}
		surprises[surprise] = append(surprises[surprise], tp)
		reader := im.file.stages[int(tp.Partition)%len(im.file.stages)]
		if err := reader.add(form.PositionKey(tp.Topic, tp.Partition), position.Encode()); err != nil {
			return nil, err
		}
	}

	for _, surprise := range []string{inOtherTopic, beforeStart, afterEnd} {
		im.noteOf(surprises[surprise], surprise)
	}
	if im.options.Recompute {
		im.noteRemovedInput(inputs)
	} else {
		im.noteMoves(old, offsets)
	}
	readsAnew := im.file.isSplit() || im.file.hasMovedKeys || (im.options.Recompute && len(im.file.stages) > 1)
	if readsAnew && !im.options.AllowMisplaced {
		return offsets, im.checkUnread(ctx, inputs, offsets)
	}
	return offsets, nil
}

// The notes on a position that the log does not have.
const (
	inOtherTopic = `the position is in a topic that is not here, so a processor with that input will not start; to read the topic of ` +
		`that name from its oldest record, delete its lines with "input" and import again`
	beforeStart = "records after the position have been removed, so the processor will not start, and will say how to continue"
	afterEnd    = "the position is after the end of the log, as after a restore, so the processor continues at that end"
)

// place fits a position to the log. It returns the group's offset, or -1 for none, and one of the notes above, or "". old is the
// offset of the source.
func (in input) place(tp stream.TopicPartition, position *form.Position, old stream.OffsetMetadata) (offset int64, surprise string) {
	position.TopicID = cmp.Or(position.TopicID, in.id)
	switch {
	case position.TopicID != in.id && old.Metadata == position.Metadata(): // a move has translated only the group's offset
		return old.Offset, ""
	case position.TopicID != in.id || int(tp.Partition) >= len(in.partitions):
		return -1, inOtherTopic
	case position.Offset < in.starts[tp].Offset:
		return -1, beforeStart
	case position.Offset > in.ends[tp].Offset:
		position.Offset = in.ends[tp].Offset
		return position.Offset, afterEnd
	}
	return position.Offset, ""
}

func (im *importer) noteRemovedInput(inputs map[string]input) {
	var cut []stream.TopicPartition
	for _, in := range inputs {
		for tp, start := range in.starts {
			if start.Offset > 0 {
				cut = append(cut, tp)
			}
		}
	}
	im.noteOf(cut, "the oldest records have been removed, so the new results will lack them")
}

// noteMoves notes the partitions in which the processor continues elsewhere than the source's group is.
func (im *importer) noteMoves(old, offsets stream.Offsets) {
	var back, forward []stream.TopicPartition
	for _, tp := range slices.SortedFunc(maps.Keys(old), stream.TopicPartition.Compare) {
		_, hasPosition := im.file.positions[tp]
		switch next, isSet := offsets[tp]; {
		case hasPosition && !isSet:
		case next.Offset < old[tp].Offset:
			back = append(back, tp)
		case next.Offset > old[tp].Offset:
			forward = append(forward, tp)
		}
	}
	note := func(tps []stream.TopicPartition, effect string) {
		if len(tps) > 0 {
			im.noteOf(tps, fmt.Sprintf("the offset moves from %d to %d, so %s", old[tps[0]].Offset, offsets[tps[0]].Offset, effect))
		}
	}
	note(back, "records are handled again, and their output repeats")
	note(forward, "the records between count as handled; send those again that have come after a restore")
}

// noteOf makes one note for some partitions, if there are any.
func (im *importer) noteOf(tps []stream.TopicPartition, text string) {
	switch len(tps) {
	case 0:
	case 1:
		im.notef("%s: %s", tps[0], text)
	default:
		im.notef("%s and %d more: %s", slices.MinFunc(tps, stream.TopicPartition.Compare), len(tps)-1, text)
	}
}

// replaceOffsets does not delete the group first, since a topic with DeleteFinished could then lose the records that it has not read.
func (im *importer) replaceOffsets(ctx context.Context, old, offsets stream.Offsets) error {
	if len(offsets) > 0 {
		if err := im.target.Admin.SetOffsets(ctx, im.target.Name, offsets); err != nil {
			return err
		}
	}
	var others []stream.TopicPartition
	for tp := range old {
		if _, isSet := offsets[tp]; !isSet {
			others = append(others, tp)
		}
	}
	if len(others) == 0 {
		return nil
	}
	return im.target.Admin.DeleteOffsets(ctx, im.target.Name, others...)
}
