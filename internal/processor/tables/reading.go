package tables

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Reading is what a view or a call reads through. Its methods return no errors. It keeps the first error, which fails the view or
// the call, and from then on it finds nothing and changes nothing. The values that it returns must not be changed.
type Reading struct {
	*source
	wall    int64 // 0 until wallClock is called
	err     error
	isEnded bool
}

// source is what a Reading reads. All calls of a State share one.
type source struct {
	schema  *Schema
	state   cache.Reader
	lookups cache.Reader
	fields  form.Fields
	// AwaitsInput says that the state has inputs, for which keys linger; see form.Entry.Lingers. It is false in a view.
	AwaitsInput bool
	// These are nil in a view.
	work        *workspace
	windows     map[string]*windowKind // by name
	isWritten   map[collection]bool    // by a type with fields
	isUnguarded map[collection]bool    // its field names do not fit into the checkpoint
}

// NewReading returns the Reading of a view. lookups is not used if the schema has none.
func NewReading(schema *Schema, state, lookups cache.Reader, fields form.Fields) Reading {
	return Reading{source: &source{schema: schema, state: state, lookups: lookups, fields: fields}}
}

// End says that the function of the view or the call has returned.
func (r *Reading) End() { r.isEnded = true }

// Err returns the first error.
func (r *Reading) Err() error { return r.err }

// Fail notes an error, which may be nil.
func (r *Reading) Fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

// FailDecoding notes the error of a codec. noun and name say where the value is from.
func (r *Reading) FailDecoding(noun, name, key string, err error) {
	if err := fault.OfCodec(err); fault.IsPostponed(err) {
		r.Fail(fmt.Errorf("%w for now: %s %s, %s: %w", fault.ErrUndecodable, noun, kafka.Printable(name), kafka.PrivateKey(key), err))
		return
	}
	wayOut := "deploy a type that fits it, or replace or delete the value"
	if noun != "lookup" {
		wayOut += "; to do that by hand, " + r.schema.Advice.Edit()
	}
	r.Fail(fmt.Errorf("%w: %s %s, %s: %w; %s", fault.ErrUndecodable, noun, kafka.Printable(name), kafka.PrivateKey(key), err, wayOut))
}

// FailIfDecodingPanics must be deferred. It is FailDecoding for a codec that panics.
func (r *Reading) FailIfDecodingPanics(noun, name, key string) {
	if v := recover(); v != nil {
		r.FailDecoding(noun, name, key, fmt.Errorf("panic: %s", kafka.Private(fmt.Sprint(v))))
	}
}

// IsUsable reports whether the view or the call is running, and has not failed.
func (r *Reading) IsUsable() bool {
	if r.isEnded {
		r.schema.Logger.Error("a Tx or a View was used after its function had returned, which has no effect")
		return false
	}
	return r.err == nil
}

// canUse reports whether a collection can be read or written.
func (r *Reading) canUse(kind form.Kind, name string) bool {
	if !r.IsUsable() {
		return false
	}
	r.Fail(checkName(kind, name))
	return r.err == nil
}

// Outcome returns the error of a view or a call whose function has returned err. After a failed read the function may have
// continued as if the key were missing, so its own error counts only if it wraps the Reading's first error.
func (r *Reading) Outcome(err error) error {
	if r.err != nil && !errors.Is(err, r.err) {
		return r.err
	}
	return err
}

// Get returns the entry of a table's key or of a timer.
func (r *Reading) Get(kind form.Kind, name, key string) (form.Entry, bool) {
	if !r.canUse(kind, name) || len(key) > form.MaxKey {
		return form.Entry{}, false
	}
	entry, ok := r.entry(r.key(kind, name, key))
	return entry, ok && !r.hasExpired(entry)
}

// key returns the stored form of a key. In a call, the workspace interns it.
func (r *Reading) key(kind form.Kind, name, key string) string {
	if r.work == nil {
		return form.Key(kind, name, key)
	}
	return r.work.intern(form.AppendKey(make([]byte, 0, form.UsualKeyBytes), kind, name, key))
}

// hasExpired reports whether an entry only waits to be deleted. One that lingers may be there for calls until it is deleted.
func (r *Reading) hasExpired(e form.Entry) bool {
	return e.IsByWall && e.Due <= r.wallClock() && !(r.AwaitsInput && e.Lingers())
}

// wallClock returns the same time throughout a view or a call, so that no key vanishes between two reads.
func (r *Reading) wallClock() int64 {
	if r.wall == 0 {
		r.wall = r.schema.Wall()
	}
	return r.wall
}

func (r *Reading) entry(key string) (form.Entry, bool) {
	stored, err := r.state.Get(key)
	r.Fail(err)
	return r.parse(key, stored)
}

// parse decodes a stored entry. If stored is nil or does not decode, it returns false and an entry without times.
func (r *Reading) parse(key string, stored []byte) (form.Entry, bool) {
	if stored != nil {
		entry, err := form.ParseEntry(stored)
		if err == nil {
			return entry, true
		}
		r.FailDecoding("topic", r.schema.StateTopic, key, err)
	}
	return unlisted, false
}

// Under returns the span of a key, and of the keys that have further parts.
func Under(key string) cache.Span { return cache.Span{From: key, To: key + "\x01"} }

// SpanOf returns the span in which the collection with a prefix stores some of the application's keys. An empty keys.To is no bound.
func SpanOf(prefix string, keys cache.Span) cache.Span {
	if form.KindOf(prefix) == form.KindWindow {
		keys.From, keys.To = form.Escape(keys.From), form.Escape(keys.To)
	}
	span := cache.Span{From: prefix + keys.From, To: prefix + keys.To, IsBackward: keys.IsBackward}
	if keys.To == "" {
		span.To = cache.Prefixed(prefix).To
	}
	return span
}

// Each visits the entries of a table or of timers, until visit returns false. An empty To is no bound.
func (r *Reading) Each(kind form.Kind, name string, keys cache.Span, visit func(key string, e form.Entry) bool) {
	if !r.canUse(kind, name) {
		return
	}
	prefix := form.Key(kind, name, "")
	r.eachEntry(SpanOf(prefix, keys), func(key string, e form.Entry) bool { return r.hasExpired(e) || visit(key[len(prefix):], e) })
}

func (r *Reading) eachEntry(span cache.Span, visit func(key string, e form.Entry) bool) {
	r.Fail(cache.Each(r.state, span, func(p cache.Pair) bool {
		if r.work != nil {
			p.Value = r.work.latest(p)
		}
		entry, ok := r.parse(p.Key, p.Value)
		return (!ok || visit(p.Key, entry)) && r.IsUsable()
	}))
}

// Collections returns the prefixes of all tables, windows and timers that have entries, also of those that the program no longer knows.
func Collections(state cache.Reader) (prefixes []string, _ error) {
	for _, kind := range []form.Kind{form.KindTable, form.KindWindow, form.KindTimer} {
		for span := cache.Prefixed(kind.Prefix()); ; {
			key, err := cache.First(state, span)
			if err != nil {
				return nil, err
			}
			name, _, ok := form.SplitKey(key)
			if !ok {
				break
			}
			prefixes = append(prefixes, form.Key(kind, name, ""))
			span.From = cache.Prefixed(prefixes[len(prefixes)-1]).To
		}
	}
	return prefixes, nil
}
