package consumer_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// sendValue sends a record to topic "a", and waits as acks says.
func sendValue(ctx context.Context, p stream.Producer, value string, acks stream.Acks) error {
	_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte(value), Acks: acks})
	return err
}

// By default, only a record whose producer waits for a sync is held back, with those behind it. The other levels ignore the Acks. (B5)
func TestVisibilityDuringASync(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		reader := func(v stream.Visibility) stream.Consumer {
			return rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Visibility: v, MaxWait: time.Second})
		}
		usual, published, durable := reader(0), reader(stream.Published), reader(stream.Durable)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Check(t, sendValue(t.Context(), p, "before", stream.AcksWritten))
		release := d.Hang()
		defer release()
		go func() { rig.Report(t, sendValue(t.Context(), p, "synced", stream.AcksSynced)) }()
		synctest.Wait()
		kit.Check(t, sendValue(t.Context(), rig.NewProducer(t, eng, stream.ProducerConfig{}), "behind", stream.AcksWritten))

		rig.WantDuration(t, "poll", 0, func() { kit.Eq(t, "by default", rig.Poll(t, usual, 9), []string{"before"}) })
		kit.Eq(t, "Published", rig.Poll(t, published, 9), []string{"before", "synced", "behind"})
		kit.Eq(t, "Durable", len(rig.Poll(t, durable, 9)), 0)
		late := reader(0)

		time.AfterFunc(30*time.Millisecond, release)
		rig.WantDuration(t, "poll", 30*time.Millisecond, func() {
			kit.Eq(t, "after the sync", rig.Poll(t, usual, 9), []string{"synced", "behind"})
		})
		kit.Eq(t, "from the end during the sync", rig.Poll(t, late, 9), []string{"synced", "behind"})
	})
}

// A record becomes visible although its producer has left before the sync began, and no background sync is due.
func TestRecordIsVisibleAfterItsProducerGaveUp(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, _ *rig.SlowDisk, eng *stream.Engine) {
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Second})
		var refuses atomic.Bool
		internals.Broker(eng).Injection.SetSyncFault(func(context.Context, stream.TopicPartition) error {
			if refuses.Swap(false) {
				return context.Canceled
			}
			return nil
		})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		for range 2 {
			refuses.Store(true)
			kit.Is(t, sendValue(t.Context(), p, "left", stream.AcksSynced), stream.ErrOutcomeUnknown)
			rig.WantDuration(t, "poll", 100*time.Millisecond, func() { kit.Eq(t, "records", rig.Poll(t, c, 9), []string{"left"}) })
		}
	})
}

// A consumer never gets the record of a sync that fails. It continues with the record that takes its offset.
func TestRecordOfAFailedSyncIsNeverVisible(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Hour})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Check(t, sendValue(t.Context(), p, "first", stream.AcksSynced))
		kit.Eq(t, "records", rig.Poll(t, c, 9), []string{"first"})
		d.OnSync(func(string) { time.Sleep(time.Second) })
		d.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".log") {
				return errors.New("the disk has failed")
			}
			return nil
		})
		go func() {
			if err := sendValue(t.Context(), p, "lost", stream.AcksSynced); !errors.Is(err, stream.ErrOutcomeUnknown) {
				t.Errorf("the failed sync gave %v", err)
			}
			d.OnSync(nil)
			d.Inject(nil)
			time.Sleep(time.Minute)
			rig.Report(t, sendValue(t.Context(), p, "next", stream.AcksSynced))
		}()
		kit.Eq(t, "records", rig.Poll(t, c, 9), []string{"next"})
	})
}

// A consumer that waits for a record gets the error if the partition cannot be reopened after the failed sync.
func TestConsumerDoesNotWaitForASyncOnABrokenDisk(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Hour})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Check(t, sendValue(t.Context(), p, "first", stream.AcksSynced))
		kit.Eq(t, "records", rig.Poll(t, c, 9), []string{"first"})
		rig.Failing(eng, d.Sim, "topics/a-0", vfs.OpSync, vfs.OpCreate, vfs.OpTruncate)
		kit.Is(t, sendValue(t.Context(), p, "lost", stream.AcksSynced), stream.ErrOutcomeUnknown)
		rig.WantDuration(t, "poll", 5*time.Second, func() {
			_, err := c.Poll(t.Context(), 9)
			kit.Is(t, err, stream.ErrPartitionFailed)
		})
		d.Inject(nil)
		kit.Advance(time.Minute)
	})
}

// With Remote.Sync the producer waits for the store. A consumer waits only for the disk, even behind an upload that hangs.
func TestVisibilityDoesNotWaitForTheRemoteCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := memstore.New().View()
		eng := kit.Must(stream.Open("/data", internals.OnFS(vfs.NewMemory(), stream.Options{
			MinFree: -1, Remote: &stream.Remote{Store: link, Sync: true},
		})))(t)
		defer eng.Close()
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Second})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		link.Inject(memstore.Latency(2 * time.Second))
		acks := make(chan error, 3)
		for range cap(acks) {
			began := time.Now()
			go func() { acks <- sendValue(t.Context(), p, "x", stream.AcksSynced) }()
			kit.Eq(t, "records", rig.Poll(t, c, 9), []string{"x"})
			if took := time.Since(began); took > 5*time.Millisecond {
				t.Errorf("the record took %v", took)
			}
			time.Sleep(50 * time.Millisecond)
		}
		kit.Eq(t, "acknowledgements so far", len(acks), 0)
		for range cap(acks) {
			kit.Check(t, <-acks)
		}
	})
}

// A read-only engine cannot know which producers wait for a sync.
func TestReadOnlyEngineShowsARecordDuringItsSync(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Check(t, sendValue(t.Context(), p, "first", stream.AcksSynced))
		release := d.Hang()
		go func() { rig.Report(t, sendValue(t.Context(), p, "second", stream.AcksSynced)) }()
		defer synctest.Wait()
		defer release()
		synctest.Wait()
		beside := kit.Must(stream.Open("/data", internals.OnFS(d, stream.Options{ReadOnly: true})))(t)
		defer beside.Close()
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, beside, rig.TP("a", 0))), []string{"first", "second"})
	})
}
