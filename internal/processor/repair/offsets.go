package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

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
	infos, err := im.target.Admin.Topics(ctx, topic)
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

// findOffsets adds the positions to the stage's records, and returns the offsets that go with them. old has those of the source.
func (im *importer) findOffsets(ctx context.Context, old stream.Offsets) (stream.Offsets, error) {
	inputs := map[string]input{}
	for topic := range im.stage.inputs {
		in, err := im.describeInput(ctx, topic)
		if err != nil {
			return nil, fault.About("topic "+topic, err)
		}
		inputs[topic] = in
	}

	offsets := stream.Offsets{}
	var foreign, outside []stream.TopicPartition
	for tp, position := range im.stage.positions {
		in := inputs[tp.Topic]
		position.TopicID = cmp.Or(position.TopicID, in.id)
		if err := im.stage.add(form.PositionKey(tp.Topic, tp.Partition), position.Encode()); err != nil {
			return nil, err
		}
		offset := stream.OffsetMetadata{Offset: position.Offset, LeaderEpoch: -1, Metadata: position.Metadata()}
		isMoved := position.TopicID != in.id && old[tp].Metadata == offset.Metadata
		if isMoved { // only the group's offset has been translated
			offset.Offset = old[tp].Offset
		}
		switch {
		case int(tp.Partition) >= len(in.partitions), position.TopicID != in.id && !isMoved:
			foreign = append(foreign, tp)
		case offset.Offset < in.starts[tp].Offset, offset.Offset > in.ends[tp].Offset:
			outside = append(outside, tp)
		default:
			offsets[tp] = offset
		}
	}

	im.noteOf(foreign, `the position is in a topic that is not here, so a processor with that input will not start; to read the topic `+
		`of that name from its oldest record, delete its lines with "input" and import again`)
	im.noteOf(outside, "the log no longer has the position, so the processor will not start, and will say how to go on")
	if im.options.Recompute {
		im.noteRemovedInput(inputs)
	} else {
		im.noteRepeatedInput(old, offsets)
	}
	return offsets, nil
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

func (im *importer) noteRepeatedInput(old, offsets stream.Offsets) {
	var repeated []stream.TopicPartition
	for tp, was := range old {
		_, hasPosition := im.stage.positions[tp]
		if next, isSet := offsets[tp]; (isSet || !hasPosition) && next.Offset < was.Offset {
			repeated = append(repeated, tp)
		}
	}
	if len(repeated) > 0 {
		first := slices.MinFunc(repeated, stream.TopicPartition.Compare)
		im.noteOf(repeated, fmt.Sprintf("records are handled again, and their output repeats; the group was at offset %d of %s, and the "+
			"file is at %d", old[first].Offset, first, offsets[first].Offset))
	}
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
