package exactjson

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"reflect"
	"sync"
)

// encoding/json has this option only on an Encoder, and a new one for each value costs as much as the work itself.
var noHTMLEscapes = json.JoinOptions(jsonv1.DefaultOptionsV1(), jsontext.EscapeForHTML(false))

// Encode is Marshal of encoding/json without the escapes for HTML. A json.RawMessage keeps its bytes, except for the white space around
// it, which no decoder returns.
func Encode(value any) (data []byte, err error) {
	if value != nil && contentOf(reflect.TypeOf(value)).mayHaveRaw {
		keeper := rawKeepers.Get().(*rawKeeper)
		data, err = keeper.encode(value)
		if len(data) <= maxPooledBuffer && err == nil {
			rawKeepers.Put(keeper)
		}
	} else {
		data, err = json.Marshal(value, noHTMLEscapes)
	}
	if err != nil {
		return nil, hideEncodedData(err)
	}
	return data, nil
}

// EncodeKey is Marshal of encoding/json, with the errors of Loss. A key chooses a partition, so it keeps the escapes for HTML, which
// other Go programs write too.
func EncodeKey(key any) ([]byte, error) {
	data, err := jsonv1.Marshal(key)
	if err != nil {
		return nil, hideEncodedData(err)
	}
	return data, Loss(key, data)
}

// rawKeeper encodes values that may have a json.RawMessage. The encoder would remove the spaces of one, so it gets a placeholder of one
// byte instead, which is replaced afterwards.
type rawKeeper struct {
	options json.Options
	encoder jsontext.Encoder
	output  bytes.Buffer
	raws    []placedRaw
}

type placedRaw struct {
	placeholder int // its offset in the output
	raw         []byte
}

const maxPooledBuffer = 64 << 10

var rawKeepers = sync.Pool{New: func() any {
	k := new(rawKeeper)
	k.options = json.JoinOptions(noHTMLEscapes, json.WithMarshalers(json.MarshalToFunc(k.setAside)))
	return k
}}

func (k *rawKeeper) setAside(encoder *jsontext.Encoder, raw jsontext.Value) error {
	// A MarshalJSONTo may pass the options on to an encoder of its own.
	if encoder != &k.encoder || !jsonv1.Valid(raw) {
		return errors.ErrUnsupported // the usual encoding then applies, with its errors
	}
	if kind, length := encoder.StackIndex(encoder.StackDepth()); kind == '{' && length%2 == 0 {
		return errors.ErrUnsupported // it is the key of a map
	}
	if err := encoder.WriteToken(jsontext.Int(0)); err != nil {
		return err
	}
	placeholder := int(encoder.OutputOffset()) - 1
	if encoder.StackDepth() == 0 { // a newline follows the whole value
		placeholder = 0
	}
	k.raws = append(k.raws, placedRaw{placeholder, bytes.TrimSpace(raw)})
	return nil
}

func (k *rawKeeper) encode(value any) ([]byte, error) {
	k.output.Reset()
	k.encoder.Reset(&k.output, k.options)
	if err := json.MarshalEncode(&k.encoder, value); err != nil {
		return nil, err
	}

	output := bytes.TrimSuffix(k.output.Bytes(), []byte("\n"))
	size := len(output)
	for _, r := range k.raws {
		size += len(r.raw) - 1
	}
	data := make([]byte, 0, size)
	from := 0
	for _, r := range k.raws {
		data = append(data, output[from:r.placeholder]...)
		data = append(data, r.raw...)
		from = r.placeholder + 1
	}
	clear(k.raws)
	k.raws = k.raws[:0]
	return append(data, output[from:]...), nil
}

// IsSame reports whether two values have the same bytes, or are JSON that differs only in escapes and spaces. Encoders differ in those.
func IsSame(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	formattedA, errA := jsontext.AppendFormat(nil, a)
	formattedB, errB := jsontext.AppendFormat(nil, b)
	return errA == nil && errB == nil && bytes.Equal(formattedA, formattedB)
}
