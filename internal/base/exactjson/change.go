package exactjson

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
)

// Marshal is Encode for a value that will be decoded into its type. It returns the errors of Loss, and ErrNotKept if the value would not
// decode, or not to an equal one. For a value of an interface type, pass its address.
//
// Equal allows for the zone of a time, nil in place of what is empty, and fields with the tag `json:"-"`. The content of an `any` comes
// back in the types of JSON, so only Loss judges it. A type that declares a decoder may change its value, but not lose it.
func Marshal(value any) ([]byte, error) {
	data, err := MarshalOneWay(value)
	if err == nil {
		err = Change(value, data)
	}
	if err != nil {
		return nil, err
	}
	return data, nil
}

// Change returns the errors that Marshal has beyond those of Loss. data is the JSON of value. It costs nothing for a plain type.
func Change(value any, data []byte) error {
	decoded, err := decodeAgain(value, data)
	switch {
	case asksForRetry(err): // the decoder cannot tell now
		return nil
	case err != nil:
		return fmt.Errorf("%w: it does not decode again: %w; %s", ErrNotKept, err, remedyFor(reflect.TypeOf(value)))
	case !decoded.IsValid():
		return nil
	}
	return new(comparison).compare(reflect.Indirect(reflect.ValueOf(value)), decoded, exactly)
}

// decodeAgain returns what data decodes to, behind the pointer if value is one. The result is not valid if the type is plain.
func decodeAgain(value any, data []byte) (reflect.Value, error) {
	v := reflect.Indirect(reflect.ValueOf(value))
	if !v.IsValid() || isPlain(v.Type()) {
		return reflect.Value{}, nil
	}
	decoded := reflect.New(v.Type())
	err := decodeSafely(func() error { return Unmarshal(data, decoded.Interface()) })
	return decoded.Elem(), err
}

// remedyFor says what may keep a type from decoding.
func remedyFor(t reflect.Type) string {
	remedy := "its marshalers and decoders must agree"
	visitTypes(t, func(t reflect.Type) (goesOn bool) {
		switch {
		case hasDecoder(t):
			return false
		case t.Kind() == reflect.Interface && t.NumMethod() > 0:
			remedy = fmt.Sprintf("JSON cannot choose a type for the interface %v, so use a concrete type, or give the struct around it an "+
				"UnmarshalJSON", t)
		case t.Kind() != reflect.Pointer && (use{t, true}).marshaler() != nil:
			remedy = fmt.Sprintf("give %v an UnmarshalJSON or an UnmarshalText that undoes its marshaler", t)
		case t.Kind() == reflect.Struct && plainLayoutOf(t).hiddenPointer != nil:
			remedy = fmt.Sprintf("JSON cannot set the embedded %v, so export that type, or embed it by value", plainLayoutOf(t).hiddenPointer)
		}
		return true
	})
	return remedy
}

// visitTypes calls visit once for a type, and for each type that JSON would decode inside it, unless visit reports false for the outer one.
func visitTypes(t reflect.Type, visit func(reflect.Type) (goesOn bool)) {
	isSeen := map[reflect.Type]bool{}
	for pending := []reflect.Type{t}; len(pending) > 0; pending = pending[1:] {
		t := pending[0]
		if isSeen[t] {
			continue
		}
		isSeen[t] = true
		if !visit(t) {
			continue
		}
		switch t.Kind() {
		case reflect.Map:
			pending = append(pending, t.Key(), t.Elem())
		case reflect.Pointer, reflect.Slice, reflect.Array:
			pending = append(pending, t.Elem())
		case reflect.Struct:
			for _, f := range plainLayoutOf(t).written {
				pending = append(pending, f.of)
			}
		}
	}
}

var plainTypes sync.Map

// isPlain reports whether each value of a type comes back equal, unless Loss finds something.
func isPlain(t reflect.Type) bool {
	return cached(&plainTypes, t, func(t reflect.Type) bool {
		arePlain := true
		visitTypes(t, func(t reflect.Type) (goesOn bool) {
			if t == timeType || t == rawType || t == numberType || isLossless(t) {
				return false
			}
			arePlain = arePlain && isPlainItself(t)
			return arePlain
		})
		return arePlain
	})
}

