package verdict

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// The parts of a record that Rules.Ignore can name. A field of a JSON value is fieldPrefix and its path.
const (
	keyPart     = "key"
	valuePart   = "value"
	fieldPrefix = "value."
)

// IsPart reports whether Rules.Ignore can have a text.
func IsPart(part string) bool {
	return part == keyPart || part == valuePart || (strings.HasPrefix(part, fieldPrefix) && part != fieldPrefix)
}

// identity is what is compared of a record.
type identity struct {
	topic, key, value string
	hasKey, hasValue  bool
}

func identityOf(r stream.Record, ignore []string) identity {
	id := identity{topic: r.Topic}
	if !slices.Contains(ignore, keyPart) {
		id.key, id.hasKey = string(r.Key), r.Key != nil
	}
	if !slices.Contains(ignore, valuePart) {
		id.value, id.hasValue = string(withoutFields(r.Value, ignore)), r.Value != nil
	}
	return id
}

// withoutFields removes the ignored fields from a JSON object, and sorts the others. It returns any other value as it is.
func withoutFields(value []byte, ignore []string) []byte {
	if !slices.ContainsFunc(ignore, func(part string) bool { return strings.HasPrefix(part, fieldPrefix) }) {
		return value
	}
	object := parseObject(value)
	if object == nil {
		return value
	}
	for _, part := range ignore {
		if path, ok := strings.CutPrefix(part, fieldPrefix); ok {
			deleteField(object, path)
		}
	}
	text, _ := json.Marshal(object) // what has been decoded can be encoded
	return text
}

// parseObject returns nil unless value is one JSON object.
func parseObject(value []byte) (object map[string]any) {
	d := json.NewDecoder(bytes.NewReader(value))
	d.UseNumber()
	if d.Decode(&object) != nil {
		return nil
	}
	if _, err := d.Token(); err != io.EOF {
		return nil
	}
	return object
}

// deleteField removes the field at a path such as "user.id" from a decoded JSON value. In an array it does so in each element. A dot may
// also be part of a name.
func deleteField(value any, path string) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			deleteField(element, path)
		}
	case map[string]any:
		delete(value, path)
		for name, inner := range value {
			if rest, ok := strings.CutPrefix(path, name+"."); ok {
				deleteField(inner, rest)
			}
		}
	}
}

// Output is the committed output of a run.
type Output struct {
	Records []stream.Record // by topic, partition and offset
	ids     []identity      // of those records
	counts  map[identity]int
}

// NewOutput returns the output that has these records, of which the parts in ignore are not compared.
func NewOutput(records []stream.Record, ignore []string) Output {
	m := Output{Records: records, counts: map[identity]int{}}
	for _, r := range records {
		id := identityOf(r, ignore)
		m.ids = append(m.ids, id)
		m.counts[id]++
	}
	return m
}

// Difference is how an output differs from the clean one. It has a record once for each copy that is missing or too many.
type Difference struct {
	Missing  []stream.Record
	Repeated []stream.Record // the clean output has them less often
	Foreign  []stream.Record // the clean output does not have them
}

// IsEmpty reports whether the outputs are equal.
func (d Difference) IsEmpty() bool { return len(d.Missing)+len(d.Repeated)+len(d.Foreign) == 0 }

// unreplaced returns the missing records of the topics that have no foreign ones. In the others the service may have computed a wrong
// result from all of its input, as one does that counts twice.
func (d Difference) unreplaced() []stream.Record {
	hasForeign := map[string]bool{}
	for _, r := range d.Foreign {
		hasForeign[r.Topic] = true
	}
	return slices.DeleteFunc(slices.Clone(d.Missing), func(r stream.Record) bool { return hasForeign[r.Topic] })
}

func inTopic(records []stream.Record, topic string) []stream.Record {
	return slices.DeleteFunc(slices.Clone(records), func(r stream.Record) bool { return r.Topic != topic })
}

// DifferenceFrom compares m with the clean output.
func (m Output) DifferenceFrom(clean Output) (d Difference) {
	d.Missing = clean.beyond(m)
	for i, r := range m.Records {
		if clean.counts[m.ids[i]] == 0 {
			d.Foreign = append(d.Foreign, r)
		}
	}
	seen := map[identity]int{}
	for i, id := range m.ids {
		seen[id]++
		if allowed := clean.counts[id]; allowed > 0 && seen[id] > allowed {
			d.Repeated = append(d.Repeated, m.Records[i])
		}
	}
	return d
}

// beyond returns the records of m that other does not have as often.
func (m Output) beyond(other Output) (records []stream.Record) {
	seen := map[identity]int{}
	for i, id := range m.ids {
		seen[id]++
		if seen[id] > other.counts[id] {
			records = append(records, m.Records[i])
		}
	}
	return records
}

// partsToIgnore returns the least that has to be ignored for two outputs to be equal, or nil if that leaves nothing to compare.
func partsToIgnore(a, b Output, ignored []string) []string {
	fields := varyingFields(a, b)
	for _, parts := range [][]string{fields, {keyPart}, append(slices.Clone(fields), keyPart), {valuePart}} {
		all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(ignored, parts))))
		x, y := NewOutput(a.Records, all), NewOutput(b.Records, all)
		tellsApart := len(x.counts) > 1 || len(x.Records) == 1
		if len(parts) > 0 && tellsApart && x.DifferenceFrom(y).IsEmpty() {
			return all
		}
	}
	return nil
}

// varyingFields returns the fields of JSON values that do not take the same values in both outputs, sorted.
func varyingFields(a, b Output) (parts []string) {
	x, y := fieldValues(a), fieldValues(b)
	for _, path := range slices.Sorted(maps.Keys(x)) {
		if !reflect.DeepEqual(x[path], y[path]) {
			parts = append(parts, path)
		}
	}
	return parts
}

// fieldValues counts the values of each field in an output.
func fieldValues(m Output) map[string]map[string]int {
	counts := map[string]map[string]int{}
	var add func(path string, value any)
	add = func(path string, value any) {
		switch value := value.(type) {
		case []any:
			for _, element := range value {
				add(path, element)
			}
		case map[string]any:
			for name, inner := range value {
				add(path+"."+name, inner)
			}
		default:
			if counts[path] == nil {
				counts[path] = map[string]int{}
			}
			counts[path][fmt.Sprint(value)]++
		}
	}
	for _, r := range m.Records {
		add(valuePart, parseObject(r.Value))
	}
	return counts
}

// maxQuoted limits a key or a value in a message, in characters.
const maxQuoted = 100

// quote returns the key and the value of a record for a message.
func quote(r stream.Record) string {
	text := "a tombstone"
	if r.Value != nil {
		text = quoteBytes(r.Value)
	}
	if r.Key != nil {
		text += " with the key " + quoteBytes(r.Key)
	}
	return text
}

func quoteBytes(b []byte) string {
	shown := fmt.Sprintf("%.*s", maxQuoted, b)
	format := "%q"
	if strings.Contains(shown, `"`) {
		format = "%#q" // backquotes keep JSON readable
	}
	if len(shown) < len(b) {
		format += "…"
	}
	return fmt.Sprintf(format, shown)
}

// quoteFirst returns the first of some records with its topic, and the number of the others.
func quoteFirst(records []stream.Record) string {
	text := fmt.Sprintf("%s in %q", quote(records[0]), records[0].Topic)
	if len(records) > 1 {
		text += fmt.Sprintf(", and %d more", len(records)-1)
	}
	return text
}
