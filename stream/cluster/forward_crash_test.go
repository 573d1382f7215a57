package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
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

// device is an engine on a simulated disk that forwards topic t over a link of its own. Its records have a header with its name and a
// number that rises even across a wipe.
type device struct {
	t          *testing.T
	name       string
	hub        *streamtest.KafkaBroker
	link       *slowlink.Link
	disk       *vfs.Sim
	engine     *stream.Engine
	stop       func()
	clockShift atomic.Int64
	written    int
	durable    map[string]bool // the records that must arrive
}

func newDevice(t *testing.T, name string, hub *streamtest.KafkaBroker, disk *vfs.Sim) *device {
	d := &device{t: t, name: name, hub: hub, disk: disk, durable: map[string]bool{}}
	d.link = slowlink.New(hub.Dial, slowlink.Config{Rate: slowest, RoundTrip: roundTrip})
	t.Cleanup(d.link.Close)
	t.Cleanup(d.shutDown)
	d.boot()
	return d
}

// boot writes a record before the forwarder starts, so that the forwarder cannot tell new records by the end of the log.
func (d *device) boot() {
	o := stream.Options{WallClock: func() time.Time { return time.Now().Add(time.Duration(d.clockShift.Load())) }}
	internals.SetFS(&o, d.disk)
	engine := kit.Must(stream.Open("/device", &o))(d.t)
	d.engine = engine
	kit.Must(engine.Admin().EnsureTopic(d.t.Context(), "t", stream.TopicConfig{Partitions: 2, DeleteFinished: true}))(d.t)
	d.write(1, stream.AcksSynced)
	options := cluster.ForwardOptions{Topics: []string{"t"}, Client: &cluster.Options{Dial: d.link.Dial}, Logger: new(kit.Log).Logger()}
	d.stop = streamtest.Go(d.t, func(ctx context.Context) error { return cluster.Forward(ctx, engine, []string{d.hub.Addr}, options) })
	synctest.Wait()
}

func (d *device) write(n int, acks stream.Acks) {
	rs := make([]stream.Record, n)
	for i := range rs {
		d.written++
		id := fmt.Sprint(d.name, " ", d.written)
		rs[i] = stream.Record{Topic: "t", Key: []byte(strconv.Itoa(d.written % 5)), Value: make([]byte, 1000)}
		rs[i].Headers = []stream.Header{{Key: "id", Value: []byte(id)}}
		if acks == stream.AcksSynced {
			d.durable[id] = true
		}
	}
	kit.Eq(d.t, "failures", failures(kit.Must(produceAll(d.t, d.engine, stream.ProducerConfig{Acks: acks}, rs))(d.t)), nil)
}

func (d *device) shutDown() {
	d.stop()
	kit.Check(d.t, d.engine.Close())
}

func (d *device) cutPower(seed uint64) {
	d.disk.Halt(errors.New("no power"))
	d.link.Cut()
	internals.Broker(d.engine).Injection.Clients.Kill()
	d.stop()
	d.disk = d.disk.Cut(vfs.Cut{Seed: seed, Keep: -1})
}

func (d *device) catchUp() {
	d.t.Helper()
	d.link.SetDown(false)
	awaitForwarder(d.t, d.engine, "no backlog", hasNoBacklog)
	kit.Eq(d.t, "dead and dropped", forwarderOf(d.engine).Dead+forwarderOf(d.engine).Dropped, 0)
}

// requireEachOnce drops repeats by the rule of ForwardedFrom, and returns their number. What is left must have each durable record once,
// and the records of a device's key in order.
func requireEachOnce(t *testing.T, hub *stream.Engine, devices ...*device) (repeats int) {
	t.Helper()
	missing := map[string]bool{}
	for _, d := range devices {
		maps.Copy(missing, d.durable)
	}
	highest, latest := map[string]int64{}, map[string]int{}
	for _, r := range streamtest.ReadAll(t, hub, "t") {
		source, offset, ok := cluster.ForwardedFrom(r.Headers)
		kit.Eq(t, "has the header", ok, true)
		if seen, ok := highest[source]; ok && offset <= seen {
			repeats++
			continue
		}
		highest[source] = offset

		id := string(r.Headers[0].Value)
		var name string
		var number int
		kit.Must(fmt.Sscan(id, &name, &number))(t)
		key := name + "/" + string(r.Key)
		if number <= latest[key] {
			t.Fatalf("record %s comes after number %d", id, latest[key])
		}
		latest[key] = number
		delete(missing, id)
	}
	kit.Eq(t, "missing", slices.Sorted(maps.Keys(missing)), nil)
	return repeats
}

