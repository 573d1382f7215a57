package state

import (
	"bytes"
	"errors"
	"reflect"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fastjson"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

func isJSON[V any](codec stream.Codec[V]) bool { return codec == nil || codec == stream.JSONCodec[V]() }

// unmarshal undoes store.marshal, into a value that is zero. That then shares no memory with encoded, even if the codec is careless.
func unmarshal[V any](codec stream.Codec[V], encoded []byte, value *V) (err error) {
	switch {
	case isJSON(codec) && fastjson.Unmarshal(encoded, value):
	case isJSON(codec):
		err = exactjson.Unmarshal(encoded, value)
	default:
		*value, err = codec.Decode(bytes.Clone(encoded))
		return kafka.PrivateError(usercode.SafeError(err))
	}
	return usercode.SafeError(err)
}

// store is where values of one type are kept, and how they are encoded.
type store[V any] struct {
	noun, name string // for messages
	codec      stream.Codec[V]
	// kind and collection say where the values are in the state. kind is 0 for a topic.
	kind       form.Kind
	collection string
}

func topicStore[V any](noun, topic string, codec stream.Codec[V]) store[V] {
	return store[V]{noun: noun, name: topic, codec: codec}
}

func stateStore[V any](kind form.Kind, name string, codec stream.Codec[V]) store[V] {
	return store[V]{kind.Noun(), name, codec, kind, name}
}

// fields returns the names of the fields of V, or "" if JSON does not decode them.
func (s store[V]) fields() exactjson.Names {
	if !isJSON(s.codec) {
		return ""
	}
	return exactjson.NamesOf(reflect.TypeFor[V]())
}

// fits reports whether V may read or write the stored values. If not, it fails the view or the call. A number or a string has no
// fields, and costs nothing here.
func (s store[V]) fits(r *tables.Reading, isWrite bool) bool {
	kind := reflect.TypeFor[V]().Kind()
	isScalar := kind <= reflect.Float64 || kind == reflect.String
	return isScalar || s.kind == 0 || !isJSON(s.codec) || r.Fits(s.kind, s.collection, s.fields(), isWrite)
}

// marshal encodes a value, as JSON if there is no codec. The result is not nil, which would be a tombstone. The value of an output may be
// for another program, so it need not decode.
func marshal[V any](codec stream.Codec[V], dst []byte, value V, isOutput bool) (encoded []byte, err error) {
	if isJSON(codec) {
		if encoded, ok := fastjson.Marshal(&value); ok {
			return encoded, nil
		}
	}
	switch {
	case codec == nil && isOutput:
		encoded, err = exactjson.MarshalOneWay(&value)
	case codec == nil:
		encoded, err = exactjson.Marshal(&value) // a pointer has the MarshalJSON of either receiver
	case isJSON(codec) && isOutput:
		encoded, err = exactjson.MarshalOneWay(value)
	default:
		encoded, err = codec.Append(dst, value)
	}
	return client.NonNil(encoded), usercode.SafeError(err)
}

// encode returns bytes that are valid until the next encode. If the value does not encode, it fails c and returns false.
func (s store[V]) encode(c *owner.Call, value V) ([]byte, bool) {
	if !s.fits(&c.Reading, true) {
		return nil, false
	}
	encoded, err := marshal(s.codec, c.Scratch(), value, s.kind == 0)
	if errors.Is(err, exactjson.ErrNotUTF8) { // such text comes from the input, so another attempt would meet it again
		err = stream.Reject(err)
	}
	if err != nil {
		c.FailEncoding(s.noun, s.name, err)
	}
	return encoded, err == nil
}

// decode returns a stored value. If the value does not decode, it fails the view or the call, and returns false.
func (s store[V]) decode(r *tables.Reading, key string, encoded []byte) (V, bool) {
	if !s.fits(r, false) {
		return *new(V), false
	}
	defer r.FailIfDecodingPanics(s.noun, s.name, key)
	var value V
	if err := unmarshal(s.codec, encoded, &value); err != nil {
		r.FailDecoding(s.noun, s.name, key, err)
		return *new(V), false
	}
	return value, true
}
