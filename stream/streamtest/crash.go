package streamtest

import (
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// Restart stops the engine as kill -9 does, and opens what is left with the same options. Written records survive,
// synced or not. Buffered records, uncommitted offsets and open transactions are lost. The new engine is closed when
// the test that called New finishes. If eng has been closed, Restart only opens it again. Faults stay set, but do not keep the new engine
// from opening.
//
// Other goroutines may be inside calls, and a handler may call Restart itself. It waits for no handler or callback. The
// old engine and its producers, transactions, consumers and queues return ErrClosed, also from Close. Pending produce
// callbacks get that error, and the contexts of queue handlers end. Listeners, events and the logger get nothing.
func Restart(t testing.TB, eng *stream.Engine) *stream.Engine {
	t.Helper()
	return crash(t, eng, (*vfs.Sim).Crash)
}

// PowerCut is like Restart, but also loses everything that was not synced. The background sync runs
// Options.SyncInterval after an append. A test that expects a loss should therefore use Run, or raise that interval.
func PowerCut(t testing.TB, eng *stream.Engine) *stream.Engine {
	t.Helper()
	return crash(t, eng, func(disk *vfs.Sim) *vfs.Sim { return disk.Cut(vfs.Cut{}) })
}

func crash(t testing.TB, eng *stream.Engine, image func(*vfs.Sim) *vfs.Sim) *stream.Engine {
	t.Helper()
	in := instanceOf(t, eng)
	if in.machine == nil {
		t.Fatalf("streamtest: only an engine of New or Run can be restarted")
	}
	m := in.machine
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current != in {
		t.Fatalf("streamtest: %s", staleEngine)
	}
	m.current = nil
	in.kill()
	o := m.o
	hidden.Of(&o).IsWriterKilled = true
	eng, err := m.boot(image(in.disk), o)
	if err != nil {
		t.Fatalf("streamtest: open the engine after the crash: %v", err)
	}
	if m.kafka != nil {
		m.kafka.restart(t, eng)
	}
	return eng
}

const staleEngine = "the engine has been stopped; use the one that Restart, PowerCut or LoseDisk returned"

// instanceOf fails the test unless this package has opened eng.
func instanceOf(t testing.TB, eng *stream.Engine) *instance {
	t.Helper()
	if eng != nil {
		if in, ok := internals.Broker(eng).Injection.Injector.(*instance); ok {
			return in
		}
	}
	t.Fatalf("streamtest: faults and crashes need an engine of streamtest.New or streamtest.Run")
	return nil
}

// machine runs the engine of one call of New, and its successors.
type machine struct {
	kafka   *kafkaServer // nil unless Kafka has created the machine
	o       stream.Options
	mu      sync.Mutex
	faults  faults
	witness witness.Witness
	current *instance // nil after shutDown, or if the engine did not open
}

// boot opens the next engine. mu is held, or m is new.
func (m *machine) boot(disk *vfs.Sim, o stream.Options) (*stream.Engine, error) {
	in, err := openInstance(disk, o, &m.witness)
	if err != nil {
		return nil, err
	}
	in.machine, m.current = m, in
	m.faults.attach(in)
	return in.eng, nil
}

// shutDown lifts all faults and closes the current engine.
func (m *machine) shutDown() error {
	m.mu.Lock()
	in := m.current
	m.current = nil
	m.mu.Unlock()
	if in == nil {
		return nil
	}
	m.faults.liftAll()
	return in.eng.Close()
}
