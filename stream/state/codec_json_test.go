package state_test

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/processor/fastjson"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type (
	namedText  string
	namedByte  byte
	namedList  []string
	namedFloat float64
)

func typesOf(values ...any) (types []reflect.Type) {
	for _, value := range values {
		types = append(types, reflect.TypeOf(value))
	}
	return types
}

var (
	keyTypes = typesOf("", "", "", namedText(""), 0, int8(0), int16(0), int32(0), int64(0), time.Second,
		uint(0), uint8(0), uint16(0), uint32(0), uint64(0), namedByte(0))
	leafTypes = append(typesOf(false, 0.0, namedFloat(0), namedList{}, epoch, event{}), keyTypes...)

	fieldNames = strings.Fields("k s id ID ask a-b _ 7 customer customer_id " + strings.Repeat("long", 30))
	oddTexts   = []string{"a", "A", " ", "!", `"`, `\`, "/", "<", "&", "\x00", "\b", "\f", "\n", "\x7f", "\xff", "\xed\xa0\x80", "\xe2\x80",
		"é", "\u2028", "\ufffd", "\U0001F600", "\u212a", "\u017f", "a text that is longer than a register"}
	oddFloats = []float64{math.Copysign(0, -1), 1e-6, 1e-7, 1e20, 1e21, 0.1, 19.99, math.MaxFloat32, 5e-324, math.NaN(), math.Inf(1)}
	oddJSON   = append(strings.Fields(`{ } [ ] {} [] , : null true "" "1" 0 -0 - + . e 1e2 1.0 1e999 256 -129 9223372036854775808 = Z 60
		21000000000000000000 9007199254740993.0001 \u \u006b \u0031 \ud800 \udc00 \n "other":[1,{"a":"\"]"}], "k":null, [1,null]`), oddTexts...)
)

// jsonMaker makes random types that fastjson may take, their values, and damaged JSON.
type jsonMaker struct{ *rand.Rand }

func oneOf[T any](m jsonMaker, choices ...T) T { return choices[m.IntN(len(choices))] }

func (m jsonMaker) makeType(depth int) reflect.Type {
	switch choice := m.IntN(5 + 2*depth*depth); choice {
	case 0:
		return reflect.PointerTo(m.makeType(depth + 1))
	case 1:
		element := m.makeType(depth + 1)
		return oneOf(m, reflect.SliceOf(element), reflect.ArrayOf(m.IntN(4), element))
	case 2:
		return reflect.MapOf(oneOf(m, keyTypes...), m.makeType(depth+1))
	case 3, 4:
		fields := make([]reflect.StructField, oneOf(m, 0, 1, 1, 2, 3, 5, 20/(1+depth), 70/(1+9*depth)))
		names := m.Perm(len(fieldNames))
		for i := range fields {
			tag := oneOf(m, "", "", ",omitempty", ",omitzero")
			if i < len(names)/2 {
				tag = oneOf(m, fieldNames[names[i]]+tag, fieldNames[names[i]]+tag, tag, tag, "-")
			}
			fields[i] = reflect.StructField{Name: fmt.Sprint("Sk", i), Tag: reflect.StructTag(`json:"` + tag + `"`)}
			fields[i].Type = m.makeType(depth + 1 + len(fields)/10)
		}
		return reflect.StructOf(fields)
	}
	return oneOf(m, leafTypes...)
}

// makeValue returns a pointer to a value.
func (m jsonMaker) makeValue(t reflect.Type) reflect.Value {
	pointer := reflect.New(t)
	v := pointer.Elem()
	switch {
	case m.IntN(5) == 0:
	case t == reflect.TypeOf(epoch):
		zone := oneOf(m, time.UTC, time.Local, time.FixedZone("", m.IntN(180_000)-90_000))
		at := time.Unix(m.Int64N(1<<38)>>m.IntN(8), oneOf(m, 0, 5e8, m.Int64N(1e9)))
		v.Set(reflect.ValueOf(oneOf(m, at, at, time.Time{}).In(zone)))
	case v.CanInt():
		v.SetInt(int64(m.Uint64()) >> m.IntN(64))
	case v.CanUint():
		v.SetUint(m.Uint64() >> m.IntN(64))
	case v.CanFloat():
		v.SetFloat(oneOf(m, oneOf(m, oddFloats...), m.NormFloat64(), float64(m.IntN(1e6))/100, math.Float64frombits(m.Uint64())))
	case t.Kind() == reflect.Bool:
		v.SetBool(true)
	case t.Kind() == reflect.String:
		for range m.IntN(4) {
			v.SetString(v.String() + oneOf(m, oddTexts...))
		}
	default:
		m.fillContainer(v)
	}
	return pointer
}

func (m jsonMaker) fillContainer(v reflect.Value) {
	switch t := v.Type(); t.Kind() {
	case reflect.Pointer:
		v.Set(m.makeValue(t.Elem()))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 0, 0))
		for range m.IntN(5) {
			v.Set(reflect.Append(v, m.makeValue(t.Elem()).Elem()))
		}
	case reflect.Array:
		for i := range v.Len() {
			v.Index(i).Set(m.makeValue(t.Elem()).Elem())
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		for range oneOf(m, 0, 1, 2, 3, 3, 14) {
			v.SetMapIndex(m.makeValue(t.Key()).Elem(), m.makeValue(t.Elem()).Elem())
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			field.Set(m.makeValue(field.Type()).Elem())
		}
	}
}

// damage changes JSON. other is that of another value of the type.
func (m jsonMaker) damage(encoded, other []byte) []byte {
	at := m.IntN(len(encoded))
	switch m.IntN(8) {
	case 0: // the fields repeat
		return slices.Concat(encoded[:len(encoded)-1], []byte(","), other[1:])
	case 1:
		return []byte(strings.NewReplacer("k", oneOf(m, "K", "\u212a", `\u006b`), "S", oneOf(m, "s", "\u017f")).Replace(string(encoded)))
	case 2, 3, 4: // a whole token
		at = bytes.LastIndexAny(encoded[:at], "{[:,") + 1
		end := at + max(bytes.IndexAny(encoded[at:], ":,]}"), 0)
		return slices.Concat(encoded[:at], []byte(oneOf(m, "null", oneOf(m, oddJSON...))), encoded[end:])
	}
	return slices.Concat(encoded[:at], []byte(oneOf(m, oddJSON...)), encoded[at+m.IntN(2):])
}

func compareDecoding(t *testing.T, of reflect.Type, encoded []byte) {
	got, want := reflect.New(of), reflect.New(of)
	lent := bytes.Clone(encoded)
	if !fastjson.Unmarshal(lent, got.Interface()) {
		kit.Eq(t, "a declined value is zero", got.Elem().IsZero(), true)
		return
	}
	kit.Eq(t, "the input", string(lent), string(encoded))
	clear(lent)
	if err := json.Unmarshal(encoded, want.Interface()); err != nil || !reflect.DeepEqual(got.Interface(), want.Interface()) {
		t.Fatalf("%q into %v:\n got %+v\nwant %+v, %v", encoded, of, got.Elem(), want.Elem(), err)
	}
}

// compareJSON compares the libraries on values of a random type, and on some text.
func compareJSON(t *testing.T, typeSeed uint16, valueSeed uint64, text []byte) {
	of := jsonMaker{rand.New(rand.NewPCG(uint64(typeSeed), 0))}.makeType(int(typeSeed % 2))
	compareDecoding(t, of, text)
	m := jsonMaker{rand.New(rand.NewPCG(valueSeed, 0))}
	last := []byte("{}")
	for range 3 {
		pointer := m.makeValue(of).Interface()
		want, err := exactjson.Encode(pointer)
		got, ok := fastjson.Marshal(pointer)
		if ok && (err != nil || !bytes.Equal(got, want)) {
			t.Fatalf("%v:\n got %s\nwant %s, %v", of, got, want, err)
		}
		if err != nil {
			continue
		}
		isAltered := bytes.Contains(want, []byte("ufffd")) || bytes.ContainsRune(want, 0xfffd)
		kit.Eq(t, "it is taken", ok, fastjson.IsPlain(of) && !isAltered)
		compareDecoding(t, of, want)
		for range 4 {
			damaged := m.damage(want, last)
			compareDecoding(t, of, damaged)
			compareDecoding(t, of, m.damage(damaged, want))
		}
		last = want
	}
}

// What fastjson does not decline, it does as encoding/json does.
func FuzzJSON(f *testing.F) {
	for i, text := range oddJSON {
		f.Add(uint16(i), uint64(i), []byte(text))
	}
	f.Fuzz(compareJSON)
}

// The same for further seeds.
func TestJSONOfRandomTypes(t *testing.T) {
	r := kit.Rand(t)
	for range kit.Size(200, 50_000) {
		compareJSON(t, uint16(r.Uint32()), r.Uint64(), nil)
	}
	for _, depth := range []int{9998, 9999, 10_000, 1_000_000} { // the limit of encoding/json
		compareDecoding(t, reflect.TypeFor[event](), []byte(`{"x":`+strings.Repeat("[", depth)+strings.Repeat("]", depth)+"}"))
	}
}

type (
	linked   struct{ Next *linked }
	optional int
	// These have the methods of encoding/json/v2.
	encodesTo   int
	decodesFrom int
)

func (encodesTo) MarshalJSONTo(*jsontext.Encoder) error        { return nil }
func (*decodesFrom) UnmarshalJSONFrom(*jsontext.Decoder) error { return nil }

func (o optional) IsZero() bool { return o < 0 }

// All that the comparison does not cover stays with encoding/json.
func TestTypesThatAreNotPlain(t *testing.T) {
	type quoted struct {
		N int `json:",string"`
	}
	kit.Eq(t, "an event is plain", fastjson.IsPlain(reflect.TypeFor[map[string][]*event]()), true)
	for _, of := range typesOf(json.Number(""), map[json.Number]int{}, json.RawMessage{}, []any{}, big.Int{}, halfExported{}, new(*int), linked{},
		optional(0), quoted{}, selfDecoding{}, struct{ event }{}, struct{ Ab, AB int }{}, struct{ Größe int }{}, map[time.Time]int{},
		float32(0), []byte{}, encodesTo(0), decodesFrom(0)) {
		kit.Eq(t, of.String(), fastjson.IsPlain(reflect.SliceOf(of)), false)
	}
}

// selfDecoding counts its calls, without a lock.
type selfDecoding struct{}

var selfDecodings int64

func (*selfDecoding) UnmarshalJSON([]byte) error {
	selfDecodings++
	return nil
}

// Behind a backlog, the application's code still runs for one record at a time, just before that is handled.
func TestUserCodeDoesNotRunAhead(t *testing.T) {
	onEngine(t, func(r *rig) {
		const count = 500
		r.sendMany(count, 1)
		selfDecodings = 0
		var times int64
		pause := func(offset, calls int64) error {
			time.Sleep(time.Microsecond) // all other goroutines finish meanwhile
			kit.Eq(r, "calls", calls, offset+1)
			return nil
		}
		r.start(func(p *state.Processor) {
			input := state.Input[struct{ N selfDecoding }]{Topic: events.Topic}
			input.Handle(p, func(_ ctxType, _ *state.Tx, in state.Record[struct{ N selfDecoding }]) error {
				return pause(in.Offset, selfDecodings)
			})
		})
		r.settle()
		r.config.Name = "timed"
		r.start(func(p *state.Processor) {
			input := state.Input[event]{Topic: events.Topic, Time: func(event) time.Time {
				times++
				return epoch
			}}
			input.Handle(p, func(_ ctxType, _ *state.Tx, in record) error { return pause(in.Offset, times) })
		})
		r.settle()
		kit.Eq(r, "all calls", selfDecodings+times, 2*count)
	})
}

// Among records that are decoded ahead, a retry gets a fresh value, and a dead letter has the error of encoding/json.
func TestFailuresBehindABacklog(t *testing.T) {
	onEngine(t, func(r *rig) {
		records := slices.Repeat([]stream.Record{{Value: []byte("[1]")}}, 300)
		records[200].Value = []byte(`[1,"x"]`)
		records[201].Value = nil
		streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
		hasFailed := map[int64]bool{}
		p := r.start(func(p *state.Processor) {
			state.Input[[]int64]{Topic: events.Topic}.Handle(p, func(ctx ctxType, tx *state.Tx, in state.Record[[]int64]) error {
				if in.IsTombstone {
					return nil
				}
				if in.Offset%150 == 0 && !hasFailed[in.Offset] {
					hasFailed[in.Offset] = true
					in.Value[0] = 1000
					return errBroken
				}
				return addToSum(ctx, tx, record{Key: "k", Value: event{N: in.Value[0]}})
			})
		})
		r.settle()
		p.wantSums("k:298")
		kit.Contains(r, errorHeader(r.read("p.dead")[0], "message"), "cannot unmarshal string into [] of type int64")
	})
}
