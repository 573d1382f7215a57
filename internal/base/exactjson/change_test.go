package exactjson

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"image"
	"log/slog"
	"math/big"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/url"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// These have a marshaler and no decoder.
type (
	money    struct{ cents int }
	price    struct{ cents int }
	color    int
	appended int
	secret   string
	shouted  string // as a key, it is written without its method
	verbose  struct{ N int }
)

func (m money) MarshalJSON() ([]byte, error)             { return json.Marshal(m.cents) }
func (p price) MarshalJSON() ([]byte, error)             { return json.Marshal(map[string]int{"cents": p.cents}) }
func (c color) MarshalText() ([]byte, error)             { return fmt.Append(nil, "color ", int(c)), nil }
func (a appended) AppendText(dst []byte) ([]byte, error) { return fmt.Append(dst, "#", int(a)), nil }
func (secret) MarshalJSON() ([]byte, error)              { return []byte(`"***"`), nil }
func (s shouted) MarshalText() ([]byte, error)           { return []byte(strings.ToUpper(string(s))), nil }

func (v verbose) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]int{"N": v.N, "Twice": 2 * v.N})
}

// These have a decoder.
type (
	parsed    int                // only from text
	byPointer struct{ n int }    // both methods need an address
	deaf      struct{ n int }    // its decoder has no pointer
	forgetful struct{ A, B int } // both methods forget B
	defaulted struct {
		Retries int
		Mail    string
		Price   price
	}
	Reader struct{ N int } // a struct that embeds it has its decoder
)

func (p *parsed) UnmarshalText(text []byte) error {
	n, err := strconv.Atoi(string(text))
	*p = parsed(n)
	return err
}

func (b *byPointer) MarshalJSON() ([]byte, error)    { return json.Marshal(b.n) }
func (b *byPointer) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &b.n) }
func (d deaf) MarshalJSON() ([]byte, error)          { return json.Marshal(d.n) }
func (d deaf) UnmarshalJSON(data []byte) error       { return json.Unmarshal(data, &d.n) }
func (f forgetful) MarshalJSON() ([]byte, error)     { return json.Marshal(f.A) }
func (f *forgetful) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &f.A) }

func (d *defaulted) UnmarshalJSON(data []byte) error {
	type plain defaulted
	err := json.Unmarshal(data, (*plain)(d))
	d.Retries = cmp.Or(d.Retries, 3)
	d.Mail = strings.ToLower(d.Mail)
	return err
}

func (r *Reader) UnmarshalJSON(data []byte) error {
	type plain Reader
	return json.Unmarshal(data, (*plain)(r))
}

// These embed in ways that reflect.StructOf cannot.
type (
	behindPointer struct{ *user }
	byValue       struct{ user }
	namedHidden   struct {
		//lint:ignore U1000 only JSON looks at it
		money `json:"money"`
		//lint:ignore U1000 only JSON looks at it
		price // so that neither marshaler is promoted
	}
	besideReader struct {
		Reader
		Count int
	}
	Deepest struct{ X int }
	Middle  struct {
		Deepest
		Y int
	}
	Left    struct{ Middle }
	Right   struct{ Middle }
	diamond struct {
		Left
		Right
	}
	inlined struct {
		ID   int
		User user `json:",embed"`
	}
	withRest struct {
		ID   int
		Rest map[string]any `json:",embed"`
	}
)

// seconds rounds on purpose, as the times of many protocols do.
type seconds struct{ time.Time }

func (s seconds) MarshalJSON() ([]byte, error) { return json.Marshal(s.Unix()) }

func (s *seconds) UnmarshalJSON(data []byte) error {
	var unix int64
	err := json.Unmarshal(data, &unix)
	s.Time = time.Unix(unix, 0)
	return err
}

// family has a cycle that its marshaler hides.
type family struct {
	Parent   *family
	Children []*family
}

func (f *family) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]any{"Children": f.Children})
}

