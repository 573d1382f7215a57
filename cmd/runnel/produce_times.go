package main

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file gives the records of produce the times of their input, and checks that the topic keeps them.

// timeOptions are --timestamp-field, and the flags that say how to read it.
type timeOptions struct {
	field  string // "": none
	reader notation.TimeReader
}

// timeReaderFlags are the names of the flags that set timeOptions.reader.
var timeReaderFlags = []string{"timestamp-format", "timezone", "repeated-hour"}

func (o *timeOptions) addFlags(c *cobra.Command) {
	nameFlag(c, &o.field, "timestamp-field", "the `name` of the JSON field or CSV column that is also the timestamp")
	o.addReaderFlags(c, "that field's times")
}

// addReaderFlags adds timeReaderFlags. which names the times in their help.
func (o *timeOptions) addReaderFlags(c *cobra.Command, which string) {
	choiceFlag(c, &o.reader.Format, "timestamp-format", map[string]notation.TimeFormat{
		"s": notation.UnixSeconds, "ms": notation.UnixMillis, "us": notation.UnixMicros, "ns": notation.UnixNanos,
		"excel": notation.SpreadsheetDays, "julian": notation.JulianDays,
		"dmy": notation.DayFirst, "mdy": notation.MonthFirst, "ymd": notation.YearFirst,
	}, "the `format` of unclear times: s, ms, us, ns, excel, julian, dmy, mdy or ymd")
	c.Flags().Func("timezone", "the `zone` of "+which+" without one, like Europe/Paris (default UTC)", o.setZone)
	choiceFlag(c, &o.reader.Repeated, "repeated-hour",
		map[string]notation.Occurrence{"earlier": notation.EarlierOccurrence, "later": notation.LaterOccurrence},
		"`which` time to take in the hour that repeats when clocks go back: earlier or later")
}

func (o *timeOptions) setZone(name string) error {
	for _, layout := range []string{"Z07:00", "Z0700", "Z07"} {
		if t, err := time.Parse(layout, name); err == nil {
			_, offset := t.Zone()
			o.reader.Zone = time.FixedZone(name, offset)
			return nil
		}
	}
	zone, err := time.LoadLocation(name)
	if err != nil || name == "" {
		return errors.New("want a zone like Europe/Paris, UTC, Local or +05:30")
	}
	o.reader.Zone = zone
	return nil
}

// timeHints says what to do about the errors of a TimeReader.
var timeHints = map[error]string{
	notation.ErrUnclearUnit:  "; give --timestamp-format s, ms, us, ns, excel, julian or ymd",
	notation.ErrUnclearOrder: "; give --timestamp-format dmy, mdy or ymd",
	notation.ErrUnclearZone:  "; give the --timezone that has this name at that time, like America/Chicago for CST",
	notation.ErrRepeatedTime: "; give --repeated-hour earlier or later",
	notation.ErrBefore1970:   "; without --timestamp-field, the time is kept in the value only",
}

// read returns the time in the field of a line, in ms since 1970.
func (o *timeOptions) read(notes *inputNotes, line int, v fieldValue) (int64, error) {
	if len(v.text) == 0 {
		return 0, fmt.Errorf("%q is empty or null, and each record needs a time", o.field)
	}
	t, err := o.readField(notes, line, o.field, v)
	return t.Millis, err
}

// readField returns the time in any field that is not empty.
func (o *timeOptions) readField(notes *inputNotes, line int, name string, v fieldValue) (notation.ExportedTime, error) {
	reader := o.reader
	if v.isMongoDate {
		reader.Format = notation.UnixMillis
	}
	t, err := reader.Read(string(v.text))
	if err != nil {
		return t, fmt.Errorf("%q is %.60q: %w%s", name, v.text, err, timeHints[err])
	}
	if t.LacksZone && reader.Zone == nil {
		notes.once("line %d: %q has no zone, so such times are read as UTC; --timezone names another", line, v.text)
	}
	return t, nil
}

// timestampGuard finds the timestamps that a topic would replace, or whose records it would delete at once.
type timestampGuard struct {
	topic ops.Topic
	now   func() time.Time
	notes *inputNotes
	// isImport says that the timestamps are from --timestamp-field, and makes their loss an error. Whole records in JSON only get a
	// note, since a copy of a topic may well contain some that have just expired.
	isImport bool
	// onCluster says that the topic may be Kafka's, whose retention goes by timestamps alone.
	onCluster bool
}

// check takes the timestamp of a line, which is -1 if the input gives none.
func (g *timestampGuard) check(line int, timestamp int64) error {
	if timestamp < 0 {
		return nil
	}
	age := g.now().UnixMilli() - timestamp
	if g.isImport && age < -time.Hour.Milliseconds() {
		g.notes.once("line %d: the timestamp %s is in the future; check --timestamp-format and --timezone",
			line, formatTime(time.UnixMilli(timestamp)))
	}
	err := g.loss(timestamp, age)
	if err == nil || g.isImport {
		return err
	}
	g.notes.once("line %d: %v", line, err)
	return nil
}

// loss says how the topic would lose a timestamp or its record, or returns nil. Both arguments are in ms.
func (g *timestampGuard) loss(timestamp, age int64) error {
	config := g.topic.Config
	if config["message.timestamp.type"] == "LogAppendTime" {
		return fmt.Errorf("topic %s replaces each timestamp by the time of the write; "+
			"to keep them, set its message.timestamp.type to CreateTime", g.topic.Topic)
	}
	retention, err := strconv.ParseInt(config["retention.ms"], 10, 64)
	expires := g.onCluster && err == nil && retention >= 0 && config["cleanup.policy"] != "compact"
	if expires && age > retention {
		return fmt.Errorf("the timestamp %s is older than the retention.ms=%d of topic %s, which can delete the record at once; "+
			"to keep it, raise that setting, or set it to -1", formatTime(time.UnixMilli(timestamp)), retention, g.topic.Topic)
	}
	return nil
}
