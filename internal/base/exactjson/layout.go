package exactjson

import (
	"cmp"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

var (
	jsonMarshalerTo     = reflect.TypeFor[jsonv2.MarshalerTo]()
	jsonMarshaler       = reflect.TypeFor[json.Marshaler]()
	textAppender        = reflect.TypeFor[encoding.TextAppender]()
	textMarshaler       = reflect.TypeFor[encoding.TextMarshaler]()
	jsonUnmarshalerFrom = reflect.TypeFor[jsonv2.UnmarshalerFrom]()
	jsonUnmarshaler     = reflect.TypeFor[json.Unmarshaler]()
	textUnmarshaler     = reflect.TypeFor[encoding.TextUnmarshaler]()
	zeroerType          = reflect.TypeFor[zeroer]()

	// These are in the order in which encoding/json prefers them.
	marshalers = []reflect.Type{jsonMarshalerTo, jsonMarshaler, textAppender, textMarshaler}
	decoders   = []reflect.Type{jsonUnmarshalerFrom, jsonUnmarshaler, textUnmarshaler}

	timeType   = reflect.TypeFor[time.Time]()
	rawType    = reflect.TypeFor[json.RawMessage]()
	numberType = reflect.TypeFor[json.Number]()
)

// cached returns compute(key), which it keeps in results. All keys come from the program's types, so their number is bounded.
func cached[K comparable, V any](results *sync.Map, key K, compute func(K) V) V {
	result, ok := results.Load(key)
	if !ok {
		result, _ = results.LoadOrStore(key, compute(key))
	}
	return result.(V)
}

// use is a type in a place of a value. Only a value with an address has the methods of its pointer.
type use struct {
	of         reflect.Type
	hasAddress bool
}

// marshaler returns the interface through which JSON encodes the type, or nil.
func (u use) marshaler() reflect.Type {
	for _, marshaler := range marshalers {
		if u.implements(marshaler) {
			return marshaler
		}
	}
	return nil
}

func (u use) implements(methods reflect.Type) bool {
	return u.of.Implements(methods) || (u.hasAddress && reflect.PointerTo(u.of).Implements(methods))
}

// hasDecoder reports whether JSON leaves the decoding of a type to a method of its pointer, which may read text.
func hasDecoder(t reflect.Type) bool { return slices.ContainsFunc(decoders, use{t, true}.implements) }

func hasMethods(t reflect.Type) bool { return hasDecoder(t) || use{t, true}.marshaler() != nil }

var declaredDecoders sync.Map

// declaresDecoder reports whether a type has a decoder that it has not got from an embedded field, which would know of no other field.
func declaresDecoder(t reflect.Type) bool {
	return cached(&declaredDecoders, t, func(t reflect.Type) bool {
		i := slices.IndexFunc(decoders, use{t, true}.implements)
		return i >= 0 && (t.Kind() != reflect.Struct || !isPromoted(t, decoders[i]))
	})
}

// layout says how JSON writes a type that is no pointer and no interface.
type layout struct {
	marshaler reflect.Type // nil if the type has none
	// written has the fields of a struct without a marshaler, with those of its embedded structs.
	written []field
	dropped []field

	hasFallback   bool         // among written
	hiddenPointer reflect.Type // an embedded pointer that is not exported, so that JSON cannot set it; or nil
}

type field struct {
	of    reflect.Type
	owner reflect.Type // the struct that declares it
	name  string       // in JSON
	path  string       // in Go, such as Base.ID
	index []int
	loss  error // says why a field is dropped, and what to do about it

	isExported, holdsData   bool
	isNamedByTag, omitsZero bool
	omitsEmpty              bool
	embedsStruct            bool // by the rules of Go
	isInlined               bool // it is embedded by the rules of JSON, if its type allows that
	isFallback              bool // an inlined map or json.RawMessage, which gets all names that no field has
	isBehindPointer         bool // to an embedded struct
}

var layouts sync.Map

func layoutOf(u use) *layout { return cached(&layouts, u, newLayout) }

func newLayout(u use) *layout {
	l := &layout{marshaler: u.marshaler()}
	switch {
	case u.of.Kind() != reflect.Struct:
	case l.marshaler != nil:
		l.dropBesideMarshaler(field{of: u.of}, nil)
	default:
		*l = *plainLayoutOf(u.of)
		if (use{u.of, true}).marshaler() != nil {
			l.dropped = slices.Clone(l.dropped)
			for i := range l.dropped {
				l.dropped[i].loss = fmt.Errorf("JSON drops fields of %v, whose marshaler needs a pointer here; use *%v", u.of, u.of)
			}
		}
	}
	return l
}

var readFields, plainLayouts, declaredFields sync.Map

// fieldsOf returns the fields of a struct into which JSON reads data, unless the struct decodes itself. A marshaler does not change them.
func fieldsOf(t reflect.Type) []field {
	return cached(&readFields, t, func(t reflect.Type) []field {
		return slices.DeleteFunc(slices.Clone(plainLayoutOf(t).written), func(f field) bool { return !f.holdsData })
	})
}

// indexOfName returns the field into which JSON reads a name, or -1. It prefers the exact name, and otherwise reads a name in any case.
func indexOfName(fields []field, name string) int {
	if i := slices.IndexFunc(fields, func(f field) bool { return !f.isFallback && f.name == name }); i >= 0 {
		return i
	}
	return slices.IndexFunc(fields, func(f field) bool { return !f.isFallback && strings.EqualFold(f.name, name) })
}

// partsOf returns the fields that a struct declares, if they hold data.
func partsOf(t reflect.Type) []field {
	return cached(&declaredFields, t, func(t reflect.Type) (parts []field) {
		for declared := range t.Fields() {
			if f := (field{of: t}).child(declared); f.holdsData {
				parts = append(parts, f)
			}
		}
		return parts
	})
}

// plainLayoutOf returns the layout of a struct as if it had no marshaler.
func plainLayoutOf(t reflect.Type) *layout {
	return cached(&plainLayouts, t, func(t reflect.Type) *layout {
		l := &layout{}
		l.addFields(t)
		l.dropRivals(t)
		l.hasFallback = slices.ContainsFunc(l.written, func(f field) bool { return f.isFallback })
		return l
	})
}

// dropBesideMarshaler notes the other fields of a struct that has its marshaler from an embedded field, which knows nothing of them.
// parent is the struct itself or such a field, and enclosing has the structs above it.
func (l *layout) dropBesideMarshaler(parent field, enclosing []reflect.Type) {
	t := pointee(parent.of)
	if t.Kind() != reflect.Struct || slices.Contains(enclosing, t) {
		return
	}
	fields := slices.Collect(t.Fields())
	source := slices.IndexFunc(fields, func(f reflect.StructField) bool { return f.Anonymous && use{f.Type, true}.implements(l.marshaler) })
	if source < 0 || !isPromoted(t, l.marshaler) {
		return
	}
	for i, declared := range fields {
		if i != source {
			l.drop(parent.child(declared), fmt.Errorf("JSON drops the field %s of %v, since the marshaler of the embedded %v encodes the "+
				"whole struct; give the embedded field a name", declared.Name, t, fields[source].Type))
		}
	}
	l.dropBesideMarshaler(parent.child(fields[source]), append(enclosing, t))
}

// isPromoted reports whether a struct has the method of an interface, and does not declare it. Reflection does not tell, but the compiler
// makes a wrapper for a promoted method, and that has no source file.
func isPromoted(t, methods reflect.Type) bool {
	if !t.Implements(methods) {
		t = reflect.PointerTo(t)
	}
	// With a name that is not a constant, the linker would keep all methods of the program.
	var method reflect.Method
	var ok bool
	switch methods {
	case jsonMarshalerTo:
		method, ok = t.MethodByName("MarshalJSONTo")
	case jsonMarshaler:
		method, ok = t.MethodByName("MarshalJSON")
	case textAppender:
		method, ok = t.MethodByName("AppendText")
	case textMarshaler:
		method, ok = t.MethodByName("MarshalText")
	case jsonUnmarshalerFrom:
		method, ok = t.MethodByName("UnmarshalJSONFrom")
	case jsonUnmarshaler:
		method, ok = t.MethodByName("UnmarshalJSON")
	case textUnmarshaler:
		method, ok = t.MethodByName("UnmarshalText")
	case zeroerType:
		method, ok = t.MethodByName("IsZero")
	}
	if !ok {
		return false
	}
	entry := method.Func.Pointer()
	file, _ := runtime.FuncForPC(entry).FileLine(entry)
	return file == "<autogenerated>"
}

func pointee(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// holdsData reports whether a field of a struct is a part of its value, which JSON must not drop.
func holdsData(owner reflect.Type, f reflect.StructField) bool {
	return f.Name != "_" && f.Type.Size() > 0 && f.Tag.Get("json") != "-" && !isLock(f.Type) && !isProtobufState(owner, f)
}

func isLock(t reflect.Type) bool {
	return pointee(t) == reflect.TypeFor[sync.Mutex]() || pointee(t) == reflect.TypeFor[sync.RWMutex]()
}

// isProtobufState reports whether a field is one in which a protobuf message keeps its own books. The messages of the opaque API hide
// their data in further fields, so the message as a whole is not exempt.
func isProtobufState(owner reflect.Type, f reflect.StructField) bool {
	_, isMessage := reflect.PointerTo(owner).MethodByName("ProtoReflect")
	return isMessage && slices.Contains([]string{"state", "sizeCache", "unknownFields", "extensionFields", "weakFields"}, f.Name)
}

// addFields adds the fields of a struct and of those that it embeds, the shallowest first.
func (l *layout) addFields(root reflect.Type) {
	// If a struct is embedded more than once, JSON follows only the first to the structs that it embeds in turn.
	type embedded struct {
		field
		isFirst bool
	}
	isSeen := map[reflect.Type]bool{root: true}
	for pending := []embedded{{field{of: root}, true}}; len(pending) > 0; pending = pending[1:] {
		parent := pending[0]
		for declared := range pointee(parent.of).Fields() {
			f := parent.child(declared)
			inner := embeddedType(f.of)
			if f.embedsStruct && !f.isExported && f.of != inner && declared.Tag.Get("json") != "-" {
				l.hiddenPointer = f.of
			}
			switch {
			case declared.Tag.Get("json") == "-" || (declared.Anonymous && isLock(f.of) && !f.isNamedByTag):
			case !f.isExported && !f.embedsStruct:
				l.drop(f, lossOf(root, f, "which is not exported; export it"))
			case f.isInlined && inner.Kind() == reflect.Struct:
				if parent.isFirst {
					pending = append(pending, embedded{f, !isSeen[inner]})
				} else {
					l.drop(f, lossOf(root, f, "since the struct around it is embedded twice; give one a name"))
				}
				isSeen[inner] = true
			case !f.isExported && (hasMethods(inner) || (f.omitsZero && use{inner, true}.implements(zeroerType))):
				l.drop(f, lossOf(root, f, "whose methods it cannot call; export it"))
			default:
				isMap := inner.Kind() == reflect.Map && inner.Key().Kind() == reflect.String && !hasMethods(inner.Key())
				f.isFallback = f.isInlined && (isMap || inner == rawType)
				l.written = append(l.written, f)
			}
		}
	}
}

// embeddedType returns the type behind a pointer that has no name.
func embeddedType(t reflect.Type) reflect.Type {
	if t.Name() == "" {
		return pointee(t)
	}
	return t
}

// dropRivals moves the fields of a struct that lose their name to another from written to dropped.
func (l *layout) dropRivals(t reflect.Type) {
	all := l.written
	l.written = nil
	for _, f := range all {
		switch rival := slices.IndexFunc(all, f.losesTo); {
		case rival < 0:
			l.written = append(l.written, f)
		case f.isFallback:
			l.drop(f, lossOf(t, f, fmt.Sprintf("since %s also has the tag embed; give it a name", all[rival].path)))
		default:
			l.drop(f, lossOf(t, f, fmt.Sprintf("since %s also has the name %q; rename it", all[rival].path, f.name)))
		}
	}
}

func (l *layout) drop(f field, loss error) {
	if f.holdsData {
		f.loss = loss
		l.dropped = append(l.dropped, f)
	}
}

func lossOf(t reflect.Type, f field, reason string) error {
	return fmt.Errorf("JSON drops the field %s of %v, %s, or tag it `json:\"-\"`", f.path, t, reason)
}

func (f field) child(declared reflect.StructField) field {
	name, options := parseTag(declared.Tag.Get("json"))
	embedsStruct := declared.Anonymous && embeddedType(declared.Type).Kind() == reflect.Struct
	isInlined := name == "" && (embedsStruct || slices.Contains(options, "embed"))
	if isInlined {
		options = nil // JSON ignores them then
	}
	return field{
		of:              declared.Type,
		owner:           pointee(f.of),
		name:            cmp.Or(name, declared.Name),
		path:            strings.TrimPrefix(f.path+"."+declared.Name, "."),
		index:           slices.Concat(f.index, declared.Index),
		isExported:      declared.IsExported(),
		holdsData:       holdsData(pointee(f.of), declared) && (f.holdsData || f.index == nil),
		isNamedByTag:    name != "",
		omitsZero:       slices.Contains(options, "omitzero"),
		omitsEmpty:      slices.Contains(options, "omitempty") && declared.Type.Kind() != reflect.Struct,
		embedsStruct:    embedsStruct,
		isInlined:       isInlined,
		isBehindPointer: f.isBehindPointer || f.of.Kind() == reflect.Pointer,
	}
}

var identifier = regexp.MustCompile(`^[\pL_][\pL\pN_]*`)

// parseTag returns what JSON reads in a tag. Of an option, and of a name with a quote or a backslash, that is the identifier at its start.
func parseTag(tag string) (name string, options []string) {
	parts := strings.Split(tag, ",")
	name = strings.Map(func(r rune) rune { return r }, parts[0]) // this replaces each byte that is not UTF-8
	if strings.ContainsAny(name, "\"'`\\") {
		name = identifier.FindString(name)
	}
	for _, option := range parts[1:] {
		options = append(options, identifier.FindString(option))
	}
	return name, options
}

// in returns the field of a struct. It reports false behind an embedded pointer that is nil.
func (f field) in(v reflect.Value) (reflect.Value, bool) {
	value, err := v.FieldByIndexErr(f.index)
	return value, err == nil
}

// losesTo reports whether JSON drops f because of another field. The shallower field keeps a name, and then the only one with a tag.
func (f field) losesTo(other field) bool {
	switch {
	case f.isFallback != other.isFallback || (!f.isFallback && f.name != other.name) || slices.Equal(f.index, other.index):
		return false
	case len(f.index) != len(other.index):
		return len(f.index) > len(other.index)
	}
	return !f.isNamedByTag || other.isNamedByTag
}

// content says what the values of a type can contain, at any depth.
type content struct {
	hasDroppedField bool
	hasInterface    bool // so each value may bring further types
	mayHaveRaw      bool // a json.RawMessage
}

func (c content) mayDropField() bool { return c.hasDroppedField || c.hasInterface }

var contents sync.Map

func contentOf(t reflect.Type) content {
	return cached(&contents, t, func(t reflect.Type) (c content) {
		c.add(use{of: t}, map[use]bool{})
		return c
	})
}

func (c *content) add(u use, isSeen map[use]bool) {
	if isSeen[u] {
		return
	}
	isSeen[u] = true
	switch u.of.Kind() {
	case reflect.Interface:
		c.hasInterface = true
		c.mayHaveRaw = true
		return
	case reflect.Pointer:
		c.add(use{u.of.Elem(), true}, isSeen)
		return
	}

	l := layoutOf(u)
	c.hasDroppedField = c.hasDroppedField || len(l.dropped) > 0
	c.mayHaveRaw = c.mayHaveRaw || u.of == rawType
	if l.marshaler != nil {
		return
	}
	switch u.of.Kind() {
	case reflect.Slice:
		c.add(use{u.of.Elem(), true}, isSeen)
	case reflect.Array:
		c.add(use{u.of.Elem(), u.hasAddress}, isSeen)
	case reflect.Map:
		c.add(use{of: u.of.Key()}, isSeen)
		c.add(use{of: u.of.Elem()}, isSeen)
	}
	for _, f := range l.written {
		c.add(use{f.of, u.hasAddress || f.isBehindPointer}, isSeen)
	}
}