func TestForwardUnderFaults(t *testing.T) {
	kit.Sample(t, 3)
	kit.EachSeed(t, kit.Rounds(3, 100), func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			hub := streamtest.Kafka(t)
			create(t, hub.Engine, "t", 1+r.IntN(4))
			devices := []*device{newDevice(t, "a", hub, vfs.NewSim(1)), newDevice(t, "b", hub, vfs.NewSim(2))}
			images := map[*device]*vfs.Sim{devices[0]: vfs.NewSim(1), devices[1]: vfs.NewSim(2)} // an empty one is a wipe
			for range 40 {
				d := devices[r.IntN(2)]
				d.write(r.IntN(60), stream.AcksSynced)
				d.write(r.IntN(5), stream.AcksWritten)
				time.Sleep(time.Duration(r.IntN(4000)) * time.Millisecond)
				switch r.IntN(10) {
				case 0:
					d.link.SetDown(true)
					d.link.Freeze()
					time.Sleep(time.Duration(r.IntN(200)) * time.Second)
				case 1, 2:
					d.link.SetDown(false)
					d.link.Cut()
					d.clockShift.Store(0)
				case 3, 4:
					d.cutPower(r.Uint64())
					d.boot()
				case 5:
					d.cutPower(r.Uint64())
					d.clockShift.Store(-time.Now().UnixNano())
					d.boot()
				case 6:
					hub.Engine = streamtest.PowerCut(t, hub.Engine)
				case 7:
					images[d] = d.disk.Snapshot()
				case 8:
					d.shutDown()
					images[d] = d.disk.Snapshot()
					d.boot()
				case 9:
					d.catchUp()
					d.shutDown()
					d.disk = images[d].Snapshot()
					d.boot()
				}
			}
			for _, d := range devices {
				d.catchUp()
			}
			t.Logf("%d repeats", requireEachOnce(t, hub.Engine, devices...))
		})
	})
}

// Neither an outage of any length nor a clean stop in the middle of a backlog repeats a record.
func TestForwardRepeatsNothingWithoutACrash(t *testing.T) {
	kit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		hub := streamtest.Kafka(t)
		create(t, hub.Engine, "t", 3)
		d := newDevice(t, "a", hub, vfs.NewSim(1))
		d.write(500, stream.AcksSynced)
		time.Sleep(5 * time.Second)
		d.shutDown()
		d.boot()

		// The link dies after a request has arrived, and before its response has.
		before := hub.Engine.Metrics().AppendedRecords
		for hub.Engine.Metrics().AppendedRecords == before {
			time.Sleep(roundTrip / 4)
		}
		d.link.SetDown(true)
		d.link.Freeze()
		time.Sleep(kit.Size(10*time.Minute, 6*time.Hour))
		m := forwarderOf(d.engine)
		kit.Eq(t, "failing, blocked", []bool{m.Failing, m.Blocked}, []bool{true, false})
		d.catchUp()
		kit.Eq(t, "repeats", requireEachOnce(t, hub.Engine, d), 0)
	})
}

// Devices that start from one image have the same topic id, epoch and offsets. Only the records in the image are repeats.
func TestForwardFromCopiesOfAnImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hub := streamtest.Kafka(t)
		a := newDevice(t, "a", hub, vfs.NewSim(1))
		a.write(9, stream.AcksSynced)
		kit.Check(t, a.engine.Close()) // before the forwarder has stopped
		a.stop()
		b := newDevice(t, "b", hub, a.disk.Snapshot())
		a.boot()
		create(t, hub.Engine, "t", 2)
		for _, d := range []*device{a, b} {
			d.write(20, stream.AcksSynced)
			d.catchUp()
		}
		kit.Eq(t, "repeats", requireEachOnce(t, hub.Engine, a, b), 10)
	})
}

// A commit has room for the sources of 64 starts.
func TestForwardAfterManyStartsOffline(t *testing.T) {
	kit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		hub := streamtest.Kafka(t)
		d := newDevice(t, "a", hub, vfs.NewSim(1))
		d.link.SetDown(true)
		for range kit.Size(70, 700) {
			d.shutDown()
			d.boot()
		}
		create(t, hub.Engine, "t", 2)
		d.catchUp()
		kit.Eq(t, "repeats", requireEachOnce(t, hub.Engine, d), 0)
	})
}

// The backlog has filled the disk, and begins with a record that needs room for a dead letter.
func TestForwardEmptiesAFullDisk(t *testing.T) {
	behindLink(t, slowlink.Config{}, func(t *testing.T, b *farBroker) {
		disk := vfs.NewSim(1)
		o := stream.Options{MinFree: 4 << 20}
		internals.SetFS(&o, disk)
		e := kit.Must(stream.Open("/device", &o))(t)
		defer e.Close()
		disk.SetFree(12 << 20)
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{DeleteFinished: true, SegmentBytes: 2 << 20}))
		kit.Check(t, b.Engine.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		rs := noise("t", 120, 100_000)
		rs[0] = stream.Record{Topic: "t", Value: make([]byte, 900_000)}
		results := kit.Must(produceAll(t, e, stream.ProducerConfig{}, rs))(t)
		kit.Is(t, results[119].Err, stream.ErrDiskFull)

		b.forward(t, e, "t")
		m := awaitForwarder(t, e, "no backlog", hasNoBacklog)
		kit.Eq(t, "dead, sent", []int64{m.Dead, m.Sent}, []int64{1, int64(119 - len(failures(results)))})
		time.Sleep(time.Minute)
		kit.Eq(t, "later failures", failures(kit.Must(produceAll(t, e, stream.ProducerConfig{}, rs[1:30]))(t)), nil)
	})
}