// A value that would not come back is refused with a remedy. It may still go to another program.
func TestMarshalRefusesWhatDoesNotComeBack(t *testing.T) {
	parent := new(family)
	parent.Children = []*family{{Parent: parent}, {Parent: parent}}
	for _, c := range []struct {
		value any
		want  string
	}{
		{money{500}, "give exactjson.money an UnmarshalJSON"},
		{[]price{{500}}, "in cents of exactjson.price: "},
		{struct{ Color color }{}, "string into Color of type exactjson.color"},
		{map[color]int{1: 1}, "give exactjson.color an"},
		{appended(1), "give exactjson.appended an"},
		{secret("a"), "secret comes back changed"},
		{parsed(1), "does not decode again"},
		{deaf{1}, "deaf comes back empty"},
		{forgetful{1, 2}, "in B of exactjson.forgetful"},
		{defaulted{Price: price{1}}, "in cents of"},
		{struct{ S fmt.Stringer }{time.Second}, "a type for the interface fmt.Stringer"},
		{new(fmt.Stringer(time.Second)), "a type for the interface fmt.Stringer"},
		{behindPointer{&user{1}}, "cannot set the embedded *exactjson.user"},
		{besideReader{Count: 1}, "in Count of"},
		{withRest{1, map[string]any{"id": 2}}, "in ID of"},
		{struct{ *time.Time }{new(time.Now())}, "does not decode again"},
		{parent, "in Parent of"},
		{struct {
			At stamped `json:",omitzero"`
		}{stamped{Count: 1}}, "in Count of"},
	} {
		_, err := Marshal(c.value)
		kit.Says(t, err, ErrNotKept, c.want)
		kit.Must(MarshalOneWay(c.value))(t)
	}
	_, err := Marshal(inlined{1, user{2}})
	kit.Says(t, err, ErrNotKept, "field User.ID ")
}

// Values are judged, and not types. A type that declares its decoder may normalize.
func TestMarshalAcceptsWhatComesBack(t *testing.T) {
	now := time.Now()
	for _, value := range []any{
		verbose{1}, price{}, struct{ S fmt.Stringer }{}, behindPointer{}, struct{ Color *color }{}, map[shouted]int{"a": 1},
		struct {
			Color color `json:",omitzero"`
		}{},
		defaulted{Mail: "Ann"}, seconds{now}, &byPointer{1}, withRest{1, map[string]any{"a": 2}}, &family{Children: []*family{{}}},
		net.IPv4(1, 2, 3, 4).To4(), big.NewFloat(0.1), big.NewRat(4, 2), new(big.Rat), regexp.MustCompile("a+"), slog.LevelWarn,
		map[time.Time]netip.Addr{now: {}, now.In(time.FixedZone("", 1800)): netip.IPv6Loopback()},
		struct {
			Level slog.Level
			At    time.Time
			Raw   json.RawMessage
			N     json.Number
			List  *[]int
			Any   any
		}{At: time.Time{}.In(time.FixedZone("LMT", 3208)), List: new([]int), Any: []any{user{1}, color(1), now}},
	} {
		if _, err := Marshal(value); err != nil {
			t.Errorf("%T: %v", value, err)
		}
	}
}

func TestPlainTypesPayNothing(t *testing.T) {
	kit.CountsExactAllocations(t)
	value := &struct {
		user
		At    time.Time
		Lines []map[string]*tree
		Raw   json.RawMessage
		Extra any
	}{At: time.Now(), Extra: 1.0}
	data := kit.Must(Encode(value))(t)
	kit.Eq(t, "allocations", testing.AllocsPerRun(100, func() { _ = cmp.Or(Loss(value, data), Change(value, data)) }), 0)
}

