package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The clean-shutdown mark is removed before the first append. The trace shows a synced write of the metadata store
// before the first operation on a partition. (A9)
func TestCleanMarkGoesBeforeTheFirstAppend(t *testing.T) {
	ctx := t.Context()
	disk := vfs.NewSim(1)
	o := internals.OnFS(disk, stream.Options{MinFree: -1})
	eng, err := stream.Open(engineDir, o)
	kit.Check(t, err)
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	produceTo(t, eng, "one")
	kit.Check(t, eng.Close())

	disk.SetTrace(true)
	if eng, err = stream.Open(engineDir, o); err != nil {
		t.Fatal(err)
	}
	opened := disk.Trace()
	produceTo(t, eng, "two")
	trace := append(opened, disk.Trace()...)
	disk.SetTrace(false)
	kit.Check(t, eng.Close())

	// The write must precede every partition operation and the return of Open.
	touches := func(op string) bool { return strings.Contains(op, engineDir+"/topics/") }
	if !slices.ContainsFunc(trace, touches) {
		t.Fatalf("no operation on a partition:\n%s", strings.Join(trace, "\n"))
	}
	if i := slices.IndexFunc(opened, touches); i >= 0 {
		opened = opened[:i]
	}
	written := false // the store has written to its log
	for _, op := range opened {
		kind, name, _ := strings.Cut(op, " ")
		if !strings.HasPrefix(name, engineDir+"/meta/") || !strings.Contains(name, ".log") {
			continue
		}
		if kind == "sync" && written {
			return
		}
		written = written || kind == "write"
	}
	t.Fatalf("no synced write of the metadata in front of the first append:\n%s", strings.Join(trace, "\n"))
}

func produceTo(t *testing.T, eng *stream.Engine, value string) {
	t.Helper()
	p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(t)
	kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte(value)}))(t)
}

// Unsynced records that survive a kill and are then committed also survive a power cut. This holds even if the batch
// fills its segment exactly, so that recovery truncates nothing. (E3, A2)
func TestCommitAfterKillIsDurable(t *testing.T) {
	ctx := t.Context()
	for _, size := range []int{10, 900, 3000} {
		disk := vfs.NewSim(1)
		o := internals.OnFS(disk, stream.Options{MinFree: -1})
		eng, err := stream.Open(engineDir, o)
		kit.Check(t, err)
		kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{SegmentBytes: 1 << 10}))
		produceTo(t, eng, strings.Repeat("x", size))
		killed := disk.Crash()
		kit.Check(t, eng.Close())

		if eng, err = stream.Open(engineDir, internals.OnFS(killed, stream.Options{MinFree: -1})); err != nil {
			t.Fatal(err)
		}
		tp := stream.TopicPartition{Topic: "t"}
		c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: engineGroup, ManualCommit: true})
		kit.Check(t, err)
		if err := errors.Join(c.Assign(tp),
			c.CommitOffsets(ctx, stream.Offsets{tp: {Offset: 1, LeaderEpoch: -1}})); err != nil {
			t.Fatalf("%d bytes: %v", size, err)
		}
		cut := killed.Cut(vfs.Cut{Keep: 0})
		kit.Check(t, errors.Join(c.Close(ctx), eng.Close()))

		var events events
		if eng, err = stream.Open(engineDir, internals.OnFS(cut, stream.Options{MinFree: -1, Events: stream.Events{
			OffsetClamped: func(_ string, _ stream.TopicPartition, from, to int64) {
				events.add(fmt.Errorf("clamped from %d to %d", from, to))
			},
		}})); err != nil {
			t.Fatal(err)
		}
		_, err = readAll(ctx, eng, []stream.TopicPartition{tp}, 1)
		if c, cerr := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: engineGroup, ManualCommit: true}); cerr != nil {
			err = errors.Join(err, cerr)
		} else {
			is, cerr := c.Committed(ctx, tp)
			if is[tp].Offset != 1 {
				t.Errorf("%d bytes: committed is %+v", size, is)
			}
			err = errors.Join(err, cerr, c.Close(ctx))
		}
		if err := errors.Join(err, eng.Close(), events.err()); err != nil {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

// A short script with every kind of call survives a kill and a power cut after every operation. (A1 to A3, A5, A9, A10,
// C1, E3)
func TestEngineScriptSurvivesEveryCut(t *testing.T) {
	kit.LongOnly(t, "recovers an engine after every operation of a script")
	start := kit.Seed(t)
	cuts := 0
	for _, keep := range []float64{0, keepKilled} {
		stats, err := Campaign{Seed: start, Histories: 1, Images: *images, Workload: func(base *history) error {
			h := newEngineHistory(base, random(start, 8))
			h.keeps, h.depth = []float64{keep}, 1
			if err := script(t.Context(), h); err != nil {
				return failureAt(h.mu.step, start, err)
			}
			return nil
		}}.Run()
		kit.Check(t, err)
		cuts += stats.Cuts
	}
	t.Logf("%d cuts", cuts)
}

func script(ctx context.Context, h *engineHistory) (err error) {
	defer func() { err = errors.Join(err, h.closeEngine()) }()
	h.setStep("open")
	if err := h.open(1); err != nil {
		return err
	}
	steps := []func() error{
		func() error { h.setStep("create"); w := h.model(); return h.create(ctx, &w) },
		func() error { h.setStep("grow"); w := h.model(); return h.grow(ctx, &w) },
		func() error { h.setStep("produce"); return h.produce(ctx, h.partitions()[0]) },
		func() error { h.setStep("produce all"); return h.produceAll(ctx, h.partitions()) },
		func() error { h.setStep("named"); return h.produceNamed(ctx, h.partitions()[0]) },
		func() error { h.setStep("consume"); return h.consume(ctx, h.partitions()) },
		func() error { h.setStep("close and open"); return h.reopen(1) },
		func() error { h.setStep("named after close"); return h.produceNamed(ctx, h.partitions()[1]) },
		func() error { h.setStep("kill and open"); return h.crashAndOpen(keepKilled, 1) },
		func() error { h.setStep("produce after kill"); return h.produce(ctx, h.partitions()[0]) },
		func() error { h.setStep("consume after kill"); return h.consume(ctx, h.partitions()) },
		func() error { h.setStep("power cut and open"); return h.crashAndOpen(keepRandom, 1) },
		func() error { h.setStep("async after power cut"); return h.produceAsync(ctx, h.partitions()) },
		func() error { h.setStep("delete"); w := h.model(); return h.delete(ctx, &w) },
		func() error { h.setStep("create again"); w := h.model(); return h.create(ctx, &w) },
		func() error { h.setStep("produce again"); return h.produceAll(ctx, h.partitions()) },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
		if err := h.checkPending(); err != nil {
			return err
		}
	}
	return nil
}
