package form

import (
	"slices"

	"github.com/runnelmq/runnel/internal/base/exactjson"
)

// MaxFieldBytes bounds the size of a Fields, since each transaction writes it.
const MaxFieldBytes = 16 << 10

// Fields has the field names of the type that has last used each table, window and timer. It is never changed in place.
type Fields []FieldsOf

// FieldsOf has the field names of one collection.
type FieldsOf struct {
	Kind  Kind            `json:"kind"`
	Name  []byte          `json:"name"` // it need not be UTF-8
	Names exactjson.Names `json:"names"`
}

// Of returns the names of a collection, or "" if none are known.
func (f Fields) Of(kind Kind, name string) exactjson.Names {
	for i := range f {
		if f[i].Kind == kind && string(f[i].Name) == name {
			return f[i].Names
		}
	}
	return ""
}

// With returns a copy in which a collection has other names. If those do not fit into MaxFieldBytes, it has none, and fits is false.
func (f Fields) With(kind Kind, name string, names exactjson.Names) (_ Fields, fits bool) {
	others := slices.DeleteFunc(slices.Clone(f), func(of FieldsOf) bool { return of.Kind == kind && string(of.Name) == name })
	if names == "" {
		return others, true
	}
	all := append(others, FieldsOf{kind, []byte(name), names})
	size := 0
	for _, of := range all {
		size += len(`{"kind":1,"name":"","names":""},`) + len(of.Name)*4/3 + len(of.Names)
	}
	if size > MaxFieldBytes {
		return others, false
	}
	return all, true
}
