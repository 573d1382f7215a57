package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// A kill or a power cut at any operation of the cleaner leaves a directory that verifies and hides its aborted records:
// at once, after its recovery, and after a crash in that recovery. (A15, B2, F7)
func TestCleanerLeavesADirectoryThatVerifies(t *testing.T) {
	policies := map[string]map[string]string{
		"finished": {"runnel.delete.finished": "true"},
		"compact":  {"cleanup.policy": "compact", "delete.retention.ms": "0", "min.cleanable.dirty.ratio": "0"},
	}
	for name, policy := range policies {
		t.Run(name, func(t *testing.T) {
			seed := kit.Seed(t)
			var images []*vfs.Sim
			synctest.Test(t, func(t *testing.T) { images = cleanAbortedTransactions(t, policy, seed) })
			for i, image := range images {
				synctest.Test(t, func(t *testing.T) {
					again := verifyAcrossRecovery(t, image, seed)
					if i%kit.OneIn(16, 2) == 0 {
						verifyAcrossRecovery(t, again[(seed+uint64(i))%uint64(len(again))], seed)
					}
				})
			}
		})
	}
}

// crashImages returns the disk after a kill or a power cut at each operation of work.
func crashImages(sim *vfs.Sim, seed uint64, work func()) (images []*vfs.Sim) {
	var mu sync.Mutex
	sim.OnOp(func(op vfs.Op) {
		mu.Lock()
		defer mu.Unlock()
		if kit.Long() || (seed+uint64(op.N))%2 == 0 {
			images = append(images, sim.Crash())
		}
		if kit.Long() || (seed+uint64(op.N))%2 == 1 {
			images = append(images, sim.Cut(vfs.Cut{Seed: seed + uint64(op.N), Keep: -1}))
		}
	})
	defer sim.OnOp(nil)
	work()
	return images
}

// cleanAbortedTransactions lets the cleaner rewrite segments that have aborted transactions, and returns crashImages of
// that. Each segment keeps a dead job, so none goes whole.
func cleanAbortedTransactions(t *testing.T, policy map[string]string, seed uint64) []*vfs.Sim {
	ctx := t.Context()
	sim := vfs.NewSim(seed)
	eng := kit.Must(stream.Open(engineDir, internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{SegmentBytes: 1 << 10}))
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "t"}))(t)
	const transactions = 12
	for i := range transactions {
		value := []string{"dead", "aborted", "accepted", "aborted"}[i%4]
		txn := kit.Must(p.Begin(ctx))(t)
		kit.Must(txn.ProduceSync(ctx, &stream.Record{Topic: "jobs", Key: []byte(value), Value: []byte(value)}))(t)
		if value == "aborted" {
			kit.Check(t, txn.Abort(ctx))
		} else {
			kit.Check(t, txn.Commit(ctx))
		}
	}

	q := kit.Must(eng.NewQueue(ctx, gcQueue))(t)
	for answered := 0; answered < transactions/2; {
		for _, d := range kit.Must(q.Receive(ctx, 0))(t) {
			answered++
			if string(d.Value) == "dead" {
				kit.Check(t, q.Reject(ctx, nil, d))
			} else {
				kit.Check(t, q.Accept(ctx, d))
			}
		}
	}
	synctest.Wait()
	return crashImages(sim, seed, func() {
		kit.Check(t, eng.Admin().AlterTopic(ctx, "jobs", policy))
		kit.Advance(3 * time.Minute)
	})
}

// verifyAcrossRecovery checks an image before, in and after a run that cleans nothing. It returns crashImages of the
// recovery.
func verifyAcrossRecovery(t *testing.T, image *vfs.Sim, seed uint64) []*vfs.Sim {
	ctx := t.Context()
	verify := func(when string) {
		if found := kit.Must(findings(ctx, offline.Check, image))(t); slices.ContainsFunc(found, isDamage) {
			t.Fatalf("F7: %s: %v", when, found)
		}
	}
	verify("after the crash")

	var eng *stream.Engine
	images := crashImages(image, seed, func() {
		eng = kit.Must(stream.Open(engineDir, internals.OnFS(image, stream.Options{MinFree: -1, CleanInterval: broker.NoCleaning})))(t)
	})
	defer eng.Close()
	kit.Check(t, eng.Verify(ctx, func(d *stream.CorruptError) { t.Errorf("F7: in the next run: %v", d) }))
	kit.Check(t, findAborted(ctx, eng))
	kit.Check(t, eng.Close())
	verify("after the next run")
	return images
}

// findAborted returns an error if a ReadCommitted consumer gets an aborted record.
func findAborted(ctx context.Context, eng *stream.Engine) error {
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{"jobs"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted,
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for r, err := range c.Records(ctx) {
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return err
		}
		if string(r.Value) == "aborted" {
			return fmt.Errorf("B2: the aborted record at offset %d is visible", r.Offset)
		}
	}
	return nil
}
