package kit

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// Check ends the test if err is not nil.
func Check(t testing.TB, err error) {
	if err != nil {
		t.Helper()
		t.Fatal(err)
	}
}

// Must takes the two results of a call. Its result returns the value, or ends the test: Must(os.Open(name))(t).
func Must[T any](v T, err error) func(t testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		Check(t, err)
		return v
	}
}

// Is ends the test unless err matches each of the kinds, by [errors.Is]. Only nil matches the kind nil.
func Is(t testing.TB, err, kind error, more ...error) {
	t.Helper()
	for _, want := range append([]error{kind}, more...) {
		if !errors.Is(err, want) {
			t.Fatalf("got the error %v, want %v", err, want)
		}
	}
}

// ErrorOf is like [Is], and its failure says what has returned the error.
func ErrorOf(t testing.TB, what string, err, kind error) {
	t.Helper()
	if !errors.Is(err, kind) {
		t.Fatalf("%s: got the error %v, want %v", what, err, kind)
	}
}

// Says ends the test unless err matches kind, and its message contains text.
func Says(t testing.TB, err, kind error, text string) {
	t.Helper()
	if err == nil || !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want %v with %q", err, kind, text)
	}
}

// Contains ends the test unless text contains each of the parts.
func Contains(t testing.TB, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%q is missing from:\n%s", part, text)
		}
	}
}

// Eq ends the test unless got and want print the same with %+v, and neither has a nil slice or map where the other has
// an empty one.
func Eq[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if g, w := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want); g != w {
		t.Fatalf("%s: got %s, want %s", what, g, w)
	}
	if differInNil(reflect.Indirect(reflect.ValueOf(got)), reflect.Indirect(reflect.ValueOf(want))) {
		t.Fatalf("%s: nil differs from empty: got %#v, want %#v", what, got, want)
	}
}

// differInNil reports whether a slice or a map is nil in only one of two values. Like %+v, it follows no pointers in them.
func differInNil(a, b reflect.Value) bool {
	if !a.IsValid() || !b.IsValid() || a.Type() != b.Type() {
		return false
	}
	if (a.Kind() == reflect.Slice || a.Kind() == reflect.Map) && a.IsNil() != b.IsNil() {
		return true
	}
	switch a.Kind() {
	case reflect.Interface:
		return differInNil(a.Elem(), b.Elem())
	case reflect.Slice, reflect.Array:
		for i := range min(a.Len(), b.Len()) {
			if differInNil(a.Index(i), b.Index(i)) {
				return true
			}
		}
	case reflect.Struct:
		for i := range a.NumField() {
			if differInNil(a.Field(i), b.Field(i)) {
				return true
			}
		}
	case reflect.Map:
		for key, value := range a.Seq2() {
			if differInNil(value, b.MapIndex(key)) {
				return true
			}
		}
	}
	return false
}