// Only a loss in the program's own type counts, wherever that is.
func TestOwnLoss(t *testing.T) {
	library := url.URL{User: url.User("ann")}
	type answer struct {
		From  url.URL
		Level slog.Level
		Text  string
		Price price
		Own   any
		n     int
	}
	for i, c := range []struct {
		value any
		isOwn bool
	}{
		{&library, false},
		{&answer{From: library, Text: "\xff"}, false},
		{&answer{Own: image.NewUniform(nil)}, false},
		{money{1}, false},
		{&answer{From: library, n: 1}, true},
		{&answer{From: library, Price: price{1}}, true},
		{&answer{From: library, Own: partial{sum: 1}}, true},
		{struct{ n int }{1}, true},
	} {
		err := OwnLoss(c.value, kit.Must(Encode(c.value))(t))
		kit.Eq(t, fmt.Sprint("case ", i, ": ", err), err != nil, c.isOwn)
	}

	modules := map[string]bool{"example.com/shop": true, "example.com/shop/sdk": false}
	for path, want := range map[string]bool{
		"main": true, "example.com/shop": true, "example.com/shop_test": true, "example.com/shop/cart": true,
		"example.com/shop/sdk/api": false, "example.com/shopping": false, "net/url": false,
	} {
		kit.Eq(t, path, isOwnPackage(path, modules), want)
	}
}

// maker makes random types, and values of them.
type maker struct{ *rand.Rand }

func oneOf[T any](m maker, choices ...T) T { return choices[m.IntN(len(choices))] }

func typesOf(values ...any) (types []reflect.Type) {
	for _, value := range values {
		types = append(types, reflect.TypeOf(value))
	}
	return types
}

// A type that changes its value on purpose is not among these, since equalValues could not know.
var (
	keyTypes   = typesOf("", "", "", 0, uint8(0), 0.0, color(0), shouted(""), parsed(0), slog.Level(0), secret(""), new(int))
	plainLeafs = append(typesOf(0, 0, "", false, float32(0), []byte{}, time.Second, time.Time{}, json.RawMessage{}, json.Number(""),
		struct{}{}, byValue{}), reflect.TypeFor[any]())
	oddLeafs = append(typesOf(money{}, price{}, color(0), appended(0), secret(""), shouted(""), verbose{}, parsed(0), byPointer{}, deaf{},
		forgetful{}, slog.Level(0), partial{}, stamped{}, behindPointer{}, namedHidden{}, besideReader{}, diamond{}, inlined{}, withRest{}),
		reflect.TypeFor[fmt.Stringer]())

	tagNames   = []string{"", "", "", "", "", "A", "B", "a", "ID", "-", "€", "A'x", "'A'", "B x\\", "\xff"}
	tagOptions = []string{"", "", "", "", ",embed", ",embed", ",omitzero", ",omitempty", ",string", ",embed,omitzero", ",embed:x",
		",case:strict", ",inline", ","}
)

func (m maker) makeType(depth int) reflect.Type {
	switch m.IntN(6 + 3*depth*depth) {
	case 0:
		return reflect.PointerTo(m.makeType(depth + 1))
	case 1:
		element := m.makeType(depth + 1)
		return oneOf(m, reflect.SliceOf(element), reflect.ArrayOf(m.IntN(3), element))
	case 2:
		return reflect.MapOf(oneOf(m, keyTypes...), m.makeType(depth+1))
	case 3, 4, 5:
		return m.makeStruct(depth)
	}
	return oneOf(m, oneOf(m, plainLeafs, plainLeafs, plainLeafs, oddLeafs)...)
}

func (m maker) makeStruct(depth int) reflect.Type {
	names := []string{"A", "B", "ID", "X", "hidden"}
	var fields []reflect.StructField
	for _, i := range m.Perm(len(names))[:1+m.IntN(3)] {
		f := reflect.StructField{Name: names[i], Type: m.makeType(depth + 1)}
		f.Tag = reflect.StructTag(fmt.Sprintf("json:%q", oneOf(m, tagNames...)+oneOf(m, tagOptions...)))
		if f.Name == "hidden" {
			f.PkgPath = reflect.TypeFor[maker]().PkgPath()
		} else if depth < 3 && m.IntN(3) == 0 {
			f.Type = m.makeStruct(depth + 1)
			f.Anonymous = m.IntN(2) == 0
			if !f.Anonymous && m.IntN(2) == 0 {
				f.Type = reflect.PointerTo(f.Type)
			}
		}
		fields = append(fields, f)
	}
	return reflect.StructOf(fields)
}

