package pages

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file turns the keys, values and entries of a processor into text.

// formatKey returns a key as parseKey reads it back. A key of several parts is a JSON array, as in an export.
func formatKey(key string) string {
	parts := form.SplitParts(key)
	if len(parts) > 1 && isText([]byte(strings.Join(parts, ""))) && utf8.ValidString(key) && form.JoinParts(parts) == key {
		var text strings.Builder
		encoder := json.NewEncoder(&text)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(parts) // strings always encode
		return notation.EscapeJSON(strings.TrimSpace(text.String()))
	}
	if key == "" || key[0] == '"' || key[0] == '[' || strings.TrimSpace(key) != key {
		return strconv.Quote(key)
	}
	return kafka.Printable(key)
}

// parseKey undoes formatKey, and takes any other text as it is. A part that is a whole number stands for its state.Number.
func parseKey(text string) string {
	if key, err := strconv.Unquote(text); err == nil && (formatKey(key) == text || kafka.Printable(key) == text) {
		return key
	}
	var encoded []json.RawMessage
	if json.Unmarshal([]byte(text), &encoded) != nil || len(encoded) == 0 {
		return text
	}
	parts := make([]string, len(encoded))
	for i, part := range encoded {
		if n, err := strconv.ParseUint(string(part), 10, 63); err == nil {
			parts[i] = fmt.Sprintf("%019d", n)
		} else if json.Unmarshal(part, &parts[i]) != nil {
			return text
		}
	}
	return form.JoinParts(parts)
}

// stateKey returns a parameter that holds a key of a processor, or nil if it is blank.
func (v *visit) stateKey(parameter string) *ops.Text {
	text := strings.TrimSpace(v.query.Get(parameter))
	if text == "" {
		return nil
	}
	return new(ops.Text(parseKey(text)))
}

// shortKey is formatKey for the screen.
func shortKey(key string) string {
	text := formatKey(key)
	if len(text) > previewLength {
		return string(prefixOf([]byte(text), previewLength)) + "…"
	}
	return text
}

// keyAddress returns the address of the search for a key, or "" if a proxy might refuse it for its length.
func keyAddress(processor, key string) string {
	text := formatKey(key)
	if len(text) > fieldLength {
		return ""
	}
	return link("processor", processor, "key", text)
}

// excerptLength is how many bytes of a value the search for a key shows.
const excerptLength = 4 << 10

// newExcerpt is like newPreview, but shows binary data in hex, and has a Remark beside the Value for what it leaves out.
func newExcerpt(value []byte, length int) preview {
	if len(value) == 0 {
		return newPreview(value)
	}
	start := prefixOf(value, length)
	p := preview{Value: safeText(string(start))}
	size := formatSize(int64(len(value)))
	if !isText(start) {
		start = value[:min(len(value), length/4)]
		p = preview{Value: fmt.Sprintf("% x", start), Remark: "binary, " + size}
	}
	if len(start) < len(value) {
		p.Value += "…"
		p.Remark = cmp.Or(p.Remark, size) + " in all"
	}
	return p
}

// collectionRow is a table, the windows or the timers of one name, or a side of a join.
type collectionRow struct {
	Kind, Label, Address string
	Shape, Count         string
}

func newCollectionRow(processor string, c look.Collection) collectionRow {
	row := collectionRow{
		Kind: c.Kind.Noun(), Label: kafka.Printable(c.Label()),
		Address: link("processor", processor, "table", kafka.Printable(c.Name), "kind", c.Kind.Noun()),
	}
	if c.HasJoinKeys() {
		row.Kind = "join"
		row.Label = kafka.Printable(strings.Replace(c.Name, form.JoinMark, ", ", 1))
	}
	return row
}

var millisInShape = regexp.MustCompile(`\d+ ms`)

// formatShape writes the durations in the stored settings of windows as a program does: "Size 1h" for "Size 3600000 ms".
func formatShape(shape string) string {
	return millisInShape.ReplaceAllStringFunc(shape, func(millis string) string {
		d, _ := time.ParseDuration(strings.ReplaceAll(millis, " ", "")) // it was a Duration
		return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(d.String())
	})
}

// isBookkeeping reports whether a collection only tells a join when to delete or report the values in its tables.
func isBookkeeping(c look.Collection) bool {
	return form.IsJoinClosed(c.Name) || (c.HasJoinKeys() && c.Kind == form.KindTimer)
}

// entryRow is an entry in a list.
type entryRow struct {
	Collection *collectionRow // nil in the list of one collection
	Key        string         // "": it is hidden
	Address    string
	Shard      *int
	When       string
	preview
	More string // the address of the entries that the list leaves out after this one
}

func newEntryRow(processor string, e shownEntry, valueLength int) entryRow {
	row := entryRow{Shard: e.Shard, When: describeTimes(e.Entry), preview: newExcerpt(e.Value, valueLength)}
	if !e.lacksKey {
		key, _ := applicationKey(e.Entry)
		row.Key, row.Address = shortKey(key), keyAddress(processor, key)
	}
	if e.lacksValue {
		row.preview = preview{Remark: "hidden"}
	}
	return row
}

func describeTimes(e look.Entry) string {
	format := func(ms int64) string { return strings.TrimSuffix(form.Time(ms).Format(timestampLayout), ".000") }
	_, joinedAt := applicationKey(e)
	switch {
	case !joinedAt.IsZero():
		return "at " + format(joinedAt.UnixMilli())
	case e.Due == form.Never:
		return ""
	case e.Kind == form.KindWindow:
		return format(e.Start) + " to " + format(e.Due)
	case e.IsOff:
		return "set for " + format(e.Due) + " in the drain, and never fires"
	case e.Kind == form.KindTimer:
		return "due at " + format(e.Due)
	case e.IsByWall:
		return "expires at " + format(e.Due) + " by the wall clock"
	}
	return "expires at " + format(e.Due)
}

// entryOfRecord returns the entry that a record of a state topic holds or deletes.
func entryOfRecord(topic string, r ops.Record) (e look.Entry, ok bool) {
	if processorOfTopic(topic) == "" {
		return e, false
	}
	e, err := look.ParseEntry(string(r.Key), r.Value)
	return e, err == nil && e.Kind.HasEntries()
}

// explainState replaces the stored key and value in a row of a state topic with what they mean.
func (row *recordRow) explainState(topic string, r ops.Record) {
	describe := func(e look.Entry) string {
		key, _ := applicationKey(e)
		return e.Kind.Noun() + " " + kafka.Printable(e.Label()) + ": " + shortKey(key)
	}
	key := string(r.Key)
	switch form.KindOf(key) {
	case form.KindCheckpoint:
		row.Key = "checkpoint"
	case form.KindPosition:
		if tp, ok := form.SplitPositionKey(key); ok {
			row.Key = "position in " + kafka.Printable(tp.String())
		}
	case form.KindShape:
		if name, _, ok := form.SplitKey(key); ok {
			row.Key = "settings of window " + kafka.Printable(name)
		}
	case form.KindDueKey:
		_, at, listed, _ := form.SplitDueKey(key)
		if e, ok := entryOfRecord(topic, ops.Record{Key: []byte(listed)}); ok {
			row.Key = "due time of " + describe(e)
			if r.Value != nil {
				row.preview = preview{Remark: formatTimestamp(at)}
			}
		}
	default:
		if e, ok := entryOfRecord(topic, r); ok {
			row.Key, row.preview = describe(e), newPreview(e.Value)
		}
	}
}
