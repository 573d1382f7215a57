package consumer_test

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// guideLoop is the loop of the guide, which notes errors and never calls Resume.
type guideLoop struct {
	stream.Consumer
	mu     sync.Mutex
	values []string
	errs   []error
}

// startGuideLoop reads topic a until the engine closes.
func startGuideLoop(t *testing.T, eng *stream.Engine) *guideLoop {
	l := &guideLoop{Consumer: kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{Group: "g", Topics: []string{"a"}}))(t)}
	go func() {
		for r, err := range l.Records(t.Context()) {
			l.mu.Lock()
			if _, ok := errors.AsType[*stream.PartitionError](err); ok {
				l.errs = append(l.errs, err)
			} else if err == nil {
				l.values = append(l.values, string(r.Value))
			}
			l.mu.Unlock()
		}
	}()
	return l
}

// after waits, and returns the values and the errors of partitions that have come since the last call.
func (l *guideLoop) after(d time.Duration) ([]string, []error) {
	time.Sleep(d)
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	values, errs := l.values, l.errs
	l.values, l.errs = nil, nil
	return values, errs
}

// failDuringWrite takes a-0 offline until the simulation's fault is lifted.
func failDuringWrite(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
	t.Helper()
	rig.Failing(eng, sim, "topics/a-0", vfs.OpSync, vfs.OpCreate, vfs.OpTruncate)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("lost")})
	kit.Is(t, err, stream.ErrPartitionFailed)
}

// A consumer reports each outage of a partition once, reads the other partitions meanwhile, and needs no Resume afterwards.
func TestHealedPartitionResumesByItself(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		loop := startGuideLoop(t, eng)
		loop.after(time.Minute)
		for _, outage := range []time.Duration{10 * time.Second, 2 * time.Minute} {
			failDuringWrite(t, sim, eng)
			_, errs := loop.after(outage)
			kit.Eq(t, "errors during the outage", len(errs), 1)
			kit.Is(t, errs[0], stream.ErrPartitionFailed)
			kit.Eq(t, "paused", loop.Paused(), []stream.TopicPartition{rig.TP("a", 0)})
			rig.Fill(t, eng, rig.TP("a", 1), 0, 1)
			values, _ := loop.after(0)
			kit.Eq(t, "the other partition", values, []string{"0"})

			sim.Inject(nil)
			time.Sleep(11 * time.Second)
			rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
			values, errs = loop.after(2 * time.Second)
			kit.Eq(t, "new records", values, rig.Numbers(0, 100))
			kit.Eq(t, "errors after the outage", len(errs), 0)
			kit.Eq(t, "paused afterwards", len(loop.Paused()), 0)
		}
	})
}

// The end of an outage does not undo the application's own Pause.
func TestPauseOutlastsAnOutage(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		loop := startGuideLoop(t, eng)
		loop.after(time.Minute)
		failDuringWrite(t, sim, eng)
		loop.after(10 * time.Second)
		loop.Pause(rig.TP("a", 0))
		sim.Inject(nil)
		time.Sleep(11 * time.Second)
		rig.Fill(t, eng, rig.TP("a", 0), 1, 2)
		values, _ := loop.after(time.Minute)
		kit.Eq(t, "records while paused", len(values), 0)
		loop.Resume(rig.TP("a", 0))
		values, _ = loop.after(0)
		kit.Eq(t, "after Resume", values, []string{"1"})
	})
}

// An error that waiting cannot cure pauses the partition for good, even if it would no longer occur.
func TestLastingErrorWaitsForResume(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		kit.Check(t, c.Seek(rig.TP("a", 0), 2))
		_, err := c.Poll(t.Context(), 10)
		kit.Is(t, err, stream.ErrOffsetOutOfRange)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		time.Sleep(time.Minute)
		kit.Eq(t, "while paused", rig.Poll(t, c, 10), []string{})
		c.Resume(rig.TP("a", 0))
		kit.Eq(t, "after Resume", rig.Poll(t, c, 10), []string{"2"})
	})
}
