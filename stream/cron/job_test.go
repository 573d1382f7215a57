package cron_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (r *rig) queue(c stream.QueueConfig) stream.Queue {
	c.Topics = []string{"jobs"}
	return kit.Must(r.client.NewQueue(r.t.Context(), c))(r.t)
}

// zoneWithChange returns a zone that has had an offset since 1970, and another one before.
func zoneWithChange(t *testing.T, name string, offset int32) *time.Location {
	data := append([]byte("TZif"), make([]byte, 16)...)
	for _, n := range []uint32{0, 0, 0, 1, 2, 2, 0} { // the counts, and the time of the change
		data = binary.BigEndian.AppendUint32(data, n)
	}
	data = append(data, 1, 0, 0, 0, 0, 0, 0) // the change leads to the second offset; the first is 0
	data = binary.BigEndian.AppendUint32(data, uint32(offset))
	data = append(data, 0, 0, 'X', 0)
	return kit.Must(time.LoadLocationFromTZData(name, data))(t)
}

// Eight ticks during a pause give one call. A tick that was skipped stays skipped after a restart.
func TestSkipIfOpen(t *testing.T) {
	for _, window := range []time.Duration{0, 7 * day} {
		t.Run(fmt.Sprint("DedupWindow ", window), func(t *testing.T) {
			withBoth(t, func(r *rig, start func(...cron.Job) func()) {
				ctx := r.t.Context()
				r.client = struct{ stream.Client }{r.eng}
				job := hourly
				job.SkipIfOpen = true
				q := r.queue(stream.QueueConfig{Group: "pool", DedupWindow: window})
				kit.Check(r.t, r.eng.Jobs("pool").Pause(ctx))
				var calls []string
				stopWork := streamtest.Go(r.t, func(ctx context.Context) error {
					return q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
						tick, _ := cron.Tick(d.Record)
						calls = append(calls, tick.Format("15"))
						switch tick.Hour() {
						case 10:
							return stream.Reject(errors.New("a dead job is not open"))
						case 11:
							if time.Now().Hour() == 11 {
								return stream.Snooze(90 * time.Minute)
							}
						}
						return nil
					})
				})
				stop := start(job)
				time.Sleep(8*time.Hour + time.Minute)
				stop()
				kit.Check(r.t, r.eng.Jobs("pool").Resume(ctx))
				time.Sleep(time.Minute)
				start(job)
				time.Sleep(5 * time.Hour)
				stopWork()
				kit.Eq(r.t, "calls", strings.Join(calls, " "), "01 09 10 11 11 13")
				kit.Contains(r.t, r.log.String(), "the last one is ready")
			})
		})
	}
}

// One queue in which the job is open is enough, even if that queue is closed.
func TestSkipIfOpenAsksEachQueue(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		ctx := r.t.Context()
		job := hourly
		job.SkipIfOpen = true
		names := []string{"first", "second"}
		for _, name := range names {
			kit.Check(r.t, r.queue(stream.QueueConfig{Group: name}).Close(ctx))
		}
		start(job)
		time.Sleep(90 * time.Minute)
		for _, name := range names {
			kit.Must(r.eng.Jobs(name).Cancel(ctx, stream.JobFilter{All: true}))(r.t)
			time.Sleep(time.Hour)
		}
		r.requireTicks("1 01:00, 1 03:00")
	})
}

// answeredBy is a client whose queues seem to be those of another engine.
type answeredBy struct {
	stream.Client
	other *stream.Engine
}

func (c answeredBy) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	_, _ = c.other.NewProducer(ctx, stream.ProducerConfig{}) // the engine makes itself known even if it is closed
	return c.Client.NewProducer(context.Background(), config)
}

// If a queue cannot say whether the last job is open, the tick is neither enqueued nor skipped.
func TestSkipIfOpenWithoutAnAnswer(t *testing.T) {
	withRig(t, func(r *rig) {
		other := &rig{t: r.t, eng: streamtest.New(r.t)}
		other.client = other.eng
		streamtest.CreateTopic(r.t, other.eng, "jobs", 1)
		other.queue(stream.QueueConfig{Group: "pool"})
		kit.Check(r.t, other.eng.Close())
		r.client = answeredBy{r.eng, other.eng}
		job := hourly
		job.SkipIfOpen = true

		s, _ := r.schedule(job)
		kit.Says(r.t, cron.Run(r.t.Context(), r.client, cron.Config{Jobs: []cron.Job{job}}), stream.ErrClosed, "hourly")
		r.requireTicks("1 01:00, 1 01:00")
		kit.Contains(r.t, r.log.String(), "cannot enqueue")
		kit.Eq(r.t, "jobs", describe(s.List(r.t.Context())), "default/hourly 1 02:00 +00")
	})
}

