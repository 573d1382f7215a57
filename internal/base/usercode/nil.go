package usercode

import "reflect"

// IsNil reports whether an argument of an interface type is nil, or holds a nil pointer. The latter is not equal to nil, and is what a
// program passes after it has ignored the error of stream.Open.
func IsNil(argument any) bool {
	v := reflect.ValueOf(argument)
	return !v.IsValid() || (v.Kind() == reflect.Pointer && v.IsNil())
}
