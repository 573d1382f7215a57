package pages

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// hook is a Config.Hide.
type hook func(*stream.Record)

// withProcessors returns a hook that shows h a processor's record twice: as it is stored, and as the application knows it. Each call gets
// the original, since masking a field twice may give something else.
func (h hook) withProcessors() hook {
	return func(r *stream.Record) {
		var hideAsKnown hook
		switch {
		case strings.HasPrefix(r.Topic, kafka.StateTopicPrefix):
			hideAsKnown = h.hideAsEntry
		case originOf(r) != "":
			hideAsKnown = h.hideAsOriginal
		default:
			h(r)
			return
		}

		stored, known := cloneRecord(r), cloneRecord(r)
		h(r)
		hideAsKnown(&known)
		r.Key = stricter(stored.Key, r.Key, known.Key, []byte(hiddenText), bytes.Equal)
		r.Value = stricter(stored.Value, r.Value, known.Value, []byte(hiddenText), bytes.Equal)
		r.Headers = stricter(stored.Headers, r.Headers, known.Headers, nil, areSameHeaders)
	}
}

// withoutState returns a hook that also hides the key and the value of all records that hold state: those of a state topic, and the dead
// letters of windows and timers. The screens of topics would show them otherwise.
func (h hook) withoutState() hook {
	return func(r *stream.Record) {
		holdsState := strings.HasPrefix(cmp.Or(originOf(r), r.Topic), kafka.StateTopicPrefix)
		h(r)
		if holdsState {
			r.Key, r.Value = []byte(hiddenText), []byte(hiddenText)
		}
	}
}

const hiddenText = "(hidden)"

// stricter returns the one of two results that has changed a field. If they have changed it differently, each may show what the other
// hides, so it returns blank.
func stricter[Field any](original, first, second, blank Field, equal func(a, b Field) bool) Field {
	switch {
	case equal(second, original), equal(first, second):
		return first
	case equal(first, original):
		return second
	}
	return blank
}

func areSameHeaders(a, b []stream.Header) bool {
	return slices.EqualFunc(a, b, func(a, b stream.Header) bool { return a.Key == b.Key && bytes.Equal(a.Value, b.Value) })
}

func cloneRecord(r *stream.Record) stream.Record {
	c := *r
	c.Key, c.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
	c.Headers = nil
	for _, header := range r.Headers {
		c.Headers = append(c.Headers, stream.Header{Key: header.Key, Value: bytes.Clone(header.Value)})
	}
	return c
}

// collectionHeader tells the hook the Name of an entry's table, window, timer or join.
const collectionHeader = "runnel.state"

func errorHeader(r *stream.Record, name string) string {
	for _, header := range r.Headers {
		if header.Key == kafka.ErrorHeaders+name {
			return string(header.Value)
		}
	}
	return ""
}

// originOf returns the topic from which a processor has copied a late record or a dead letter, or "" for any other record.
func originOf(r *stream.Record) string {
	processor := errorHeader(r, "group")
	if r.Topic != processor+kafka.LateTopicSuffix && r.Topic != processor+kafka.DeadTopicSuffix {
		return ""
	}
	if dueCollectionOf(r).Name != "" {
		return kafka.StateTopicPrefix + processor
	}
	return errorHeader(r, "topic")
}

// dueCollectionOf returns the window or the timer of a dead letter. It has no name if the letter is a record's.
func dueCollectionOf(r *stream.Record) look.Collection {
	if name := errorHeader(r, "window"); name != "" {
		return look.Collection{Kind: form.KindWindow, Name: name}
	}
	return look.Collection{Kind: form.KindTimer, Name: errorHeader(r, "timer")}
}

func (h hook) hideAsOriginal(r *stream.Record) {
	r.Topic = originOf(r)
	if due := dueCollectionOf(r); due.Name != "" {
		e := h.hideEntry(*r, look.Entry{Collection: due, Key: string(r.Key), Value: r.Value})
		r.Key, r.Value = []byte(e.Key), e.Value
		return
	}
	h(r)
}

// hideAsEntry hides the application's key and value in a record of a state topic.
func (h hook) hideAsEntry(r *stream.Record) {
	key, value := string(r.Key), r.Value
	list, at, listedKey, isDueKey := form.SplitDueKey(key)
	if isDueKey {
		key, value = listedKey, nil
	}
	e, err := look.ParseEntry(key, value)
	if err != nil || !e.Kind.HasEntries() {
		return
	}

	times := value[:len(value)-len(e.Value)]
	e = h.hideEntry(*r, e)
	key = storedKey(e)
	if isDueKey {
		key = form.DueKey(list, key, at)
	}
	r.Key = []byte(key)
	if value != nil {
		r.Value = slices.Concat(times, e.Value)
	}
}

// hideEntry calls the hook with an entry's key and value in place of those of r.
func (h hook) hideEntry(r stream.Record, e look.Entry) look.Entry {
	key, _ := applicationKey(e)
	r.Key, r.Value = []byte(key), e.Value
	r.Headers = []stream.Header{{Key: collectionHeader, Value: []byte(e.Declared())}}
	h(&r)
	e.Key = string(r.Key) + e.Key[len(key):]
	e.Value = r.Value
	return e
}

// applicationKey returns an entry's key without what a join has added, and the time of a join's value or else zero.
func applicationKey(e look.Entry) (key string, at time.Time) {
	if !e.HasJoinKeys() || !form.IsJoinKey(e.Key) {
		return e.Key, at
	}
	key, at, _ = form.SplitJoinKey(e.Key)
	return key, at
}

func storedKey(e look.Entry) string {
	if e.Kind == form.KindWindow {
		return form.WindowKey(e.Name, e.Key, e.Start)
	}
	return form.Key(e.Kind, e.Name, e.Key)
}

// shownEntry is an entry as Config.Hide leaves it. A key or a value that the hook has made unreadable is empty.
type shownEntry struct {
	look.Entry
	lacksKey, lacksValue bool
}

// hiddenEntry returns no more of an entry than the screen of its record in the state topic shows.
func (v *visit) hiddenEntry(processor string, e look.Entry) shownEntry {
	if v.site.config.Hide == nil {
		return shownEntry{Entry: e}
	}
	stored := form.Entry{Due: e.Due, Listed: e.Due, IsByWall: e.IsByWall, Value: e.Value}
	r := stream.Record{Topic: kafka.StateTopicPrefix + processor, Key: []byte(storedKey(e)), Value: stored.Encode()}
	v.site.config.Hide(&r)

	shown := shownEntry{Entry: e}
	withKey, err := look.ParseEntry(string(r.Key), nil)
	shown.Key = withKey.Key
	if err != nil || withKey.Kind != e.Kind {
		shown.Key, shown.lacksKey = "", true
	}
	withValue, err := form.ParseEntry(r.Value)
	shown.Value, shown.lacksValue = withValue.Value, err != nil
	return shown
}
