package tables

import (
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

func (r *Reading) canLookUp(topic string) bool {
	if !r.IsUsable() {
		return false
	}
	if !r.schema.Lookups[topic] {
		r.Fail(fault.Invalid("the processor does not follow the lookup of topic %.255q; call Follow before Run", topic))
	}
	return r.err == nil
}

// LookUp returns the last value of a key in a lookup's topic, or nil.
func (r *Reading) LookUp(topic, key string) []byte {
	if !r.canLookUp(topic) {
		return nil
	}
	stored, err := r.lookups.Get(form.LookupKey(topic, key))
	r.Fail(err)
	if stored == nil {
		return nil
	}
	return form.DecodeLookupEntry(stored).Value
}

// EachLookedUp is Each for a lookup.
func (r *Reading) EachLookedUp(topic string, keys cache.Span, visit func(key string, value []byte) bool) {
	if !r.canLookUp(topic) {
		return
	}
	prefix := form.LookupKey(topic, "")
	r.Fail(cache.Each(r.lookups, SpanOf(prefix, keys), func(p cache.Pair) bool {
		return visit(p.Key[len(prefix):], form.DecodeLookupEntry(p.Value).Value) && r.IsUsable()
	}))
}
