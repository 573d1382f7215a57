package job

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
)

// headerTyped says that Kind.Record has written a job's arguments. Its value is empty.
const headerTyped = "runnel.typed"

func isJSON[A any](codec stream.Codec[A]) bool { return codec == nil || codec == stream.JSONCodec[A]() }

func encodeArguments[A any](codec stream.Codec[A], args A) ([]byte, error) {
	if codec != nil {
		return codec.Append(nil, args)
	}
	return exactjson.Marshal(&args) // a pointer, so that a MarshalJSON with either receiver is called
}

// decode reads the arguments into args. lost is not nil if they lack a stored field.
func (k *Kind[A]) decode(value []byte, args *A) (lost, err error) {
	if !isJSON(k.Codec) {
		defer func() {
			if v := recover(); v != nil { // it is logged as the handler's panic
				panic(kafka.Private(fmt.Sprint(v)))
			}
		}()
		*args, err = k.Codec.Decode(value)
		return nil, kafka.PrivateError(usercode.SafeError(err))
	}
	return exactjson.UnmarshalAll(value, args)
}

// readArguments decodes the arguments of an attempt, and reports whether the handler may run with them. Otherwise the attempt ends with
// the error, which may be nil.
func (k *Kind[A]) readArguments(r *handlerRun, args *A) (mayRun bool, _ error) {
	lost, err := k.decode(r.delivery.Value, args)
	switch {
	case r.watcher != nil && !r.watcher.begin(cmp.Or(err, lost)):
		return false, nil
	case isPassing(usercode.SafeError(err)):
		return false, fmt.Errorf("the arguments of kind %q do not decode yet: %w", k.Name, err)
	case err != nil:
		return false, stream.Reject(fmt.Errorf("the arguments of kind %q do not decode: %w", k.Name, err))
	case lost == nil:
		return true, nil
	}

	if renamed := exactjson.CheckRenamed(r.delivery.Value, reflect.TypeFor[A]()); renamed != nil && isTyped(&r.delivery.Record) {
		if past, _ := r.attempt().recall(); past.memory.Waivers&kafka.WaivesRenamedField == 0 { // a share group has no waivers
			return false, fmt.Errorf("%w in the arguments of kind %q: %v; keep the old name in the field's json tag, or tag a new field omitzero",
				ErrRenamedField, k.Name, renamed)
		}
	}
	if r.queue.isFirstWarning(k.Name, lost.Error()) {
		r.queue.logger.Warn("job has a stored field that its arguments lack, and runs without it", r.logAttrs("error", lost)...)
	}
	return true, nil
}

// isTyped reports whether a job's arguments were encoded from a Go value. Other producers may leave out any field. The record of a stored
// schedule may lack headerTyped, and so may that of a job which has continued with arguments of its own.
func isTyped(r *stream.Record) bool {
	_, isTick := cron.Tick(*r)
	return isTick || slices.ContainsFunc(r.Headers, func(h stream.Header) bool { return h.Key == headerTyped || h.Key == records.HeaderRound })
}
