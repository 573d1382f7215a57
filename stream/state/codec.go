package state

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fastjson"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

func isJSON[V any](codec stream.Codec[V]) bool { return codec == nil || codec == stream.JSONCodec[V]() }

// unmarshal undoes store.marshal, into a value that is zero. That then shares no memory with encoded, even if the codec is careless.
func unmarshal[V any](codec stream.Codec[V], encoded []byte, value *V) (err error) {
	switch {
	case isJSON(codec) && fastjson.Unmarshal(encoded, value):
	case codec == nil:
		err = json.Unmarshal(encoded, value)
	default:
		*value, err = codec.Decode(bytes.Clone(encoded))
	}
	return usercode.SafeError(err)
}

// store is where values of one type are kept, and how they are encoded.
type store[V any] struct {
	noun, name string // for messages
	codec      stream.Codec[V]
}

// check returns an error if the processor must not run with this type.
func (s store[V]) check(in *instance.Instance) error {
	writer := jsonWriter{in, s.noun, s.name}
	switch s.codec {
	case nil:
		return writer.checkType(reflect.TypeFor[*V]())
	case stream.JSONCodec[V]():
		return writer.checkType(reflect.TypeFor[V]())
	}
	return nil
}

// marshal encodes a value, as JSON if there is no codec. The result is not nil, which would be a tombstone.
func (s store[V]) marshal(in *instance.Instance, dst []byte, value V) ([]byte, error) {
	if isJSON(s.codec) {
		if encoded, ok := fastjson.Marshal(&value); ok && string(encoded) != "{}" { // CheckExported may refuse that
			return encoded, nil
		}
	}
	writer := jsonWriter{in, s.noun, s.name}
	switch s.codec {
	case nil:
		encoded, err := writer.marshal(&value) // a pointer has the MarshalJSON of either receiver
		if err == nil && !in.IsStrict() {
			err = usercode.CheckExported(&value, encoded)
		}
		return encoded, err
	case stream.JSONCodec[V]():
		return writer.marshal(value)
	}
	encoded, err := s.codec.Append(dst, value)
	return client.NonNil(encoded), usercode.SafeError(err)
}

// encode returns bytes that are valid until the next encode. If the value does not encode, it fails c and returns false.
func (s store[V]) encode(c *owner.Call, value V) ([]byte, bool) {
	encoded, err := s.marshal(c.Instance(), c.Scratch(), value)
	if err != nil {
		c.FailEncoding(s.noun, s.name, err)
	}
	return encoded, err == nil
}

// decode returns a stored value. If the value does not decode, it fails the view or the call, and returns false.
func (s store[V]) decode(r *tables.Reading, key string, encoded []byte) (V, bool) {
	defer r.FailIfDecodingPanics(s.noun, s.name, key)
	var value V
	if err := unmarshal(s.codec, encoded, &value); err != nil {
		r.FailDecoding(s.noun, s.name, key, err)
		return *new(V), false
	}
	s.audit(r.Audit(), encoded)
	return value, true
}

// audit warns if decoding has lost a part of one of the first values.
func (s store[V]) audit(a *tables.Audit, encoded []byte) {
	if a.Wants(s.noun, s.name, encoded) && isJSON(s.codec) {
		a.Check(s.noun, s.name, encoded, reflect.TypeFor[V]())
	}
}

// jsonWriter keeps JSON from changing the values of a store in silence. It is not generic, so it is compiled only once.
type jsonWriter struct {
	instance   *instance.Instance
	noun, name string
}

func (w jsonWriter) checkType(t reflect.Type) error {
	if err := w.judge(usercode.JSONTypeOf(t).Loss); err != nil {
		return fmt.Errorf("%s %s: %w", w.noun, kafka.Printable(w.name), err)
	}
	return nil
}

func (w jsonWriter) marshal(value any) ([]byte, error) {
	encoded, err := json.Marshal(value)
	if err != nil || value == nil {
		return encoded, usercode.SafeError(err)
	}
	loss := usercode.JSONTypeOf(reflect.TypeOf(value)).CheckValue(value, encoded)
	return encoded, w.judge(loss)
}

// judge returns the error for a loss, which may be nil. Without Config.Strict it only warns, once for a store and a kind of loss.
func (w jsonWriter) judge(loss error) error {
	if loss == nil {
		return nil
	}
	isText := errors.Is(loss, usercode.ErrNotUTF8)
	switch {
	case w.instance.IsStrict() && isText:
		return stream.Reject(fmt.Errorf("%w; keep such bytes in a []byte, or set a Codec", loss))
	case w.instance.IsStrict():
		return fmt.Errorf("%w: %w", fault.ErrLossyType, loss)
	}
	message := "JSON drops a field of a value; Config.Strict would refuse the type"
	if isText {
		message = "JSON changes the text of a value; Config.Strict would reject the value"
	}
	where := w.noun + " " + kafka.Printable(w.name)
	w.instance.WarnOnce(message+where, message, "of", where, "reason", loss)
	return nil
}