// isLossless reports whether a type is a common one whose methods are known to undo each other.
func isLossless(t reflect.Type) bool {
	return slices.Contains([]string{"net/netip.Addr", "uuid.UUID", "github.com/google/uuid.UUID"}, t.PkgPath()+"."+t.Name())
}

func isPlainItself(t reflect.Type) bool {
	switch {
	case t.Kind() == reflect.Pointer:
		return true
	case t.Kind() == reflect.Interface:
		return t.NumMethod() == 0
	case hasMethods(t):
		return false
	case t.Kind() == reflect.Map:
		key := t.Key()
		return !hasMethods(key) && (key.Kind() == reflect.String || (reflect.Int <= key.Kind() && key.Kind() <= reflect.Uintptr))
	case t.Kind() == reflect.Struct:
		l := plainLayoutOf(t)
		// A key of the fallback can have the name of a field.
		return l.hiddenPointer == nil && !l.hasFallback && !slices.ContainsFunc(l.written, field.mayOmitData)
	}
	return true
}

// mayOmitData reports whether omitzero asks an IsZero that comes from an embedded field, and so knows of no other field.
func (f field) mayOmitData() bool {
	t := pointee(f.of)
	return f.omitsZero && t.Kind() == reflect.Struct && use{t, true}.implements(zeroerType) && isPromoted(t, zeroerType)
}

// strictness says which differences count.
type strictness bool

const (
	exactly strictness = true
	// loosely is for the parts of a type that declares a decoder, which may fill in defaults or normalize. Only what has become empty counts.
	loosely strictness = false
)

// comparison compares a value with what its JSON has decoded to.
type comparison struct {
	onlyOwn bool // see OwnLoss

	inLibrary bool // the nearest named type around the place is not the program's own
	depth     int  // in pointers
	isSeen    map[pointer]bool
}

type pointer struct {
	to      reflect.Type
	address uintptr
}

// compare returns how got differs from sent, or nil.
func (c *comparison) compare(sent, got reflect.Value, how strictness) error {
	t := sent.Type()
	switch {
	case t.Kind() == reflect.Pointer:
		return c.comparePointers(sent, got, how)
	case t.Kind() == reflect.Interface:
		return c.compareInterfaces(sent, got)
	case t == timeType && sent.CanInterface():
		return c.judge(isSameTime(sent, got), sent, got, how)
	case t == rawType:
		return c.judge(isSameRaw(sent.Bytes(), got.Bytes()), sent, got, how)
	case t == numberType:
		return c.judge(sent.String() == "" || sent.String() == got.String(), sent, got, how)
	}
	if c.onlyOwn && (t.PkgPath() != "" || t.Kind() == reflect.Struct) {
		defer func(before bool) { c.inLibrary = before }(c.inLibrary)
		c.inLibrary = !isOwn(t)
	}

	hasMarshaler := layoutOf(use{t, sent.CanAddr()}).marshaler != nil
	switch declaresDecoder := declaresDecoder(t); {
	case declaresDecoder && hasMarshaler:
		return c.compareOpaque(sent, got)
	case declaresDecoder:
		how = loosely
	case hasMarshaler && !hasDecoder(t):
		how = exactly
	}

	switch t.Kind() {
	case reflect.Struct:
		return c.compareStructs(sent, got, how)
	case reflect.Slice, reflect.Array:
		return c.compareLists(sent, got, how)
	case reflect.Map:
		return c.compareMaps(sent, got, how)
	case reflect.Func:
		return c.judge(sent.IsNil() == got.IsNil(), sent, got, how)
	case reflect.String:
		if !c.onlyOwn && sent.String() != got.String() && !utf8.ValidString(sent.String()) {
			return ErrNotUTF8
		}
		return c.judge(sent.String() == got.String() || !utf8.ValidString(sent.String()), sent, got, how)
	}
	return c.judge(sent.Equal(got) || (sent.CanFloat() && isNaN(sent) && isNaN(got)), sent, got, how)
}

