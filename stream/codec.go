package stream

import (
	"bytes"
	"encoding"
	"encoding/binary"
	"fmt"
	"reflect"

	"github.com/runnelmq/runnel/internal/base/exactjson"
)

// BytesCodec passes bytes through unchanged (ByteArraySerializer). Decode returns a copy.
func BytesCodec() Codec[[]byte] { return bytesCodec{} }

type bytesCodec struct{}

func (bytesCodec) Append(dst, v []byte) ([]byte, error) { return append(dst, v...), nil }

func (bytesCodec) Decode(src []byte) ([]byte, error) { return bytes.Clone(src), nil }

// StringCodec encodes a string as its bytes (StringSerializer), whether they are UTF-8 or not.
func StringCodec() Codec[string] { return stringCodec{} }

type stringCodec struct{}

func (stringCodec) Append(dst []byte, v string) ([]byte, error) { return append(dst, v...), nil }

func (stringCodec) Decode(src []byte) (string, error) { return string(src), nil }

// JSONCodec encodes values with encoding/json, and refuses one that would not come back as it is. That is a value with text that is not
// UTF-8, with a field that JSON drops, such as an unexported one, or with a part that does not decode to what it was, such as a type with
// only a marshaler. A dropped field passes if it is zero, or has the tag `json:"-"`. A type with its own decoder may change its value, but
// not lose it. A TypedProducer may write for other programs, so its values need not decode.
//
// An `any` comes back in the types of JSON, such as map[string]any and float64. But it gets an integer beyond ±2⁵³ as an int64, or as a
// json.Number if it is too large for that.
//
// HTML is not escaped, and a json.RawMessage keeps its bytes, except for the white space around it. The keys of a TypedProducer choose
// partitions, so they have the very bytes of json.Marshal. An error of Decode quotes no data, and wraps the decoder's own error.
func JSONCodec[T any]() Codec[T] { return jsonCodec[T]{} }

type jsonCodec[T any] struct{}

func (jsonCodec[T]) Append(dst []byte, v T) ([]byte, error) {
	var value any = v
	if reflect.TypeFor[T]().Kind() == reflect.Interface {
		value = new(v) // it will be decoded into a T, and not into the type that it has now
	}
	b, err := exactjson.Marshal(value)
	return append(dst, b...), err
}

// appendKey is Append for the key of a TypedProducer.
func appendKey[T any](codec Codec[T], dst []byte, key T) ([]byte, error) {
	if _, isJSON := codec.(jsonCodec[T]); isJSON {
		b, err := exactjson.EncodeKey(key)
		return append(dst, b...), err
	}
	return codec.Append(dst, key)
}

// appendOutput is Append for the value of a TypedProducer, which may be for another program.
func appendOutput[T any](codec Codec[T], dst []byte, v T) ([]byte, error) {
	if _, isJSON := codec.(jsonCodec[T]); isJSON {
		b, err := exactjson.MarshalOneWay(v)
		return append(dst, b...), err
	}
	return codec.Append(dst, v)
}

func (jsonCodec[T]) Decode(src []byte) (v T, err error) {
	err = exactjson.Unmarshal(src, &v)
	return v, err
}

// BinaryCodec encodes types that implement encoding.BinaryMarshaler, for example BinaryCodec[time.Time](). It saves a
// copy if the type also implements encoding.BinaryAppender.
func BinaryCodec[T any, P interface {
	*T
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}]() Codec[T] {
	return binaryCodec[T, P]{}
}

type binaryCodec[T any, P interface {
	*T
	encoding.BinaryMarshaler
	encoding.BinaryUnmarshaler
}] struct{}

func (binaryCodec[T, P]) Append(dst []byte, v T) ([]byte, error) {
	if a, ok := any(P(&v)).(encoding.BinaryAppender); ok {
		return a.AppendBinary(dst)
	}
	b, err := P(&v).MarshalBinary()
	return append(dst, b...), err
}

func (binaryCodec[T, P]) Decode(src []byte) (v T, err error) {
	err = P(&v).UnmarshalBinary(src)
	return v, err
}

// IntegerCodec encodes integers in 2, 4 or 8 bytes, big-endian (ShortSerializer, IntegerSerializer, LongSerializer).
func IntegerCodec[T ~int16 | ~int32 | ~int64 | ~uint16 | ~uint32 | ~uint64]() Codec[T] {
	return integerCodec[T]{int(reflect.TypeFor[T]().Size())}
}

type integerCodec[T ~int16 | ~int32 | ~int64 | ~uint16 | ~uint32 | ~uint64] struct{ size int }

func (c integerCodec[T]) Append(dst []byte, v T) ([]byte, error) {
	switch c.size {
	case 2:
		return binary.BigEndian.AppendUint16(dst, uint16(v)), nil
	case 4:
		return binary.BigEndian.AppendUint32(dst, uint32(v)), nil
	}
	return binary.BigEndian.AppendUint64(dst, uint64(v)), nil
}

func (c integerCodec[T]) Decode(src []byte) (T, error) {
	if len(src) != c.size {
		return 0, fmt.Errorf("%d bytes where an integer has %d", len(src), c.size)
	}
	switch c.size {
	case 2:
		return T(binary.BigEndian.Uint16(src)), nil
	case 4:
		return T(binary.BigEndian.Uint32(src)), nil
	}
	return T(binary.BigEndian.Uint64(src)), nil
}