// unlocked lets the test read and set a field that is not exported.
func unlocked(v reflect.Value) reflect.Value {
	return reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem()
}

func (m maker) makeValue(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	text := oneOf(m, "a", "A", "ID", "id", "null", "<&>", "1", "\ufffd", "a\xff")
	switch {
	case m.IntN(3) == 0:
	case t == timeType:
		v.Set(reflect.ValueOf(time.Unix(m.Int64N(1<<32), m.Int64N(1e9)).In(time.FixedZone("", 900*m.IntN(9)))))
	case t == rawType:
		v.SetBytes([]byte(oneOf(m, `{"k":"<&>"}`, "{\"k\":[1,\n 2]}", "{\"A\":1}", `[ 1e999 ]`, "\"\u2028\"")))
	case t == numberType:
		v.SetString(oneOf(m, "1", "1.50", "1e999"))
	case t == reflect.TypeFor[any]():
		v.Set(reflect.ValueOf(oneOf[any](m, text, 1.5, int64(1<<53+1), json.Number("1e999"), []any{true, nil}, map[string]any{text: 1.0})))
	case t.Kind() == reflect.Interface:
		v.Set(reflect.ValueOf(time.Second))
	case v.CanInt():
		v.SetInt(m.Int64N(5) - 1)
	case v.CanUint():
		v.SetUint(m.Uint64N(5))
	case v.CanFloat():
		v.SetFloat(m.NormFloat64())
	case t.Kind() == reflect.Bool:
		v.SetBool(true)
	case t.Kind() == reflect.String:
		v.SetString(text)
	default:
		m.fill(v)
	}
	return v
}

