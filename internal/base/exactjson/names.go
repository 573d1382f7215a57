package exactjson

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// Names has the JSON names of a type's fields, sorted and separated by commas. It is stored, so its form must stay.
//
// A field of a nested struct has the name of the nearest enclosing field before it, as in "Address.Street". Whole paths could grow
// exponentially with the number of types.
type Names string

var (
	namesByType sync.Map
	renames     sync.Map
)

// NamesOf returns the names that JSON reads into a type, at any depth. A type that decodes itself has none, since it may know old names.
func NamesOf(t reflect.Type) Names {
	return cached(&namesByType, t, func(t reflect.Type) Names {
		w := nameWalk{isSeen: map[enclosed]bool{}, found: map[string]bool{}}
		w.add(enclosed{of: t})
		return Names(strings.Join(slices.Sorted(maps.Keys(w.found)), ","))
	})
}

// enclosed is a type within a field that has this name, or "" at the top.
type enclosed struct {
	name string
	of   reflect.Type
}

type nameWalk struct {
	isSeen map[enclosed]bool
	found  map[string]bool
}

func (w nameWalk) add(e enclosed) {
	if w.isSeen[e] || hasDecoder(e.of) {
		return
	}
	w.isSeen[e] = true
	switch e.of.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		w.add(enclosed{e.name, e.of.Elem()})
	case reflect.Struct:
		for _, f := range fieldsOf(e.of) {
			if f.isFallback {
				w.add(enclosed{e.name, f.of})
				continue
			}
			w.found[strings.TrimPrefix(e.name+"."+f.name, ".")] = true
			w.add(enclosed{f.name, f.of})
		}
	}
}

func (n Names) list() []string {
	return strings.FieldsFunc(string(n), func(r rune) bool { return r == ',' })
}

// without returns the names that other lacks. JSON reads a name in any case.
func (n Names) without(other Names) []string {
	isShared := map[string]bool{}
	for _, name := range other.list() {
		isShared[strings.ToLower(name)] = true
	}
	return slices.DeleteFunc(n.list(), func(name string) bool { return isShared[strings.ToLower(name)] })
}

// CheckRename returns an error if a type with the names n both drops one of the stored names and adds one. The error names them.
func (n Names) CheckRename(stored Names) error {
	if n == stored {
		return nil
	}
	return cached(&renames, [2]Names{n, stored}, func([2]Names) verdict {
		dropped, added := stored.without(n), n.without(stored)
		if len(dropped) == 0 || len(added) == 0 {
			return verdict{}
		}
		return verdict{fmt.Errorf("drops the field %s and adds %s", quote(dropped), quote(added))}
	}).err
}

// verdict lets a cache hold an error that is nil.
type verdict struct{ err error }
