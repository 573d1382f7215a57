package exactjson

import (
	jsonv1 "encoding/json"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// hiddenError stands for an error whose own text may quote data.
type hiddenError struct {
	text  string
	cause error
}

func (e *hiddenError) Error() string { return e.text }
func (e *hiddenError) Unwrap() error { return e.cause }

// asksForRetry reports whether a JSON method has returned RetryAfter or Snooze. Such an error is about a service, and not about the value.
func asksForRetry(err error) bool {
	_, ok := errors.AsType[*kafka.Delayed](err)
	return ok
}

// hideEncodedData returns an error of encoding without the data that encoding/json quotes. The text of the application's own marshaler
// stays, but is kept out of the log.
func hideEncodedData(err error) error {
	failed, ok := err.(*jsonv1.MarshalerError)
	if !ok {
		return err
	}
	_, isSyntax := failed.Err.(*jsonv1.SyntaxError)
	if isSyntax || pointee(failed.Type) == numberType {
		return &hiddenError{fmt.Sprintf("json: a %v does not give valid JSON", pointee(failed.Type)), err}
	}
	if asksForRetry(err) {
		return err
	}
	cause := kafka.PrivateError(usercode.SafeError(failed.Err))
	return &hiddenError{fmt.Sprintf("json: the marshaler of %v fails: %v", pointee(failed.Type), cause), err}
}

// hideDecodedData returns an error of decoding data into pointer that says where the fault is. It quotes nothing, except the text of
// a type's own decoder, which is kept out of the log.
func hideDecodedData(err error, data []byte, pointer any) error {
	if err == nil {
		return nil
	}
	err = usercode.SafeError(err)
	if asksForRetry(err) {
		return err
	}
	return &hiddenError{"json: " + describeFailure(err, data, reflect.TypeOf(pointer).Elem()), err}
}

func describeFailure(err error, data []byte, t reflect.Type) string {
	if syntax, ok := errors.AsType[*jsonv1.SyntaxError](err); ok && !jsonv1.Valid(data) {
		return fmt.Sprintf("invalid syntax at byte %d of %d", syntax.Offset, len(data))
	}
	if (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)) && !jsonv1.Valid(data) {
		return "unexpected end of input"
	}
	if name, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok {
		return "unknown field " + quote([]string{strings.Trim(name, `"`)})
	}
	if mismatch, ok := err.(*jsonv1.UnmarshalTypeError); ok {
		kind, _, _ := strings.Cut(mismatch.Value, " ") // a number follows
		if kind == "" {
			kind = "value"
		}
		return fmt.Sprintf("cannot unmarshal %s into %s", kind, describePlace(t, strings.Split(mismatch.Field, "."), mismatch.Type))
	}
	return fmt.Sprintf("the decoder of %s fails with a %T: %v", findDecoder(err, data, t), err, kafka.PrivateError(err))
}

// errorsOfV2 says where a method has failed, which encoding/json does not.
var errorsOfV2 = json.JoinOptions(jsonv1.DefaultOptionsV1(), jsonv1.ReportErrorsWithLegacySemantics(false))

// findDecoder describes the place of the method that has returned err. It decodes again to find it.
func findDecoder(err error, data []byte, t reflect.Type) string {
	again := decodeSafely(func() error { return json.Unmarshal(data, reflect.New(t).Interface(), errorsOfV2) })
	placed, ok := again.(*json.SemanticError)
	if !ok || placed.Err == nil || usercode.SafeError(placed.Err).Error() != err.Error() {
		return t.String()
	}
	return describePlace(t, slices.Collect(placed.JSONPointer.Tokens()), placed.GoType)
}

var errPanic = errors.New("a decoder panics")

// decodeSafely runs a decoding that the application has not asked for. A decoder that comes from an embedded pointer meets a nil there.
func decodeSafely(decode func() error) (err error) {
	defer func() {
		if recover() != nil {
			err = errPanic
		}
	}()
	return decode()
}

// describePlace names a part of a t that has the type part.
func describePlace(t reflect.Type, tokens []string, part reflect.Type) string {
	if path := Path(t, tokens); path != "" {
		return fmt.Sprintf("%s of type %v", path, part)
	}
	return fmt.Sprint(part)
}

// Path returns a place in the JSON of a t, such as Lines[].Price. tokens has the names, keys and indexes that lead there. The result takes
// its names from the type, so it has no key, and it ends where the type says no more.
func Path(t reflect.Type, tokens []string) string {
	var path strings.Builder
	for _, token := range tokens {
		for range maxIndirections {
			t = pointee(t)
		}
		if kind := t.Kind(); token != "" && (kind == reflect.Slice || kind == reflect.Array || kind == reflect.Map) {
			path.WriteString("[]")
			t = t.Elem()
			continue
		}
		if t.Kind() != reflect.Struct {
			break
		}
		fields := fieldsOf(t)
		i := indexOfName(fields, token)
		if i < 0 {
			break
		}
		path.WriteString("." + fields[i].name)
		t = fields[i].of
	}
	return strings.TrimPrefix(path.String(), ".")
}

// maxIndirections ends the way through a type that points to itself.
const maxIndirections = 4

// fieldName matches what a program would call a field. Other names in an object are likely to be data, such as addresses and numbers.
var fieldName = regexp.MustCompile(`^[\pL_$@][\pL_.-]*(\d{1,2}[\pL_.-]*)?$`)

// quote returns the first few names for a message.
func quote(names []string) string {
	const most = 5
	quoted := make([]string, min(len(names), most))
	for i := range quoted {
		quoted[i] = "(name withheld)"
		if fieldName.MatchString(names[i]) {
			quoted[i] = fmt.Sprintf("%.100q", names[i])
		}
	}
	if len(names) > most {
		quoted = append(quoted, fmt.Sprint(len(names)-most, " more"))
	}
	return strings.Join(quoted, ", ")
}