func (m maker) fill(v reflect.Value) {
	switch t := v.Type(); t.Kind() {
	case reflect.Pointer:
		v.Set(m.makeValue(t.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, 0, 0))
		for range m.IntN(3) {
			v.Set(reflect.Append(v, m.makeValue(t.Elem())))
		}
	case reflect.Array:
		for i := range v.Len() {
			v.Index(i).Set(m.makeValue(t.Elem()))
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		for range m.IntN(3) {
			v.SetMapIndex(m.makeValue(t.Key()), m.makeValue(t.Elem()))
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			unlocked(field).Set(m.makeValue(field.Type()))
		}
	}
}

// equalValues is the definition of equal. It knows nothing of the rules of encoding/json, and shares no code with comparison.
func equalValues(a, b reflect.Value) bool {
	a, b = settable(a), settable(b)
	switch t := a.Type(); {
	case t == timeType:
		return a.Interface().(time.Time).Equal(b.Interface().(time.Time))
	case t == rawType:
		return cmp.Or(string(a.Bytes()), "null") == cmp.Or(string(b.Bytes()), "null")
	case t == numberType:
		return cmp.Or(a.String(), "0") == cmp.Or(b.String(), "0")
	case t.Kind() == reflect.Pointer:
		zero := reflect.New(t.Elem())
		return (a.IsNil() && b.IsNil()) || equalValues(cmp.Or(nonNil(a), zero).Elem(), cmp.Or(nonNil(b), zero).Elem())
	case t.Kind() == reflect.Struct:
		for f := range t.Fields() {
			inA, inB := unlocked(a.Field(f.Index[0])), unlocked(b.Field(f.Index[0]))
			if strings.Contains(f.Tag.Get("json"), ",embed") && pointee(f.Type) == rawType { // it is stored as members, without its spaces
				inA, inB = reflect.ValueOf(string(encodingOf(inA))), reflect.ValueOf(string(encodingOf(inB)))
			}
			if f.Tag.Get("json") != "-" && !equalValues(inA, inB) {
				return false
			}
		}
		return true
	case t.Kind() == reflect.Slice || t.Kind() == reflect.Array:
		isEqual := a.Len() == b.Len()
		for i := 0; isEqual && i < a.Len(); i++ {
			isEqual = equalValues(a.Index(i), b.Index(i))
		}
		return isEqual
	case t.Kind() == reflect.Map:
		matches := 0
		for keyA, valueA := range a.Seq2() {
			for keyB, valueB := range b.Seq2() {
				if equalValues(keyA, keyB) && equalValues(valueA, valueB) {
					matches++
					break
				}
			}
		}
		return matches == a.Len() && matches == b.Len()
	}
	return reflect.DeepEqual(a.Interface(), b.Interface())
}

func nonNil(pointer reflect.Value) reflect.Value {
	if pointer.IsNil() {
		return reflect.Value{}
	}
	return pointer
}

// Whatever Marshal accepts decodes to an equal value, by value and by pointer.
func TestAcceptedValuesComeBack(t *testing.T) {
	m := maker{kit.Rand(t)}
	var accepted, refused int
	for range kit.Rounds(1000, 20_000) {
		of := m.makeType(m.IntN(2))
		for range 6 {
			sent := m.makeValue(of)
			value := sent.Addr().Interface()
			if of.Kind() != reflect.Interface && m.IntN(2) == 0 {
				value = sent.Interface()
			}
			data, err := Marshal(value)
			if errors.Is(err, ErrNotKept) {
				refused++
			}
			if err != nil {
				continue
			}
			accepted++
			got := reflect.New(of)
			if err := Unmarshal(data, got.Interface()); err != nil || !equalValues(sent, got.Elem()) {
				t.Fatalf("%#v\nis accepted as %s, which gives\n%#v, %v", sent, data, got.Elem(), err)
			}
		}
	}
	t.Logf("%d values were accepted, and %d refused", accepted, refused)
	kit.Eq(t, "most values are accepted", accepted >= refused, true)
}

// The model has the very names that encoding/json writes, so that the guard of renames judges by them.
func TestModelHasTheNamesOfTheEncoder(t *testing.T) {
	m := maker{kit.Rand(t)}
	for range kit.Rounds(1000, 20_000) {
		of := m.makeStruct(0)
		v := m.makeValue(of)
		var object map[string]json.RawMessage
		data, err := json.Marshal(v.Addr().Interface())
		if l := plainLayoutOf(of); err != nil || l.hasFallback {
			continue
		}
		kit.Check(t, json.Unmarshal(data, &object))
		for _, f := range plainLayoutOf(of).written {
			if _, isWritten := object[f.name]; !isWritten && !f.omitsZero && !f.omitsEmpty && !f.isBehindPointer {
				t.Fatalf("%v gives %s, without %q", of, data, f.name)
			}
			delete(object, f.name)
		}
		if len(object) > 0 {
			t.Fatalf("%v gives %s, and the model lacks %s", of, data, object)
		}
	}
}

// inSeconds rounds its exported field, and its decoder drops the cents that its marshaler writes.
type inSeconds struct {
	Took  time.Duration
	Name  string
	cents int
}

func (s inSeconds) MarshalJSON() ([]byte, error) {
	return json.Marshal([]any{int64(s.Took / time.Second), s.Name, s.cents})
}

func (s *inSeconds) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, &[]any{&s.Took, &s.Name})
	s.Took *= time.Second
	return err
}

// A number that is rounded to zero passes like any other rounded one. A private field does not, if only the decoder drops it.
func TestMarshalOfAPairOfMethods(t *testing.T) {
	for _, took := range []time.Duration{400 * time.Millisecond, 1400 * time.Millisecond} {
		kit.Must(Marshal(inSeconds{Took: took, Name: "a"}))(t)
	}
	_, err := Marshal(inSeconds{Name: "a", cents: 500})
	kit.Says(t, err, ErrNotKept, "in cents of")
}
