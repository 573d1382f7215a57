package rig

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// States records the state events of partitions and the metadata store.
type States struct {
	sync.Mutex
	list []string
}

func (s *States) add(what string) {
	s.Lock()
	defer s.Unlock()
	s.list = append(s.list, what)
}

func (s *States) Take() string {
	s.Lock()
	defer s.Unlock()
	l := strings.Join(s.list, ", ")
	s.list = nil
	return l
}

func (s *States) events() stream.Events {
	return stream.Events{
		PartitionState: func(tp stream.TopicPartition, st stream.PartitionState, err error) {
			if (st == stream.PartitionOK) != (err == nil) {
				s.add("an error without a reason, or a reason without an error")
			}
			s.add(fmt.Sprintf("%v %v", tp, st))
		},
		MetaFailed:    func(error) { s.add("meta failed") },
		MetaRecovered: func() { s.add("meta recovered") },
		OffsetClamped: func(_ string, tp stream.TopicPartition, from, to int64) {
			s.add(fmt.Sprintf("%v clamped %d to %d", tp, from, to))
		},
	}
}

// InBubble runs fn in virtual time with an engine on a simulated disk, and without background syncs.
func InBubble(
	t *testing.T, change func(*stream.Options), fn func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *States),
) {
	synctest.Test(t, func(t *testing.T) {
		sim, seen := vfs.NewSim(1), &States{}
		o := *internals.OnFS(sim, stream.Options{MinFree: -1, SyncInterval: 24 * time.Hour, Events: seen.events()})
		if change != nil {
			change(&o)
		}
		eng := kit.Must(stream.Open("/data", &o))(t)
		fn(t, sim, eng, seen)
		sim.Inject(nil)
		kit.Check(t, eng.Close())
	})
}

func Health(t *testing.T, eng *stream.Engine, part stream.TopicPartition) stream.PartitionHealth {
	t.Helper()
	hs := kit.Must(eng.Admin().Health(t.Context(), part))(t)
	kit.Eq(t, "partitions", len(hs), 1)
	return hs[0]
}

// Failing makes operations of these kinds on files that have part in their name fail. The engine does without its
// journal from then on, so that the next call meets the failure.
func Failing(eng *stream.Engine, sim *vfs.Sim, part string, kinds ...vfs.OpKind) {
	internals.Broker(eng).SuspendJournal(true)
	sim.Inject(func(op vfs.Op) error {
		for _, k := range kinds {
			if op.Kind == k && strings.Contains(op.Name, part) {
				return syscall.EIO
			}
		}
		return nil
	})
}

// LoseUnsynced makes partition a-0 fail and reopen without its unsynced records.
func LoseUnsynced(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
	t.Helper()
	p := NewProducer(t, eng, stream.ProducerConfig{})
	Failing(eng, sim, "topics/a-0", vfs.OpSync)
	_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("lost")})
	kit.Is(t, err, stream.ErrPartitionFailed)
	sim.Inject(nil)
	time.Sleep(11 * time.Second)
	kit.Eq(t, "health", Health(t, eng, TP("a", 0)).State, stream.PartitionOK)
}
