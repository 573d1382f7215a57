package pages

import (
	"encoding/hex"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"regexp"
	"slices"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// How much of a record is shown, in bytes. The download has all.
const (
	previewLength = 240
	fieldLength   = 2 << 10 // of the key and each header
	valueLength   = 256 << 10
	hexLength     = 32 << 10
	shownHeaders  = 200
)

// hidden returns a record as Config.Hide leaves it. Every record must pass through that hook before any of it is shown.
func (v *visit) hidden(topic string, r ops.Record) ops.Record {
	if v.site.config.Hide == nil {
		return r
	}
	return r.Hidden(topic, v.site.config.Hide)
}

// recordRow is a record in a list.
type recordRow struct {
	Address   string
	Partition int32
	Offset    int64
	Timestamp int64
	Key       string // "": none, or empty
	// After a search for text, Value is the text before Match, and Rest is the text after it.
	preview
	Match, Rest string
}

// preview is a value in a list.
type preview struct {
	Value  string // its start
	Remark string // stands for a value that cannot be shown as text
}

func recordAddress(topic string, partition int32, offset int64) string {
	return link("topic", topic, "partition", formatInt(partition), "offset", formatInt(offset))
}

func newRecordRow(topic string, r ops.Record) recordRow {
	row := recordRow{
		Address: recordAddress(topic, r.Partition, r.Offset), Partition: r.Partition, Offset: r.Offset,
		Timestamp: r.Timestamp, Key: shortened(r.Key, previewLength), preview: newPreview(r.Value),
	}
	if processorOfTopic(topic) != "" {
		row.explainState(topic, r)
	}
	return row
}

func newPreview(value []byte) preview {
	start := prefixOf(value, previewLength)
	switch {
	case value == nil:
		return preview{Remark: "no value"}
	case len(value) == 0:
		return preview{Remark: "empty"}
	case !isText(start):
		return preview{Remark: "binary, " + formatSize(int64(len(value)))}
	}
	return preview{Value: oneLine(start)}
}

var whiteSpace = regexp.MustCompile(`\s+`)

func oneLine(text []byte) string {
	return notation.Escape(string(whiteSpace.ReplaceAll(text, []byte(" "))))
}

// markMatch makes the row show the first place in the value that has the text, in any case.
func (row *recordRow) markMatch(value []byte, text *regexp.Regexp) {
	const leadIn = 40 // bytes
	at := text.FindIndex(prefixOf(value, valueLength))
	if at == nil || row.Remark != "" {
		return
	}
	skipped := len(prefixOf(value, max(at[0]-leadIn, 0)))
	row.Value = oneLine(value[skipped:at[0]])
	if skipped > 0 {
		row.Value = "…" + row.Value
	}
	row.Match = oneLine(prefixOf(value[at[0]:at[1]], previewLength))
	row.Rest = oneLine(prefixOf(value[at[1]:], previewLength))
}

type recordScreen struct {
	frame
	Topic          string
	Record         ops.Record
	IsCommitted    bool
	Key            string
	Headers        []setting
	MoreHeaders    int
	Size           int64
	Formats        []tab
	Value          []token
	HasValue       bool
	Format         string
	IsCut          bool
	SameKey        string     // address of a search; "": the record has no key that a form could hold
	Entries        []entryRow // the one that a record of a state topic holds
	Download       string
	Previous, Next string
	Job            string // the address of the job whose copy this is; "": it is from its topic
}

// tab is one of several links, of which one is the current.
type tab struct {
	Label, Address string
	Count          string
	IsCurrent      bool
}

func (v *visit) showRecord() error {
	topic := v.query.Get("topic")
	r, err := v.findRecord(topic)
	if err == errNoRecord && !v.query.Has("download") {
		v.redirect(link("topic", topic, "partition", v.query.Get("partition")))
		return nil
	}
	if err != nil {
		return err
	}
	r = v.hidden(topic, r)
	if v.query.Has("download") {
		v.download(topic, r)
		return nil
	}

	s := v.newRecordScreen(topic, r, recordAddress(topic, r.Partition, r.Offset))
	s.IsCommitted = v.isCommitted(topic, r)
	format := v.query.Get("as")
	s.Previous = link("topic", topic, "partition", formatInt(r.Partition), "previous", formatInt(r.Offset), "as", format)
	s.Next = link("topic", topic, "partition", formatInt(r.Partition), "offset", formatInt(r.Offset+1), "as", format)
	if len(r.Key) <= fieldLength && len(r.Key) > 0 {
		s.SameKey = link("topic", topic, "search", "records", "key", formatTerm(string(r.Key)))
	}
	if e, isEntry := entryOfRecord(topic, r); isEntry {
		row := newEntryRow(processorOfTopic(topic), shownEntry{Entry: e}, excerptLength)
		row.Collection = new(newCollectionRow(processorOfTopic(topic), e.Collection))
		s.Entries = []entryRow{row}
	}
	return v.render(http.StatusOK, "record", s)
}

// newRecordScreen returns the screen of a record, without the links to other records. r must have passed Config.Hide.
func (v *visit) newRecordScreen(topic string, r ops.Record, address string) *recordScreen {
	s := &recordScreen{
		Title: fmt.Sprintf("%s-%d at %d", topic, r.Partition, r.Offset), Section: "topics",
		Topic: topic, Record: r, Key: shortened(r.Key, fieldLength),
		MoreHeaders: max(len(r.Headers)-shownHeaders, 0), Size: int64(len(r.Value)), Download: address + "&download=value",
	}
	for _, h := range r.Headers[:len(r.Headers)-s.MoreHeaders] {
		s.Headers = append(s.Headers, setting{shortened(h.Key, fieldLength), shortened(h.Value, fieldLength)})
	}
	s.showValue(address, v.query.Get("as"))
	return s
}

const errNoRecord = notFoundError("the partition has no such record")

// findRecord returns the first record at or after the parameter "offset", or the last record before the parameter "previous". If there is
// none, it returns the nearest record, with a note. It returns errNoRecord if the partition is empty.
func (v *visit) findRecord(topic string) (ops.Record, error) {
	partition := number[int32](v, "partition")
	offset, previous := number[int64](v, "offset"), number[int64](v, "previous")
	if partition == nil {
		v.refuse("the address of a record needs its partition")
	}
	if v.invalid != nil {
		return ops.Record{}, v.invalid
	}
	read := func(request ops.ConsumeRequest) (ops.Record, error) {
		request.Topic = topic
		request.Partition = partition
		return v.readRecord(request)
	}
	lastBefore := func(end *int64) (ops.Record, error) {
		return read(ops.ConsumeRequest{Before: end, Last: new(int64(1))})
	}

	if offset == nil {
		r, err := lastBefore(previous)
		if err == errNoRecord {
			v.Notef("there is no record before offset %s; this is the first one", formatOptional(previous))
			return read(ops.ConsumeRequest{})
		}
		return r, err
	}

	r, err := read(ops.ConsumeRequest{Offset: offset})
	switch {
	case err != nil && err != errNoRecord, err == nil && r.Offset == *offset:
		return r, err
	case v.query.Has("download"):
		return r, errNoRecord
	case err == nil:
		v.Notef("offset %d holds no record; this is the next one", *offset)
		return r, nil
	}
	if r, err = lastBefore(offset); err != errNoRecord {
		v.Notef("there is no record at or after offset %d yet; this is the last one", *offset)
		return r, err
	}
	v.Notef("offset %d has been removed; this is the first record that is left", *offset)
	return read(ops.ConsumeRequest{})
}

// readRecord returns the first record of a request, or errNoRecord.
func (v *visit) readRecord(request ops.ConsumeRequest) (ops.Record, error) {
	request.Max = new(int64(1))
	batches, err := all(v, ops.Consume, request)
	switch records := slices.Concat(batches...); {
	case len(records) > 0:
		return records[0], nil
	case err == nil || errors.Is(err, stream.ErrOffsetOutOfRange):
		return ops.Record{}, errNoRecord
	}
	return ops.Record{}, err
}

// isCommitted is false for a record of a transaction that is aborted or open, or behind one that is open.
func (v *visit) isCommitted(topic string, r ops.Record) bool {
	batches, err := all(v, ops.Consume, ops.ConsumeRequest{
		Topic: topic, Partition: &r.Partition, Offset: &r.Offset, Before: new(r.Offset + 1), Committed: true,
	})
	return err != nil || len(slices.Concat(batches...)) > 0
}

// showValue formats the value as asked, or else in the best way that it allows.
func (s *recordScreen) showValue(address, format string) {
	value := s.Record.Value
	s.HasValue = value != nil
	if len(value) == 0 {
		return
	}
	formats := []string{"hex", "text"}
	if isText(prefixOf(value, valueLength)) {
		formats = []string{"text", "hex"}
	}
	if isJSON(value) {
		formats = []string{"json", "text", "hex"}
	}
	if !slices.Contains(formats, format) {
		format = formats[0]
	}
	s.Format = format
	labels := map[string]string{"json": "JSON", "text": "Text", "hex": "Hex"}
	for _, f := range formats {
		s.Formats = append(s.Formats, tab{Label: labels[f], Address: address + "&as=" + f, IsCurrent: f == format})
	}

	switch format {
	case "json":
		s.Value, s.IsCut = indentJSON(value, valueLength)
	case "text":
		s.Value = []token{{Text: notation.EscapeExcept(string(prefixOf(value, valueLength)), "\r\n\t")}}
		s.IsCut = len(value) > valueLength
	default:
		s.Value = []token{{Text: hex.Dump(value[:min(len(value), hexLength)])}}
		s.IsCut = len(value) > hexLength
	}
}

// download sends the value as a file that no browser shows as a page.
func (v *visit) download(topic string, r ops.Record) {
	extension := "bin"
	if isJSON(r.Value) {
		extension = "json"
	} else if isText(r.Value) {
		extension = "txt"
	}
	file := fmt.Sprintf("%s-%d-%d.%s", topic, r.Partition, r.Offset, extension)

	h := v.writer.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": file}))
	h.Set("Content-Length", formatInt(len(r.Value)))
	v.hasAnswered = true
	_, _ = v.writer.Write(r.Value) // the browser has gone
}
