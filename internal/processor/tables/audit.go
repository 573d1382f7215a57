package tables

import (
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	// An Audit checks the values of a collection until it has seen auditedValues of them, or auditedBytes.
	auditedValues = 200
	auditedBytes  = 256 << 10
	// auditedCollections keeps the search short in a program that makes up names.
	auditedCollections = 64
)

// Audit warns if JSON loses a part of the first values that an instance decodes. It is safe for concurrent use.
type Audit struct {
	// WarnOnce logs a warning, unless it has logged one with the same key.
	WarnOnce func(key, message string, args ...any)

	// samples holds a *[]*sample. Each user of package state would compile the methods of an atomic.Pointer again.
	samples atomic.Value
}

// sample counts the values of a collection that have been checked.
type sample struct {
	noun, name string
	count      atomic.Int32
	bytes      atomic.Int64
}

// take counts a value, unless the sample is complete.
func (s *sample) take(encoded []byte) bool {
	if s.count.Load() >= auditedValues || s.bytes.Load() >= auditedBytes {
		return false
	}
	s.count.Add(1)
	s.bytes.Add(int64(len(encoded)))
	return true
}

// Wants reports whether the caller should Check the value of a collection that it has just decoded.
func (a *Audit) Wants(noun, name string, encoded []byte) bool {
	known := a.samples.Load()
	var samples []*sample
	if known != nil {
		samples = *known.(*[]*sample)
	}
	for _, s := range samples {
		if s.name == name && s.noun == noun {
			return s.take(encoded)
		}
	}
	if len(samples) >= auditedCollections {
		return false
	}
	s := &sample{noun: noun, name: name}
	a.samples.CompareAndSwap(known, new(append(slices.Clip(samples), s))) // or else the next call adds it
	return s.take(encoded)
}

// Check examines JSON that has been decoded into a type. Others write inputs and lookups, so their types may leave fields out.
func (a *Audit) Check(noun, name string, encoded []byte, t reflect.Type) {
	defer func() { _ = recover() }() // a method of the type must not fail a call that has decoded its value
	if usercode.DecodesItself(t) {
		return
	}
	// The check decodes again. That happens to a stored value anyway, but the decoder of an input may count on one call for a record.
	if noun == "input" && usercode.HasDecoder(t) {
		return
	}
	where := noun + " " + kafka.Printable(name)
	warn := func(message string, loss error) {
		if loss != nil {
			a.WarnOnce(message+where, message, "of", where, "type", t.String(), "reason", fmt.Sprintf("%.300s", loss))
		}
	}
	warn("JSON changes a number of a value; give it a field of type int64, string or json.Number", usercode.CheckIntegers(encoded, t))
	if noun != "input" && noun != "lookup" {
		warn("a stored value has a field that its type lacks, so the next write drops it; if the field matters, give the type one with "+
			"that name in its json tag", usercode.CheckFields(encoded, t))
	}
}

// Audit returns that of the instance.
func (r *Reading) Audit() *Audit { return r.schema.Audit }
