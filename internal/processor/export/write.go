package export

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// progressStep is the number of records between two reports of progress.
const progressStep = 4096

// Write writes the export of a snapshot. After an error, what it has written lacks the last line.
func Write(ctx context.Context, w io.Writer, s *look.Snapshot, progress look.Progress) error {
	out := bufio.NewWriterSize(w, 64<<10) // it keeps its first error
	for _, shard := range form.AllShards(len(s.Parts)) {
		if err := writeShard(ctx, out, s, shard, progress); err != nil {
			return shard.About(err)
		}
	}
	_ = json.NewEncoder(out).Encode(endLine{IsEnd: true})
	return out.Flush()
}

func writeShard(ctx context.Context, out *bufio.Writer, s *look.Snapshot, shard form.Shard, progress look.Progress) error {
	part, number := s.Parts[shard.Index], look.NumberOf(shard)
	if part.Offset < 0 && !part.AcceptsLoss {
		return fmt.Errorf("%w: processor %s has committed no state", stream.ErrInvalidConfig, s.Name)
	}
	c := &part.Checkpoint
	header := Header{
		Format: Format, Processor: s.Name, Number: c.Number, ID: c.ID, History: c.History, Keys: c.Digest.Keys, Sum: c.Digest.Sum,
		Late: c.Late, Dead: c.Dead, Erasures: c.Erasures, ErasedAt: c.ErasedAt, AcceptsLoss: part.AcceptsLoss, Shard: number, RuledOut: c.RuledOut,
	}
	if shard.IsOfMany() {
		header.Shards = shard.Count
	}
	lines := json.NewEncoder(out)
	lines.SetEscapeHTML(false)
	_ = lines.Encode(header)
	_ = lines.Encode(lineOfClock(c.Clock, number))

	var done int64
	return part.EachRecord(ctx, func(p cache.Pair) error {
		done++
		if done%progressStep == 0 {
			progress.Report("writing the export", done, c.Digest.Keys)
		}
		switch kind := form.KindOf(p.Key); {
		case kind == form.KindPosition:
			return writePosition(lines, p)
		case kind == form.KindShape:
			return writeShape(lines, p, number)
		case kind.HasEntries():
			return writeEntry(out, p, number)
		}
		return nil // an import makes the due keys again
	})
}

func lineOfClock(c form.Clock, shard *int) clockLine {
	return clockLine{
		Now: instantUnless(c.Now, form.None), Closed: instantUnless(c.Closed, form.None), Newest: instantUnless(c.Newest, form.None),
		LastRecord: instantUnless(c.LastRecord, form.None), NowAtLastRecord: instantUnless(c.NowAtLastRecord, form.None),
		LastTimestamp: instantUnless(c.LastTimestamp, 0), LastTimer: instantUnless(c.LastTimer, 0),
		SetBy: c.SetBy, HasIdled: c.HasIdled, Drain: c.Drain, Shard: shard,
	}
}

func writePosition(lines *json.Encoder, stored cache.Pair) error {
	p, err := look.ParsePosition(stored.Key, stored.Value)
	if err != nil {
		return err
	}
	return lines.Encode(positionLine{p.Topic, &p.Partition, &p.Offset, p.TopicID, instantUnless(p.Newest, 0), p.HasTimes})
}

func writeShape(lines *json.Encoder, stored cache.Pair, shard *int) error {
	name, _, _ := form.SplitKey(stored.Key)
	shape, err := form.ParseShape(stored.Value)
	if err != nil {
		return fmt.Errorf("%w: window %q: %w", stream.ErrCorrupt, name, err)
	}
	return lines.Encode(shapeLine{text(name), shape.Text, instantUnless(shape.Closed, form.None), shard})
}

func writeEntry(out *bufio.Writer, stored cache.Pair, shard *int) error {
	e, err := look.ParseEntry(stored.Key, stored.Value)
	if err != nil {
		return err
	}
	e.Shard = shard
	line := AppendEntry(out.AvailableBuffer(), e)
	_, err = out.Write(append(line, '\n'))
	return err
}

// AppendEntry appends the line of an entry, without its end. A value that is JSON stays as it is, also with characters that a
// terminal would act on.
func AppendEntry(dst []byte, e look.Entry) []byte {
	dst = appendText(append(dst, '{'), e.Kind.Noun())
	dst = appendText(append(dst, ':'), e.Name)
	dst = AppendKey(append(dst, `,"key":`...), e.Key)
	if e.Shard != nil {
		dst = strconv.AppendInt(append(dst, `,"shard":`...), int64(*e.Shard), 10)
	}
	if e.Kind == form.KindWindow {
		dst = appendTime(append(dst, `,"start":`...), e.Start)
	}
	if e.Due != form.Never {
		dst = appendTime(append(dst, `,"due":`...), e.Due)
	}
	if e.IsByWall {
		dst = append(dst, `,"wall_clock":true`...)
	}
	if e.IsOff {
		dst = append(dst, `,"off":true`...)
	}
	dst = appendValue(append(dst, ','), e.Value)
	return append(dst, '}')
}
