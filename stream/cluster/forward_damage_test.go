package cluster_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	damagedDir     = "/device/topics/t-0"
	damagedSegment = damagedDir + "/00000000000000000000.log"
)

// damagedDevice returns an engine whose topic t has 10 batches of 10 records, of which the first two count as sent.
func damagedDevice(t *testing.T, harm func(disk *vfs.Sim, batchBytes int64) error) *stream.Engine {
	disk := vfs.NewSim(1)
	var o stream.Options
	internals.SetFS(&o, disk)
	e := kit.Must(stream.Open("/device", &o))(t)
	create(t, e, "t", 1)
	for range 10 {
		kit.Must(produceAll(t, e, stream.ProducerConfig{Linger: time.Second}, noise("t", 10, 100)))(t)
	}
	kit.Check(t, e.Admin().SetOffsets(t.Context(), "runnel-forward", stream.Offsets{tp("t", 0): {Offset: 20}}))
	kit.Check(t, e.Close())
	kit.Check(t, harm(disk, kit.Must(disk.Stat(damagedSegment))(t).Size/10))
	e = kit.Must(stream.Open("/device", &o))(t)
	t.Cleanup(func() { kit.Check(t, e.Close()) })
	return e
}

func flipInBatch(number int64) func(*vfs.Sim, int64) error {
	return func(disk *vfs.Sim, batchBytes int64) error {
		return disk.FlipBit(damagedSegment, number*batchBytes+500)
	}
}

func cutInBatch(number int64) func(*vfs.Sim, int64) error {
	return func(disk *vfs.Sim, batchBytes int64) error {
		f, err := disk.Open(damagedSegment, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		return f.Truncate(number*batchBytes + 500)
	}
}

func TestForwardSkipsDamage(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(*vfs.Sim, int64) error
		lost int
	}{
		"a bit":                    {flipInBatch(4), 10},
		"a bit in the last batch":  {flipInBatch(9), 10},
		"a cut":                    {cutInBatch(7), 30},
		"a cut into what was sent": {cutInBatch(1), 80},
		"a missing file":           {func(disk *vfs.Sim, _ int64) error { return disk.Remove(damagedSegment) }, 80},
		"a missing directory":      {func(disk *vfs.Sim, _ int64) error { return vfs.RemoveTree(disk, damagedDir) }, 80},
	} {
		t.Run(name, func(t *testing.T) {
			behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
				create(t, b.Engine, "t", 1)
				e := damagedDevice(t, c.harm)
				_, stop := b.forward(t, e, "t")
				kit.Says(t, awaitForwarder(t, e, "the alert", isBlocked).LastError, stream.ErrCorrupt, "SkipCorrupt")
				stop()

				b.link.SetDown(true)
				var log kit.Log
				o := cluster.ForwardOptions{Topics: []string{"t"}, Client: &cluster.Options{Dial: b.link.Dial}, SkipCorrupt: true, Logger: log.Logger()}
				streamtest.Go(t, func(ctx context.Context) error { return cluster.Forward(ctx, e, []string{b.Addr}, o) })
				synctest.Wait()
				streamtest.Produce(t, e, "t", "new")
				b.link.SetDown(false)
				time.Sleep(2 * time.Minute)
				m := awaitForwarder(t, e, "no backlog", hasNoBacklog)
				arrived := len(streamtest.ReadAll(t, b.Engine, "t"))
				kit.Eq(t, "arrived and dropped", fmt.Sprint(arrived, m.Dropped), fmt.Sprint(81-c.lost, c.lost))
				kit.Contains(t, log.String(), "damaged records are skipped")
			})
		})
	}
}

// A program that ends because its first record is refused must find the partition usable at its next start.
func TestForwardSkipsALostEndWhileItStops(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		e := damagedDevice(t, cutInBatch(7))
		stopped, stop := context.WithCancel(t.Context())
		stop()
		o := cluster.ForwardOptions{Topics: []string{"t"}, Client: &cluster.Options{Dial: b.link.Dial}, SkipCorrupt: true}
		o.Logger = new(kit.Log).Logger()
		kit.Is(t, cluster.Forward(stopped, e, []string{b.Addr}, o), context.Canceled)
		streamtest.Produce(t, e, "t", "new")
	})
}

// Records that the disk does not let the forwarder skip do not count as dropped.
func TestForwardSkipsNothingOnAFailingDisk(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		create(t, b.Engine, "t", 1)
		var disk *vfs.Sim
		e := damagedDevice(t, func(d *vfs.Sim, batchBytes int64) error {
			disk = d
			return flipInBatch(2)(d, batchBytes)
		})
		b.link.SetDown(true)
		o := cluster.ForwardOptions{Topics: []string{"t"}, Client: &cluster.Options{Dial: b.link.Dial}, SkipCorrupt: true}
		o.Logger = new(kit.Log).Logger()
		streamtest.Go(t, func(ctx context.Context) error { return cluster.Forward(ctx, e, []string{b.Addr}, o) })
		kit.Advance(time.Minute)
		disk.Inject(vfs.Failing(vfs.OpSync, "/meta/", errBoom))
		defer disk.Inject(nil)
		b.link.SetDown(false)
		m := awaitForwarder(t, e, "the alert", isBlocked)
		kit.Contains(t, m.LastError.Error(), "cannot skip")
		kit.Eq(t, "dropped", m.Dropped, 0)
	})
}
