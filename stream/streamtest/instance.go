package streamtest

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// dataDir is the engine's directory on its simulated disk.
const dataDir = "/runnel"

var errKilled = fmt.Errorf("%w: the test has stopped the engine", stream.ErrClosed)

// instance is one engine on a simulated disk, from its Open to its Close or kill.
type instance struct {
	eng     *stream.Engine
	disk    *vfs.Sim
	machine *machine // nil unless the engine is from New, or is a successor of such an engine
	halted  atomic.Bool
	faults  *faults
	minFree int64 // Options.MinFree; 0: none

	syncFailed atomic.Bool // a fault has failed the sync of a partition
}

// openInstance opens an engine on disk. The caller closes or kills it. Faults use disk.Inject.
func openInstance(disk *vfs.Sim, o stream.Options, seen *witness.Witness) (*instance, error) {
	in := &instance{disk: disk, minFree: max(o.MinFree, 0)}
	internals.SetFS(&o, disk)
	if o.MinFree == 0 {
		o.MinFree = -1
	}
	if o.Logger != nil {
		o.Logger = slog.New(mutedHandler{o.Logger.Handler(), &in.halted})
	}
	muteEvents(&o.Events, &in.halted)
	var err error
	if in.eng, err = stream.Open(dataDir, &o); err != nil {
		return nil, err
	}
	internals.Broker(in.eng).Injection.Injector = in
	internals.Broker(in.eng).Injection.Witness = seen
	internals.Broker(in.eng).Injection.VirtualTime.Store(inVirtualTime())
	in.onOp(func(vfs.Op) {})
	new(faults).attach(in)
	return in, nil
}

// onOp has fn called after each operation on the disk, in place of an earlier function. The engine learns of them too, so that it can
// skip the ticks of idle days.
func (in *instance) onOp(fn func(vfs.Op)) {
	injection := &internals.Broker(in.eng).Injection
	in.disk.OnOp(func(op vfs.Op) {
		injection.NoteChange()
		fn(op)
	})
	injection.NoteChange()
}

// halt is the moment of a crash: nothing more reaches the disk, the logger or the events. It does not block, and may be called inside a
// storage operation. The caller must then call kill, outside of any storage operation.
func (in *instance) halt() {
	in.halted.Store(true)
	in.disk.Halt(errKilled)
}

// kill halts the engine and ends its calls and goroutines. disk.Crash and disk.Cut then give what is left.
func (in *instance) kill() {
	in.halt()
	for _, f := range in.faults.all() {
		if f.crash != nil {
			f.crash()
		}
	}
	internals.Broker(in.eng).Injection.Clients.Kill()
}

// mutedHandler drops records while muted is set.
type mutedHandler struct {
	slog.Handler
	muted *atomic.Bool
}

func (h mutedHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return !h.muted.Load() && h.Handler.Enabled(ctx, l)
}

func (h mutedHandler) WithAttrs(as []slog.Attr) slog.Handler {
	return mutedHandler{h.Handler.WithAttrs(as), h.muted}
}

func (h mutedHandler) WithGroup(name string) slog.Handler {
	return mutedHandler{h.Handler.WithGroup(name), h.muted}
}

// muteEvents makes all events do nothing while muted is set.
func muteEvents(ev *stream.Events, muted *atomic.Bool) {
	all := reflect.ValueOf(ev).Elem()
	for _, field := range all.Fields() {
		if field.IsZero() {
			continue
		}
		event := reflect.ValueOf(field.Interface())
		field.Set(reflect.MakeFunc(field.Type(), func(args []reflect.Value) []reflect.Value {
			if muted.Load() {
				return nil
			}
			return event.Call(args)
		}))
	}
}
