package job

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/stream"
)

// encode returns the JSON of a signal or a message, and refuses a value that JSON would damage.
func encode(value any) ([]byte, error) {
	data, err := encodeUnchecked(value)
	if err != nil {
		return nil, err
	}
	if err := lossOf(value, data); err != nil {
		return nil, fmt.Errorf("%w: %w", stream.ErrInvalidRecord, err)
	}
	return data, nil
}

// lossOf returns why a value would not come back from data, its JSON, or nil.
func lossOf(value any, data []byte) error {
	if err := exactjson.Loss(value, data); err != nil {
		return err
	}
	return exactjson.Change(value, data)
}

// encodeOutcome returns the JSON of a result or of progress. That describes work which is done, and which a refusal would not undo. Its
// reader chooses the type. So it fails only if nothing is left of it, and any other loss is logged once.
func (a *attempt) encodeOutcome(what string, value any) ([]byte, error) {
	data, err := encodeUnchecked(value)
	if err != nil {
		return nil, err
	}
	if err := exactjson.CheckExported(value, data); err != nil {
		return nil, errNoJSON(err)
	}
	a.warnOfLoss(what, exactjson.Loss(value, data))
	return data, nil
}

// checkStep checks the value of a step, with which the handler will go on. It is often another library's struct, which the program cannot
// mend. So a loss fails the step only if it is in the program's own type, or if nothing is left. Any other loss is logged once.
func (c *call) checkStep(value any, data []byte) error {
	if err := exactjson.CheckExported(value, data); err != nil {
		return errNoJSON(err)
	}
	loss := lossOf(value, data)
	if loss == nil {
		return nil
	}
	if own := exactjson.OwnLoss(value, data); own != nil {
		return fmt.Errorf("%w: %w", stream.ErrInvalidRecord, own)
	}
	c.warnOfLoss(c.note, loss)
	return nil
}

func (a *attempt) warnOfLoss(what string, loss error) {
	if loss != nil && a.queue.isFirstWarning(a.kind, loss.Error()) {
		a.queue.logger.Warn("job saves a value of which JSON loses a part", a.logAttrs("of", what, "error", loss)...)
	}
}

func encodeUnchecked(value any) ([]byte, error) {
	data, err := exactjson.Encode(value)
	if err != nil {
		return nil, errNoJSON(err)
	}
	return data, nil
}

func errNoJSON(cause error) error {
	return fmt.Errorf("%w: the value has no JSON form: %w", stream.ErrInvalidRecord, usercode.SafeError(cause))
}

// isPassing reports whether a codec or a JSON method has asked for another try, with stream.RetryAfter or Snooze.
func isPassing(err error) bool {
	_, hasDelay := stream.DelayOf(err)
	return hasDelay && !stream.IsRejection(err)
}

// addressOf returns a pointer to a copy of the value, so that a MarshalJSON with either receiver is called.
func addressOf(value any) any {
	v := reflect.ValueOf(value)
	if v.Kind() == reflect.Pointer {
		return value
	}
	pointer := reflect.New(v.Type())
	pointer.Elem().Set(v)
	return pointer.Interface()
}

// writer says which code has written a stored value.
type writer bool

const (
	sameCode  writer = true  // a step, so a null says that the type has changed
	otherCode writer = false // it may write null for a field that it leaves out
)

// decode is json.Unmarshal for a value that must fit T. Unmarshal alone turns any object into any struct, and null into
// anything. So the value is encoded again, and has to come out in the same shape.
func decode[T any](data []byte, by writer) (T, error) {
	var value T
	data = fromSavedTickets(data)
	err := exactjson.Unmarshal(data, &value)
	if err == nil {
		err = checkShape(data, &value, by)
	}
	if err != nil {
		var zero T
		return zero, fmt.Errorf("%w: the stored value does not fit %v: %w", ErrWrongType, reflect.TypeFor[T](), usercode.SafeError(err))
	}
	return value, nil
}

// decodeOrNone is decode for a result or a signal, which may be empty or of no interest.
func decodeOrNone[T any](data []byte) (T, error) {
	var zero T
	if ignoresValue[T]() {
		return zero, nil
	}
	if len(data) > 0 {
		return decode[T](data, otherCode)
	}
	switch reflect.TypeFor[T]().Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface:
		return zero, nil
	}
	return zero, fmt.Errorf("%w: there is no value for %v", ErrWrongType, reflect.TypeFor[T]())
}

func ignoresValue[T any]() bool { return reflect.TypeFor[T]() == reflect.TypeFor[struct{}]() }

func checkShape[T any](data []byte, value *T, by writer) error {
	if (isScalar[T]() && !bytes.Contains(data, []byte("null"))) || exactjson.DecodesItself(reflect.TypeFor[T]()) {
		return nil
	}
	again, err := exactjson.Encode(value)
	if err != nil || bytes.Equal(data, again) {
		return err
	}
	var stored, decoded any
	lost := exactjson.CheckFields(data, reflect.TypeFor[T]())
	if err := cmp.Or(lost, exactjson.DecodeStrictly(data, &stored), exactjson.DecodeStrictly(again, &decoded)); err != nil {
		return err
	}
	if stored == nil && decoded != nil {
		return errors.New("it is null")
	}
	return compareShapes(reflect.TypeFor[T](), nil, stored, decoded, by)
}

// isScalar reports whether json.Unmarshal refuses all that does not fit T, except null.
func isScalar[T any]() bool {
	kind := reflect.TypeFor[T]().Kind()
	return (reflect.Bool <= kind && kind <= reflect.Float64) || kind == reflect.String
}

// compareShapes finds nulls that have become values, and arrays of another length. It leaves scalars alone, since a type may
// normalize them. path leads from a value of the type t to the place.
func compareShapes(t reflect.Type, path []string, stored, decoded any, by writer) error {
	switch stored := stored.(type) {
	case nil:
		if decoded != nil && by == sameCode {
			return fmt.Errorf("%.200q is null", exactjson.Path(t, path))
		}
	case []any:
		decoded, isArray := decoded.([]any)
		if isArray && len(stored) != len(decoded) {
			return fmt.Errorf("the array %.200q has %d elements, and that of the type has %d",
				exactjson.Path(t, path), len(stored), len(decoded))
		}
		for i := range decoded {
			if err := compareShapes(t, append(path, "0"), stored[i], decoded[i], by); err != nil {
				return err
			}
		}
	case map[string]any:
		decoded, _ := decoded.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(decoded)) {
			field, isStored := stored[name]
			if !isStored {
				continue
			}
			if err := compareShapes(t, append(path, name), field, decoded[name], by); err != nil {
				return err
			}
		}
	}
	return nil
}
