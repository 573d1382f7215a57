package usercode_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"testing"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// brittleError panics in the method that it names, and with itself as the value.
type brittleError string

func (e brittleError) call(method string) bool {
	if string(e) == method {
		panic(e)
	}
	return false
}

func (e brittleError) Error() string { return fmt.Sprint("brittle: ", e.call("Error")) }
func (e brittleError) Is(error) bool { return e.call("Is") }
func (e brittleError) As(any) bool   { return e.call("As") }
func (e brittleError) Timeout() bool { return e.call("Timeout") }

func TestSafeError(t *testing.T) {
	for _, sound := range []error{nil, io.EOF, brittleError("")} {
		kit.Eq(t, "a sound error stays", usercode.SafeError(sound) == sound, true)
	}

	var missing *fs.PathError
	for err, text := range map[error]string{
		missing:                            "the error is a nil *fs.PathError, which is not a nil error",
		fmt.Errorf("reading: %w", missing): "reading: <nil>",
		brittleError("Error"):              "a method of the error usercode_test.brittleError panicked",
		brittleError("Is"):                 "brittle: false",
		brittleError("As"):                 "brittle: false",
		brittleError("Timeout"):            "brittle: false",
	} {
		safe := usercode.SafeError(err)
		kit.Eq(t, "text", safe.Error(), text)
		kit.Eq(t, "matches the original", errors.Is(safe, err), true)

		joined := usercode.SafeError(errors.Join(err, io.EOF))
		kit.Eq(t, "matches what comes after it", errors.Is(joined, io.EOF), true)
		var timeout interface{ Timeout() bool }
		kit.Eq(t, "has a method Timeout", errors.As(joined, &timeout), false)
	}
}

type statusError struct {
	code  int
	cause error
}

func (e *statusError) Error() string { return e.cause.Error() }

func TestSubstituteKeepsTheTypeOfItsError(t *testing.T) {
	status, ok := errors.AsType[*statusError](usercode.SafeError(&statusError{code: 404}))
	if !ok || status.code != 404 {
		t.Errorf("got %v, want the status 404", ok)
	}
	if _, ok := errors.AsType[*statusError](usercode.SafeError((*statusError)(nil))); ok {
		t.Error("a nil pointer has matched")
	}
}