func isNaN(v reflect.Value) bool { return !v.Equal(v) }

// judge returns the error for a part that is not equal, if that counts.
func (c *comparison) judge(isEqual bool, sent, got reflect.Value, how strictness) error {
	switch {
	case isEqual || c.inLibrary:
		return nil
	case isEmpty(got):
		return fmt.Errorf("%w: a %v comes back empty; give its type a decoder that undoes its marshaler, or tag the field `json:\"-\"`",
			ErrNotKept, sent.Type())
	case how == exactly:
		return fmt.Errorf("%w: a %v comes back changed; give its type a decoder that undoes its marshaler", ErrNotKept, sent.Type())
	}
	return nil
}

// isSameTime allows for an offset with seconds, as zones had before standard time. JSON leaves those out.
func isSameTime(sent, got reflect.Value) bool {
	a, _ := reflect.TypeAssert[time.Time](sent)
	b, _ := reflect.TypeAssert[time.Time](got)
	return a.Equal(b) || a.Format(time.RFC3339Nano) == b.Format(time.RFC3339Nano)
}

// isSameRaw allows for a json.RawMessage with the tag embed, whose members JSON writes anew.
func isSameRaw(sent, got []byte) bool {
	return len(sent) == 0 || IsSame(bytes.TrimSpace(sent), got) || (len(got) == 0 && IsSame(sent, []byte("{}")))
}

func (c *comparison) comparePointers(sent, got reflect.Value, how strictness) error {
	if sent.IsNil() {
		return c.judge(got.IsNil() || isEmpty(got.Elem()), sent, got, how)
	}
	if got.IsNil() && isNull(sent) {
		return nil
	}

	// A marshaler can hide a cycle from JSON. To note each pointer would cost more than the comparison.
	const depthOfCycles = 100
	place := pointer{sent.Type(), sent.Pointer()}
	if c.isSeen[place] {
		return nil
	}
	if c.depth++; c.depth > depthOfCycles {
		if c.isSeen == nil {
			c.isSeen = map[pointer]bool{}
		}
		c.isSeen[place] = true
	}
	defer func() { c.depth-- }()

	if got.IsNil() { // as for an embedded struct whose fields are all omitted
		got = reflect.New(sent.Type().Elem())
	}
	return c.compare(sent.Elem(), got.Elem(), how)
}

func (c *comparison) compareInterfaces(sent, got reflect.Value) error {
	switch {
	case sent.IsNil():
		return nil
	case got.IsNil():
		return c.judge(isNull(sent), sent, got, loosely)
	case sent.NumMethod() > 0 && sent.Elem().Type() == got.Elem().Type(): // only a decoder can have filled it
		return c.compare(sent.Elem(), got.Elem(), loosely)
	}
	return nil
}

// compareOpaque compares values of a type that declares both directions. Only the type knows which of its forms are equal, such as 1.5 and
// 1.50, and it may round on purpose. So this finds a decoder that sets nothing, and a field that the program's methods forget.
func (c *comparison) compareOpaque(sent, got reflect.Value) error {
	isWrittenOtherwise := sync.OnceValue(func() bool { return !bytes.Equal(encodingOf(sent), encodingOf(got)) })
	if isEmpty(got) && !isEmpty(sent) && isWrittenOtherwise() {
		return c.judge(false, sent, got, loosely)
	}
	if sent.Kind() != reflect.Struct || !isOwn(sent.Type()) {
		return nil
	}
	for _, f := range partsOf(sent.Type()) {
		i := f.index[0]
		if !isEmpty(got.Field(i)) || isEmpty(sent.Field(i)) {
			continue
		}
		// An unexported field that the marshaler leaves out may be a cache.
		if isWrittenOtherwise() || (f.isExported && !isRounded(sent, i)) {
			if err := c.compareField(f, sent, got, loosely); err != nil {
				return err
			}
		}
	}
	return nil
}

