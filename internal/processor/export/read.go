package export

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// Line is a line that has been read. One of the pointers from Header on is set.
type Line struct {
	Number   int  // from 1
	Shard    *int // nil: it names none
	Header   *Header
	Clock    *form.Clock
	Position *look.Position // an empty TopicID means the present topic of that name
	Shape    *Shape
	Entry    *look.Entry

	isEnd bool
}

// ShardIndex returns the line's shard, or 0.
func (l Line) ShardIndex() int {
	if l.Shard == nil {
		return 0
	}
	return *l.Shard
}

// Shape is what the windows of a name have in common.
type Shape struct {
	Name string
	form.Shape
}

// Refuse returns the error for a mistake in the line. It matches stream.ErrInvalidRecord.
func (l Line) Refuse(mistake error) error {
	return fmt.Errorf("%w: line %d: %s", stream.ErrInvalidRecord, l.Number, kafka.Printable(describe(mistake)))
}

// describe words the errors of package json for a person with an editor.
func describe(err error) string {
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Sprintf("%q cannot be that %.50s", wrong.Field, wrong.Value)
	}
	if wrong, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Sprint("it is not valid JSON: ", wrong)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return "it ends in the middle of its JSON, so it or the file is cut"
	}
	return fmt.Sprintf("%.500s", strings.TrimPrefix(err.Error(), "json: "))
}

// Read visits the lines of an export, and returns nil only if that is whole. With a table, it reads a plain file instead, which has
// only entries, and in which they belong to that table unless they name another.
//
// Errors: stream.ErrInvalidRecord; stream.ErrUnsupported for a later Format; those of r and of visit.
func Read(r io.Reader, table string, visit func(Line) error) error {
	objects := newScanner(r)
	order := order{isPlain: table != "", hasHeader: map[int]bool{}, hasClock: map[int]bool{}}
	for {
		object, number, err := objects.next()
		if objects.input.err != nil {
			return fmt.Errorf("cannot read the file from line %d on: %w", number, objects.input.err)
		}
		if err == io.EOF {
			return order.checkWhole(objects.count)
		}
		line := Line{Number: number}
		if err == nil {
			err = line.parse(object, table)
		}
		if order.isPlain { // its lines may be from a scan, whose shards say nothing about the target
			line.Shard = nil
		}
		if err == nil {
			err = order.check(line)
		}
		switch {
		case errors.Is(err, stream.ErrUnsupported):
			return err
		case err != nil:
			return line.Refuse(err)
		case line.isEnd:
			continue
		}
		if err := visit(line); err != nil {
			return err
		}
	}
}

const plainHint = "for a plain file of keys and values, name its table with --table (ImportOptions.Table)"

// order checks which line may come where.
type order struct {
	isPlain, hasBegun, hasEnded bool
	first                       Header
	hasHeader, hasClock         map[int]bool // by shard
}

func (o *order) check(line Line) error {
	if !o.hasBegun && line.Header != nil {
		o.first = *line.Header
	}
	h, shard := line.Header, line.ShardIndex()
	switch {
	case o.isPlain && line.Entry == nil:
		return errors.New("it belongs to an export, which is imported without --table (ImportOptions.Table)")
	case !o.isPlain && !o.hasBegun && line.Header == nil:
		return errors.New(`an export begins with the line that has "runnel_export", which a filter must keep; ` + plainHint)
	case h != nil && (o.hasHeader[shard] || h.Processor != o.first.Processor || h.Shards != o.first.Shards):
		return errors.New("a second export begins here")
	case o.hasEnded:
		return errors.New(`it comes after {"end":true}, which must be the last line`)
	case line.Shard != nil && (shard < 0 || shard >= o.first.Shards):
		return fmt.Errorf("the export has no shard %d", shard)
	case line.Shard == nil && o.first.Shards > 1 && (h != nil || line.Clock != nil || line.Shape != nil):
		return errors.New(`it has no "shard"`)
	case o.hasClock[shard] && line.Clock != nil:
		return errors.New("an earlier line has the clock too")
	}
	o.hasBegun = true
	if h != nil {
		o.hasHeader[shard] = true
	}
	if line.Clock != nil {
		o.hasClock[shard] = true
	}
	o.hasEnded = line.isEnd
	return nil
}

func (o *order) checkWhole(lines int) error {
	switch {
	case !o.hasBegun:
		return fmt.Errorf("%w: the file is empty", stream.ErrInvalidRecord)
	case !o.isPlain && !o.hasEnded:
		return Line{Number: lines}.Refuse(errors.New(`the file is cut here, or a filter has dropped its last line, {"end":true}`))
	case len(o.hasHeader) < o.first.Shards:
		return Line{Number: lines}.Refuse(fmt.Errorf(`only %d of %d shards have their line with "runnel_export", which a filter must keep`,
			len(o.hasHeader), o.first.Shards))
	}
	return nil
}
