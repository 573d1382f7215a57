package cron_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A job in another zone is a changed job, so the move does not run it a second time that day.
func TestChangedZone(t *testing.T) {
	withRig(t, func(r *rig) {
		r.runFor(12*time.Hour, nightly)
		job := nightly
		job.Location = time.FixedZone("west", -2*3600)
		r.runFor(day, job)
		r.requireTicks("1 03:00, 2 05:00")
	})
}

// An instance has written a tick, and has stopped before the sync. The next instance makes that tick durable.
func TestTickThatWasNotDurable(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "jobs", 1)
		r := &rig{t: t, eng: eng, client: eng}
		r.runFor(90*time.Minute, hourly)
		time.Sleep(30 * time.Minute)
		p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{Name: "cron.hourly", Acks: stream.AcksWritten}))(t)
		tick := stream.Header{Key: "runnel.tick", Value: fmt.Append(nil, time.Now().UnixMilli())}
		record := &stream.Record{Topic: "jobs", Sequence: time.Now().Unix(), Headers: []stream.Header{tick}}
		kit.Must(p.ProduceSync(t.Context(), record))(t)

		r.runFor(time.Minute, hourly)
		r.powerCut()
		r.requireTicks("1 01:00, 1 02:00")
	}, streamtest.WithOptions(stream.Options{SyncInterval: day}))
}

// A first start that could not be stored is stored again, or the job would lose the tick that it misses next.
func TestFirstStartIsStoredAfterAFailure(t *testing.T) {
	withRig(t, func(r *rig) {
		time.Sleep(12 * time.Hour)
		streamtest.CreateTopic(r.t, r.eng, "_runnel_cron", 1)
		streamtest.SlowRecord(r.t, r.eng, "_runnel_cron", 1, day) // it fails at its DeliveryTimeout
		r.runFor(time.Hour, nightly)
		time.Sleep(day)
		r.runFor(time.Minute, nightly)
		r.requireTicks("2 03:00")
		kit.Contains(r.t, r.log.String(), "cannot enqueue")
	})
}

// A long outage does not slow down the retry after a later error, and leaves no producer open.
func TestAfterALongOutage(t *testing.T) {
	withRig(t, func(r *rig) {
		job := hourly
		job.Topic = "later"
		stop := r.start(job)
		time.Sleep(90 * time.Minute)
		streamtest.CreateTopic(r.t, r.eng, "later", 1)
		time.Sleep(29 * time.Minute)

		fencing := kit.Must(r.eng.NewProducer(r.t.Context(), stream.ProducerConfig{Name: "cron.hourly"}))(r.t)
		kit.Check(r.t, fencing.Close(r.t.Context()))
		kit.Advance(time.Minute + time.Second)
		kit.Eq(r.t, "jobs a second after the tick", len(streamtest.ReadAll(r.t, r.eng, "later")), 2)

		stop()
		kit.Eq(r.t, "memory of open producers", r.eng.Metrics().Producers["cron.hourly"].BufferMemory, 0)
	})
}
