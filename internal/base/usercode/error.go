package usercode

import (
	"errors"
	"fmt"
	"reflect"
	"runtime"
)

// SafeError returns a form of an application's error that the library can safely print and inspect. It returns err itself, unless
// one of its methods panics, as those of a nil *MyError do. It then returns a substitute, whose text says so, and which still
// matches err and wraps what err wraps.
func SafeError(err error) error {
	if err == nil {
		return nil
	}
	panicked := panicOf(func() { inspect(err) })
	if panicked == nil {
		return err
	}

	safe := &substitute{original: err}
	if panicOf(func() { safe.text = err.Error() }) != nil || isNilPointer(err) {
		safe.text = describePanic(err, panicked)
	}
	for _, wrapped := range wrappedBy(err) {
		if wrapped != nil {
			safe.wrapped = append(safe.wrapped, SafeError(wrapped))
		}
	}
	return safe
}

// inspect calls each method that the library may call, on err and on all that it wraps.
func inspect(err error) {
	_ = err.Error()
	_ = errors.Is(err, errUnrelated)
	_, _ = errors.AsType[unrelated](err)
	if timeout, ok := errors.AsType[timeoutError](err); ok {
		_ = timeout.Timeout()
	}
}

// unrelated matches no error of the application, so a search for it visits every wrapped error.
type unrelated struct{ error }

var errUnrelated = errors.New("unrelated")

type timeoutError interface {
	error
	Timeout() bool
}

// panicOf returns the value with which fn panics, or nil.
func panicOf(fn func()) (panicked any) {
	defer func() { panicked = recover() }()
	fn()
	return nil
}

func wrappedBy(err error) (wrapped []error) {
	panicOf(func() {
		switch err := err.(type) {
		case interface{ Unwrap() error }:
			wrapped = []error{err.Unwrap()}
		case interface{ Unwrap() []error }:
			wrapped = err.Unwrap()
		}
	})
	return wrapped
}

func isNilPointer(err error) bool {
	v := reflect.ValueOf(err)
	return v.Kind() == reflect.Pointer && v.IsNil()
}

// describePanic returns the text for an error whose method has panicked. It includes the panic's value only if printing the value
// cannot panic again.
func describePanic(err error, panicked any) string {
	if isNilPointer(err) {
		return fmt.Sprintf("the error is a nil %T, which is not a nil error", err)
	}
	switch panicked.(type) {
	case string, runtime.Error:
		return fmt.Sprintf("a method of the error %T panicked: %v", err, panicked)
	}
	return fmt.Sprintf("a method of the error %T panicked", err)
}

// substitute stands for an error that has a method which panics.
type substitute struct {
	original error
	text     string
	wrapped  []error
}

func (s *substitute) Error() string { return s.text }

func (s *substitute) Unwrap() []error { return s.wrapped }

func (s *substitute) Is(target error) (matches bool) {
	panicOf(func() { matches = errors.Is(s.original, target) })
	return matches
}

// As matches only the exact type of the original error, and not if that error is a nil pointer. Matching an interface could lead
// the caller to the method that panics.
func (s *substitute) As(target any) bool {
	into := reflect.ValueOf(target).Elem()
	if into.Type() != reflect.TypeOf(s.original) || isNilPointer(s.original) {
		return false
	}
	into.Set(reflect.ValueOf(s.original))
	return true
}