func TestSkipIfOpenOnACluster(t *testing.T) {
	withCluster(t, func(r *rig) {
		job := hourly
		job.SkipIfOpen = true
		kit.Says(r.t, r.open().Set(r.t.Context(), job), stream.ErrUnsupported, "SkipIfOpen")
		kit.Says(r.t, cron.Run(r.t.Context(), r.client, cron.Config{Jobs: []cron.Job{job}}), stream.ErrUnsupported, "SkipIfOpen")
		kit.Eq(r.t, "hour of the error", time.Now().Hour(), 0)
	})
}

func TestMaxLateness(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		job := nightly
		job.MaxLateness = time.Hour
		start(job)()
		time.Sleep(4 * time.Hour)
		start(job)()
		r.requireTicks("1 03:00")
		time.Sleep(day + time.Second)
		start(job)
		r.requireTicks("1 03:00")
		kit.Contains(r.t, r.log.String(), "later than MaxLateness")
		time.Sleep(day)
		r.requireTicks("1 03:00, 3 03:00")
	})
}

func TestWarningsOfSurprises(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		start(cron.Job{Name: "n", Schedule: "0 0 1-7 * */7", Topic: "jobs", Headers: []stream.Header{stream.JobID("n")}})
		kit.Contains(r.t, r.log.String(), "a crontab would need both")
		kit.Contains(r.t, r.log.String(), "the same JobID")
	})
	withRig(t, func(r *rig) {
		r.start(cron.Job{Name: "n", Schedule: "@daily", Topic: "jobs", Key: []byte("ann")})
		kit.Contains(r.t, r.log.String(), "whatever its Key")
	})
}

// A zone that keeps its name and changes its offset is another zone, so the move runs no job a second time that day.
func TestZoneChangesUnderItsName(t *testing.T) {
	for name, zone := range map[string]func(offset int32) *time.Location{
		"host":  func(offset int32) *time.Location { return zoneWithChange(t, "Local", offset) },
		"fixed": func(offset int32) *time.Location { return time.FixedZone("office", int(offset)) },
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				job := nightly
				job.Location = zone(3600)
				r.runFor(12*time.Hour, job)
				job.Location = zone(-3600)
				r.runFor(day, job)
				r.requireTicks("1 02:00, 2 04:00")
			})
		})
	}
}

// The mark of release 3 knows a zone only by its name. The tick that is missed during the upgrade is still enqueued.
func TestMarkOfAnEarlierVersion(t *testing.T) {
	withRig(t, func(r *rig) {
		streamtest.CreateTopic(r.t, r.eng, "_runnel_cron", 1)
		p := kit.Must(r.eng.NewProducer(r.t.Context(), stream.ProducerConfig{Name: "cron.nightly"}))(r.t)
		mark := &stream.Record{Topic: "_runnel_cron", Sequence: time.Now().Unix()<<24 | 0xd8c6d0}
		kit.Must(p.ProduceSync(r.t.Context(), mark))(r.t)
		time.Sleep(12 * time.Hour)
		job := nightly
		job.Location = zoneWithChange(r.t, "Local", 3600)
		r.runFor(time.Minute, job)
		r.requireTicks("1 02:00")
	})
}

// Alerts may name any of these series.
func TestEachJobOfRunHasItsSeries(t *testing.T) {
	withRig(t, func(r *rig) {
		r.runFor(time.Hour, tenants(103)...)
		records := map[string]float64{}
		for _, family := range internals.FamiliesOf(r.eng.Metrics()) {
			if family.Name == "runnel_producer_records_total" {
				for _, sample := range family.Samples {
					records[sample.Labels[0]] = sample.Value
				}
			}
		}
		kit.Eq(r.t, "series", len(records), 103)
		kit.Eq(r.t, "a start and a tick", records["cron.report/0"], 2)
	})
}

// A tick that has been enqueued is not reported as skipped by the next start.
func TestEnqueuedTickIsNotSkipped(t *testing.T) {
	withRig(t, func(r *rig) {
		job := nightly
		job.MaxLateness = time.Minute
		r.runFor(12*time.Hour, job)
		r.runFor(time.Minute, job)
		kit.Eq(r.t, "records of the start and of skips", r.count("_runnel_cron"), 1)
	})
}

// A skip that cannot be stored is decided again, and a missing topic does not keep a late tick from being skipped.
func TestSkipOnAFullDisk(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		job := hourly
		job.SkipIfOpen = true
		r.queue(stream.QueueConfig{Group: "pool"})
		stop := start(job, cron.Job{Name: "late", Schedule: "@hourly", Topic: "missing", MaxLateness: time.Minute})
		time.Sleep(90 * time.Minute)
		kit.Contains(r.t, r.log.String(), "later than MaxLateness")
		lift := streamtest.FillDisk(r.t, r.eng)
		time.Sleep(time.Hour)
		lift()
		time.Sleep(2 * time.Minute)
		stop()
		kit.Must(r.eng.Jobs("pool").Cancel(r.t.Context(), stream.JobFilter{All: true}))(r.t)
		start(job)
		r.requireTicks("1 01:00")
	})
}
