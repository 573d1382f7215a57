package state

import (
	"bytes"
	"encoding/json"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// marshal encodes a value, as JSON if codec is nil. The result is not nil, which would be a tombstone.
func marshal[V any](codec stream.Codec[V], dst []byte, value V) ([]byte, error) {
	if codec != nil {
		encoded, err := codec.Append(dst, value)
		return client.NonNil(encoded), usercode.SafeError(err)
	}
	encoded, err := json.Marshal(&value) // a pointer has the MarshalJSON of either receiver
	if err == nil {
		err = usercode.CheckExported(&value, encoded)
	}
	return encoded, usercode.SafeError(err)
}

// unmarshal undoes marshal. The result shares no memory with encoded, even if the codec is careless.
func unmarshal[V any](codec stream.Codec[V], encoded []byte) (value V, err error) {
	if codec != nil {
		value, err = codec.Decode(bytes.Clone(encoded))
	} else {
		err = json.Unmarshal(encoded, &value)
	}
	return value, usercode.SafeError(err)
}

// store is where values of one type are kept, and how they are encoded.
type store[V any] struct {
	noun, name string // for messages
	codec      stream.Codec[V]
}

// check returns an error if the processor must not run with this type.
func (s store[V]) check(processor.Strictness) error { return nil }

func (s store[V]) marshal(_ processor.Strictness, dst []byte, value V) ([]byte, error) {
	return marshal(s.codec, dst, value)
}

// encode returns bytes that are valid until the next encode. If the value does not encode, it fails c and returns false.
func (s store[V]) encode(c *processor.Call, value V) ([]byte, bool) {
	encoded, err := s.marshal(c.Strictness(), c.Scratch(), value)
	if err != nil {
		c.FailEncoding(s.noun, s.name, err)
	}
	return encoded, err == nil
}

// decode returns a stored value. If the value does not decode, it fails the view or the call, and returns false.
func (s store[V]) decode(r *tables.Reading, key string, encoded []byte) (V, bool) {
	defer r.FailIfDecodingPanics(s.noun, s.name, key)
	value, err := unmarshal(s.codec, encoded)
	if err != nil {
		r.FailDecoding(s.noun, s.name, key, err)
		return *new(V), false
	}
	return value, true
}
