package export

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// parse fills the line from its text. table is as for Read.
func (l *Line) parse(object []byte, table string) error {
	if bytes.HasPrefix(object, []byte("\x1f\x8b")) {
		return errors.New("it is compressed; unpack it with gunzip")
	}
	if !utf8.Valid(object) {
		return errors.New("it is not UTF-8; save the file in that encoding")
	}
	if object[0] != '{' {
		return fmt.Errorf("each line must be a JSON object, and this one begins with %.30q; the command reads CSV with --table", object)
	}
	var entry entryLine
	asEntry := decodeStrictly(object, &entry)
	if asEntry == nil {
		return l.takeEntry(&entry, table)
	}

	var fields map[string]json.RawMessage
	_ = json.Unmarshal(object, &fields) // asEntry has any mistake of syntax
	switch {
	case fields["key"] != nil:
	case fields["runnel_export"] != nil:
		return l.parseHeader(object)
	case fields["clock"] != nil:
		return l.parseClock(object)
	case fields["input"] != nil:
		return l.parsePosition(object)
	case fields["shape"] != nil:
		return l.parseShape(object)
	case string(fields["end"]) == "true":
		l.isEnd = true
		return decodeStrictly(object, new(endLine))
	}
	return asEntry
}

// decodeStrictly refuses unknown fields, since a misspelt one would lose its value.
func decodeStrictly[T any](object []byte, into *T) error {
	d := json.NewDecoder(bytes.NewReader(object))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return err
	}
	if rest := object[d.InputOffset():]; len(rest) > 0 {
		return fmt.Errorf("%.30q follows its object", rest)
	}
	return nil
}

func (l *Line) parseHeader(object []byte) error {
	h := new(Header)
	l.Header = h
	err := decodeStrictly(object, h)
	l.Shard = h.Shard
	switch {
	case h.Format > Format:
		return fmt.Errorf("%w: the export has format %d, and this release of Runnel reads up to %d", stream.ErrUnsupported, h.Format, Format)
	case err != nil:
		return err
	case min(h.Number, h.Late, h.Dead, h.Erasures, h.ErasedAt) < 0 || max(h.Number, h.Erasures, h.ErasedAt) > math.MaxInt64/2 || h.Format < 1,
		h.Shards < 0 || h.Shards > form.MaxShards:
		return errors.New("it has a number that no export has")
	}
	return kafka.CheckTopicName(h.Processor)
}

func (l *Line) parseClock(object []byte) error {
	var line clockLine
	if err := decodeStrictly(object, &line); err != nil {
		return err
	}
	l.Shard = line.Shard
	l.Clock = &form.Clock{
		Now: line.Now.or(form.None), Closed: line.Closed.or(form.None), Newest: line.Newest.or(form.None),
		LastRecord: line.LastRecord.or(form.None), NowAtLastRecord: line.NowAtLastRecord.or(form.None), LastTimer: line.LastTimer.or(0),
		LastTimestamp: line.LastTimestamp.or(0), SetBy: line.SetBy, HasIdled: line.HasIdled, Drain: line.Drain,
	}
	if !slices.Contains([]form.Drain{"", form.DrainBegun, form.DrainDone, form.DrainEndless}, line.Drain) {
		return fmt.Errorf(`"drain" cannot be %.30q`, line.Drain)
	}
	return nil
}

func (l *Line) parsePosition(object []byte) error {
	var line positionLine
	if err := decodeStrictly(object, &line); err != nil {
		return err
	}
	if line.Partition == nil || line.Offset == nil || *line.Partition < 0 || *line.Offset < 0 {
		return errors.New(`an input needs a "partition" and an "offset", each 0 or more`)
	}
	if id, err := hex.DecodeString(line.TopicID); err != nil || (len(id) != 0 && len(id) != 16) {
		return errors.New(`"topic_id" has 32 hexadecimal digits; leave it out for the present topic of that name`)
	}
	l.Position = &look.Position{
		Topic: line.Topic, Partition: *line.Partition,
		Offset: *line.Offset, TopicID: line.TopicID, Newest: line.Newest.or(0), HasTimes: line.HasTimes,
	}
	return kafka.CheckTopicName(line.Topic)
}

func (l *Line) parseShape(object []byte) error {
	var line shapeLine
	if err := decodeStrictly(object, &line); err != nil {
		return err
	}
	l.Shard = line.Shard
	l.Shape = &Shape{string(line.Window), form.Shape{Closed: line.Closed.or(form.None), Text: line.Shape}}
	if len(line.Shape) > form.MaxKey {
		return errors.New(`its "shape" is too long`)
	}
	return checkName(l.Shape.Name)
}

func checkName(name string) error {
	if name == "" || len(name) > form.MaxName {
		return fmt.Errorf("a name has 1 to %d bytes, and this one has %d", form.MaxName, len(name))
	}
	return nil
}

func (l *Line) takeEntry(line *entryLine, table string) (err error) {
	if line.Key == nil {
		return errors.New(`it has no "key"`)
	}
	e := &look.Entry{Key: string(*line.Key), Start: line.Start.or(0), Due: line.Due.or(form.Never), IsByWall: line.IsByWall, IsOff: line.IsOff}
	e.Shard = line.Shard
	l.Shard = line.Shard
	l.Entry = e
	if e.Collection, err = line.collection(table); err != nil {
		return err
	}
	if e.Value, err = line.value(); err != nil {
		return err
	}

	isWindow := e.Kind == form.KindWindow
	switch {
	case len(e.Key) > form.MaxKey:
		return fmt.Errorf("its key has %d bytes, and state.MaxKey is %d", len(e.Key), form.MaxKey)
	case len(e.Value) > form.MaxValue:
		return fmt.Errorf("its value has %d bytes, and state.MaxValue is %d", len(e.Value), form.MaxValue)
	case isWindow != line.Start.isSet:
		return errors.New(`each window has a "start", and nothing else has one`)
	case (e.Kind != form.KindTable || e.IsByWall) && !line.Due.isSet:
		return errors.New(`it has no "due"`)
	case isWindow && e.Due < e.Start:
		return errors.New(`its window is "due" before its "start"`)
	case e.IsByWall && e.Kind != form.KindTable:
		return errors.New(`only a table has "wall_clock"`)
	case e.IsOff && e.Kind != form.KindTimer:
		return errors.New(`only a timer can be "off"`)
	case e.HasJoinKeys() && !form.IsJoinKey(e.Key):
		return errors.New("its key does not end in the time and the number of a join's value")
	}
	return checkName(e.Name)
}

func (line *entryLine) collection(table string) (look.Collection, error) {
	c := look.Collection{Kind: form.KindTable, Name: table}
	count := 0
	for kind, name := range [...]*text{form.KindTable: line.Table, form.KindWindow: line.Window, form.KindTimer: line.Timer} {
		if name != nil {
			c = look.Collection{Kind: form.Kind(kind), Name: string(*name)}
			count++
		}
	}
	if count > 1 || (count == 0 && table == "") {
		return c, errors.New(`it needs one of "table", "window" and "timer"; ` + plainHint)
	}
	return c, nil
}

func (line *entryLine) value() ([]byte, error) {
	var given [][]byte
	if line.Value != nil {
		given = append(given, line.Value)
	}
	if line.Text != nil {
		given = append(given, []byte(*line.Text))
	}
	if line.Base64 != nil {
		given = append(given, line.Base64)
	}
	if len(given) != 1 {
		return nil, errors.New(`it needs one of "value", "text" and "base64"; to delete a key, delete its line`)
	}
	return given[0], nil
}
