package fastjson

import (
	"cmp"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	goccy "github.com/goccy/go-json"
)

// maxDepth is how deep a plain type may be nested. So no plain type contains itself.
const maxDepth = 8

// verdicts maps each reflect.Type that has been examined to the result of IsPlain.
var verdicts sync.Map

// IsPlain reports whether a type consists only of booleans, numbers, strings and time.Time, in structs, slices, arrays, maps and
// pointers. JSON drops no field of such a type.
func IsPlain(t reflect.Type) bool {
	verdict, ok := verdicts.Load(t)
	if !ok {
		verdict = isPlainAt(t, 0)
		verdicts.Store(t, verdict)
	}
	return verdict.(bool)
}

func isPlainAt(t reflect.Type, depth int) bool {
	if t == reflect.TypeFor[time.Time]() {
		return true
	}
	if depth > maxDepth || t == reflect.TypeFor[json.Number]() || hasHook(t) {
		return false
	}
	switch t.Kind() {
	case reflect.Bool, reflect.Float64: // the library rounds a float32 twice
		return true
	case reflect.Pointer:
		return t.Name() == "" && t.Elem().Kind() != reflect.Pointer && isPlainAt(t.Elem(), depth+1)
	case reflect.Slice: // if a field of bytes is repeated as null, the library keeps its first value
		return t.Elem().Kind() != reflect.Uint8 && isPlainAt(t.Elem(), depth+1)
	case reflect.Array:
		return isPlainAt(t.Elem(), depth+1)
	case reflect.Map:
		return isStringOrInteger(t.Key()) && isPlainAt(t.Key(), depth+1) && isPlainAt(t.Elem(), depth+1)
	case reflect.Struct:
		return hasPlainFields(t, depth)
	}
	return isStringOrInteger(t)
}

func isStringOrInteger(t reflect.Type) bool {
	return t.Kind() == reflect.String || (reflect.Int <= t.Kind() && t.Kind() <= reflect.Uint64)
}

// hooks are the methods that one of the two libraries calls.
var hooks = []reflect.Type{
	reflect.TypeFor[json.Marshaler](), reflect.TypeFor[json.Unmarshaler](),
	reflect.TypeFor[jsonv2.MarshalerTo](), reflect.TypeFor[jsonv2.UnmarshalerFrom](),
	reflect.TypeFor[encoding.TextMarshaler](), reflect.TypeFor[encoding.TextAppender](), reflect.TypeFor[encoding.TextUnmarshaler](),
	reflect.TypeFor[goccy.MarshalerContext](), reflect.TypeFor[goccy.UnmarshalerContext](),
	reflect.TypeFor[interface{ IsZero() bool }](),
}

func hasHook(t reflect.Type) bool { return slices.ContainsFunc(hooks, reflect.PointerTo(t).Implements) }

var plainName = regexp.MustCompile(`^\w[\w-]*$`)

// hasPlainFields reports whether a struct embeds and hides nothing, and has simple tags, and names that differ by more than case.
func hasPlainFields(t reflect.Type, depth int) bool {
	isTaken := map[string]bool{}
	for field := range t.Fields() {
		tag := field.Tag.Get("json")
		if field.Anonymous {
			return false
		}
		if tag == "-" {
			continue
		}
		if !field.IsExported() {
			return false
		}
		name, option, _ := strings.Cut(tag, ",")
		name = cmp.Or(name, field.Name)
		hasPlainOption := option == "" || option == "omitempty" || option == "omitzero"
		if !hasPlainOption || !plainName.MatchString(name) || isTaken[strings.ToLower(name)] || !isPlainAt(field.Type, depth+1) {
			return false
		}
		isTaken[strings.ToLower(name)] = true
	}
	return true
}