// isRounded reports whether an exported field that has come back as zero is a number that the marshaler does write if it is large.
func isRounded(sent reflect.Value, field int) bool {
	if !sent.CanInterface() {
		return false
	}
	probe := reflect.New(sent.Type()).Elem()
	probe.Set(sent)
	switch number := probe.Field(field); {
	case number.CanInt():
		number.SetInt(math.MaxInt64 >> (65 - number.Type().Bits()))
	case number.CanUint():
		number.SetUint(math.MaxUint64 >> (66 - number.Type().Bits()))
	case number.CanFloat():
		number.SetFloat(1e9)
	}
	return !bytes.Equal(encodingOf(sent), encodingOf(probe))
}

func (c *comparison) compareStructs(sent, got reflect.Value, how strictness) error {
	for _, f := range partsOf(sent.Type()) {
		if err := c.compareField(f, sent, got, how); err != nil {
			return err
		}
	}
	return nil
}

// compareField compares a field of two structs.
func (c *comparison) compareField(f field, sent, got reflect.Value, how strictness) (err error) {
	a, b := sent.Field(f.index[0]), got.Field(f.index[0])
	switch {
	case f.omitsZero && isOmitted(a) && isEmpty(b) && !f.mayOmitData():
	case f.isExported || f.embedsStruct:
		err = c.compare(a, b, how)
	default: // only a decoder can have set it, and it may be a cache
		err = c.judge(isEmpty(a), a, b, loosely)
	}
	if err != nil {
		return fmt.Errorf("in %s of %v: %w", f.path, sent.Type(), err)
	}
	return nil
}

func (c *comparison) compareLists(sent, got reflect.Value, how strictness) error {
	if sent.Len() != got.Len() {
		return c.judge(false, sent, got, how)
	}
	if sent.Type() == reflect.TypeFor[[]byte]() {
		return c.judge(bytes.Equal(sent.Bytes(), got.Bytes()), sent, got, how)
	}
	for i := range sent.Len() {
		if err := c.compare(sent.Index(i), got.Index(i), how); err != nil {
			return err
		}
	}
	return nil
}

func (c *comparison) compareMaps(sent, got reflect.Value, how strictness) error {
	if sent.Len() != got.Len() {
		return c.judge(false, sent, got, how)
	}
	var keysByName map[string]reflect.Value // for keys that are equal without being identical, such as times
	for entries := sent.MapRange(); entries.Next(); {
		key := entries.Key()
		if !got.MapIndex(key).IsValid() {
			if keysByName == nil {
				keysByName = map[string]reflect.Value{}
				for _, other := range got.MapKeys() {
					keysByName[nameOfKey(other)] = other
				}
			}
			other, ok := keysByName[nameOfKey(key)]
			if !ok || !got.MapIndex(other).IsValid() {
				return c.judge(false, sent, got, how)
			}
			if err := c.compare(key, other, how); err != nil {
				return err
			}
			key = other
		}
		if err := c.compare(entries.Value(), got.MapIndex(key), how); err != nil {
			return err
		}
	}
	return nil
}

// nameOfKey returns a text that is the same for the keys to which JSON gives one name.
func nameOfKey(key reflect.Value) string {
	single := reflect.MakeMap(reflect.MapOf(key.Type(), reflect.TypeFor[bool]()))
	single.SetMapIndex(key, reflect.ValueOf(true))
	return string(encodingOf(single))
}

func isNull(v reflect.Value) bool { return string(encodingOf(v)) == "null" }

// encodingOf returns the JSON of a part, or nil. The part may be one that the application never encodes, such as a zero value.
func encodingOf(v reflect.Value) (data []byte) {
	if !v.CanInterface() {
		return nil
	}
	defer func() { _ = recover() }()
	data, _ = json.Marshal(settable(v).Addr().Interface())
	return data
}
