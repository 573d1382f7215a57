package keeper_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/wire"
)

// A running job goes on through the loss of its connection or its server, and keeps the slot of its key (G3, G9).
func TestLeaseOutlivesTheServer(t *testing.T) {
	for name, stop := range map[string]func(*site){"Close": (*site).stop, "power cut": (*site).cutPower, "machine": (*site).loseMachine} {
		t.Run(name, func(t *testing.T) {
			(&site{store: memstore.New()}).run(t, func(s *site) {
				config := stream.QueueConfig{PerKey: 1, Workers: 2}
				attempts := s.connect().run(config)
				s.enqueue("a", "key")
				s.enqueue("b", "key")
				a := next(s, attempts)
				others := s.connect().run(config)
				kit.Advance(5 * time.Second)

				stop(s)
				kit.Advance(time.Second)
				s.start()
				kit.Advance(2 * time.Minute)
				kit.Check(s, context.Cause(a.ctx))
				kit.Eq(s, "other attempts", len(attempts)+len(others), 0)
				kit.Check(s, a.Finish(a.ctx, []byte("result")))
				s.wantJob("a", stream.JobFinished, 1)
				s.wantJob("b", stream.JobInWork, 1)
			})
		})
	}
}

// A worker that is cut off stops its handler no later than the job goes to another. Its late result changes nothing (G3).
func TestWorkerThatIsCutOff(t *testing.T) {
	onSite(t, func(s *site) {
		first := s.connect()
		s.enqueue("a", "")
		old := next(s, first.run(stream.QueueConfig{}))
		others := s.connect().run(stream.QueueConfig{})
		kit.Advance(15 * time.Second)
		first.isCutOff.Store(true)

		kit.Eq(s, "attempt", next(s, others).Attempt, 2)
		kit.Advance(0)
		kit.Is(s, context.Cause(old.ctx), stream.ErrLeaseLost)
		kit.Advance(time.Minute)
		kit.Eq(s, "members", kit.Must(s.eng.Admin().Groups(s.Context(), "q"))(s)[0].Queue.Open, 1)
		first.reconnect()
		s.wantJob("a", stream.JobInWork, 2)
	})
}

// An outage longer than the lease uses no attempt, and keeps the success of a job that has ended within its lease (G4).
func TestLongOutage(t *testing.T) {
	onSite(t, func(s *site) {
		attempts := s.connect().run(stream.QueueConfig{Workers: 2, MaxAttempts: 1})
		s.enqueue("done", "")
		done := next(s, attempts)
		s.enqueue("stopped", "")
		stopped := next(s, attempts)
		s.stop()
		done.result <- nil
		kit.Advance(2 * time.Minute)
		kit.Is(s, context.Cause(stopped.ctx), stream.ErrLeaseLost)
		s.start()
		s.wantJob("done", stream.JobFinished, 1)
		kit.Eq(s, "attempt", next(s, attempts).Attempt, 1)
	})
}

// With Sync, a job whose attempt is lost with the machine is stopped before the standby starts it again (G3).
func TestAttemptThatTheStoreLacks(t *testing.T) {
	(&site{store: memstore.New()}).run(t, func(s *site) {
		s.enqueue("a", "", stream.NotBefore(time.Now().Add(2*time.Second)))
		attempts := s.connect().run(stream.QueueConfig{Lease: time.Hour})
		s.link.SetDown(true)
		a := next(s, attempts)
		kit.Advance(5 * time.Second)
		s.loseMachine()
		s.start()
		kit.Is(s, context.Cause(a.ctx), stream.ErrLeaseLost)
	})
}

// A call whose reply is lost has its effect once, and reports it (G4, G5, G14).
func TestLostReplies(t *testing.T) {
	onSite(t, func(s *site) {
		ctx, in := s.Context(), s.connect()
		q := in.queue(stream.QueueConfig{})
		for _, id := range []string{"a", "b", "c"} {
			s.enqueue(id, "")
		}
		in.loseReplies()
		ds := kit.Must(q.Receive(ctx, 3))(s)
		kit.Eq(s, "attempt", ds[0].Attempt, 1)

		in.loseReplies()
		kit.Check(s, q.Accept(ctx, ds[0]))
		kit.Is(s, q.Accept(ctx, ds[0]), stream.ErrLeaseLost)
		in.loseReplies()
		kit.Check(s, ds[1].Finish(ctx, nil, stream.Record{Topic: "out", Value: []byte("finished")}))
		kit.Eq(s, "output", s.output(), []string{"finished"})

		in.loseReplies()
		_, err := in.jobs().Cancel(ctx, stream.JobFilter{ID: "c"})
		kit.Is(s, err, stream.ErrOutcomeUnknown)
		in.loseReplies()
		kit.Is(s, ds[2].Finish(ctx, nil), stream.ErrJobCancelled)
	})
}

// The records of a Save are produced once, although its connection breaks after the commit (G14).
func TestRepeatedSave(t *testing.T) {
	(&site{store: memstore.New()}).run(t, func(s *site) {
		in := s.connect()
		s.enqueue("a", "")
		a := next(s, in.run(stream.QueueConfig{}))
		for _, want := range []error{nil, stream.ErrOutcomeUnknown} { // the second one leaves no trace in the note
			kit.Advance(time.Second)
			time.AfterFunc(10*time.Millisecond, in.reconnect) // while the call waits for the store
			kit.Is(s, a.Save(a.ctx, "step", nil, stream.Record{Topic: "out", Value: []byte("v")}), want)
		}
		kit.Eq(s, "output", s.output(), []string{"v", "v"})
	})
}

// A Finish that gets through only after its lease has run out does not pass for a success (G14).
func TestFinishAfterTheLease(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		s.enqueue("a", "")
		s.enqueue("b", "")
		q := in.queue(stream.QueueConfig{Lease: 2 * time.Second})
		for _, end := range []func(*stream.Delivery) error{
			func(d *stream.Delivery) error { return d.Finish(s.Context(), nil) },
			func(d *stream.Delivery) error { return q.Accept(s.Context(), d) },
		} {
			d := kit.Must(q.Receive(s.Context(), 1))(s)[0]
			in.isCutOff.Store(true)
			time.AfterFunc(3*time.Second, in.reconnect)
			kit.Is(s, end(d), stream.ErrOutcomeUnknown)
			s.wantJob(d.ID, stream.JobReady, d.Attempt)
		}
	})
}

// A signal, a cancel, a wait and the combined settings all hold across a restart of the server (G11, G16).
func TestRestartDuringAttempts(t *testing.T) {
	onSite(t, func(s *site) {
		ctx, in := s.Context(), s.connect()
		attempts := in.run(stream.QueueConfig{Workers: 2, MaxAttempts: 3})
		s.enqueue("signalled", "")
		signalled := next(s, attempts)
		s.enqueue("cancelled", "")
		cancelled := next(s, attempts)
		in.queue(stream.QueueConfig{MaxAttempts: 7})
		kit.Check(s, in.jobs().Signal(ctx, "signalled", "go", nil))
		waited := make(chan error, 1)
		go func() {
			_, err := in.jobs().Wait(ctx, "cancelled")
			waited <- err
		}()

		kit.Advance(time.Second)
		s.stop()
		s.start()
		kit.Advance(time.Second)
		kit.Must(in.jobs().Cancel(ctx, stream.JobFilter{ID: "cancelled"}))(s)
		kit.Advance(0)
		kit.Is(s, context.Cause(cancelled.ctx), stream.ErrJobCancelled)
		kit.Is(s, next(s, waited), stream.ErrJobCancelled)
		signalled.result <- stream.Suspend(time.Time{})
		kit.Eq(s, "woken", next(s, attempts).ID, "signalled")
		kit.Eq(s, "MaxAttempts", kit.Must(in.Admin().Groups(ctx, "q"))(s)[0].Queue.MaxAttempts, 7)
	})
}

// A job that kills each worker that runs it becomes dead, and no job beside it does, however busy the workers are (G6).
func TestJobThatKillsWorkers(t *testing.T) {
	onSite(t, func(s *site) {
		s.enqueue("poison", "")
		for i := range 20 {
			s.enqueue(strconv.Itoa(i), "")
		}
		for range 10 {
			in := s.connect()
			ctx, kill := context.WithTimeout(s.Context(), time.Minute)
			_ = in.queue(stream.QueueConfig{Workers: 4, MaxAttempts: 2}).Run(ctx, func(_ context.Context, d *stream.Delivery) error {
				if d.ID == "poison" {
					in.isCutOff.Store(true)
					kill()
				}
				time.Sleep(time.Second)
				return stream.Snooze(0)
			})
			kill()
			_ = in.Close()
		}
		var dead []string
		for job, err := range s.eng.Jobs("q").List(s.Context(), stream.JobFilter{States: []stream.JobState{stream.JobDead}}) {
			kit.Check(s, err)
			dead = append(dead, job.ID)
		}
		kit.Eq(s, "dead", dead, []string{"poison"})
	})
}

// A long list survives lost replies, frees its cursor, and never takes a restart of the server for its end (G13).
func TestLongList(t *testing.T) {
	const jobs = 1000
	onSite(t, func(s *site) {
		ctx, in := s.Context(), s.connect()
		in.queue(stream.QueueConfig{})
		records := make([]stream.Record, jobs)
		for i := range records {
			records[i].Topic = "jobs"
		}
		kit.Must(kit.Must(in.NewProducer(ctx, stream.ProducerConfig{}))(s).ProduceAll(ctx, records, nil))(s)
		list := func(atFirst func()) (n int64, last error) {
			for job, err := range in.jobs().List(ctx, stream.JobFilter{}) {
				if n == 0 {
					atFirst()
				}
				last = err
				if err == nil && job.Offset == n {
					n++
				}
			}
			return n, last
		}
		kit.Eq(s, "listed", kit.Must(list(in.loseReplies))(s), jobs)
		_, err := list(func() {
			s.stop()
			s.start()
		})
		kit.Is(s, err, stream.ErrTimeout)

		for range 200 {
			for _, err := range in.jobs().List(ctx, stream.JobFilter{Offset: new(int64(0))}) {
				kit.Check(s, err)
			}
		}
		page, from, err := in.jobs().Page(ctx, stream.JobReady, "", 150)
		kit.Check(s, err)
		kit.Eq(s, "page", fmt.Sprint(len(page), page[149].Offset, from != ""), "150 149 true")
	})
}

// The calls need the server's password, and keep to its limits. Callers of Wait leave memory for the workers.
func TestLimitsOfTheServer(t *testing.T) {
	options := wire.Options{
		MaxRequestBytes: 1 << 20, RequestMemory: 1 << 20,
		Authenticate: func(_, password string) bool { return password == "right" },
	}
	(&site{options: options}).run(t, func(s *site) {
		ctx, in := s.Context(), &instance{site: s}
		o := &cluster.Options{Dial: in.dial, FullQueues: true, SASL: cluster.Plain("ann", "wrong")}
		_, err := cluster.Connect(ctx, []string{"runnel"}, o)
		kit.Is(s, err, cluster.ErrAccessDenied)
		o.SASL = cluster.Plain("ann", "right")
		in.Client = kit.Must(cluster.Connect(ctx, []string{"runnel"}, o))(s)
		defer in.Close()

		s.enqueue("a", "")
		a := next(s, in.run(stream.QueueConfig{Lease: 3 * time.Second}))
		kit.Is(s, a.Finish(ctx, nil, stream.Record{Topic: "out", Value: make([]byte, 1<<20)}), stream.ErrRecordTooLarge)
		var waits sync.WaitGroup
		var finished atomic.Int32
		for range 200 {
			waits.Go(func() {
				if _, err := in.jobs().Wait(ctx, "a"); err == nil {
					finished.Add(1)
				}
			})
		}
		kit.Advance(5 * time.Second)
		kit.Check(s, a.Finish(a.ctx, nil, stream.Record{Topic: "out", Value: make([]byte, 100<<10)}))
		waits.Wait()
		kit.Eq(s, "waits", finished.Load(), 200)
	})
}

// A recurring job can skip its ticks while the last one is open on the server (C5).
func TestRecurringJobSkipsIfOpen(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		attempts := in.run(stream.QueueConfig{Workers: 2})
		ctx, cancel := context.WithTimeout(s.Context(), 330*time.Second)
		defer cancel()
		time.AfterFunc(210*time.Second, func() { (<-attempts).result <- nil })
		job := cron.Job{Name: "tick", Schedule: "* * * * *", Topic: "jobs", SkipIfOpen: true}
		kit.Is(s, cron.Run(ctx, in, cron.Config{Jobs: []cron.Job{job}}), context.DeadlineExceeded)
		kit.Eq(s, "attempts after the first", len(attempts), 1)
	})
}

// A worker keeps its job although the server comes back with a shorter lease, and without the worker's dead-letter topic (G3).
func TestRestartWithOtherSettings(t *testing.T) {
	onSite(t, func(s *site) {
		s.enqueue("a", "")
		a := next(s, s.connect().run(stream.QueueConfig{Lease: time.Hour, DeadLetter: "out"}))
		kit.Check(s, a.Save(a.ctx, "step", nil))
		s.connect().run(stream.QueueConfig{})
		kit.Check(s, s.eng.Admin().DeleteTopic(s.Context(), "out"))
		s.stop()
		s.start()
		kit.Advance(2 * time.Minute)
		s.wantJob("a", stream.JobInWork, 1)
		a.result <- stream.Suspend(time.Time{})
		s.wantJob("a", stream.JobScheduled, 0)
	})
}

// addDeadInstances adds two instances that have asked for jobs, and will not get them.
func (s *site) addDeadInstances(config stream.QueueConfig) {
	for range 2 {
		dead := s.connect()
		dead.run(config)
		dead.isCutOff.Store(true)
	}
}

// A job that was handed to instances that were dead already gets another attempt. That is its trial, and a trial that hangs
// stops no other job for good (G6, G12).
func TestJobOfADeadInstance(t *testing.T) {
	onSite(t, func(s *site) {
		config := stream.QueueConfig{MaxAttempts: 1, Workers: 2, MaxRunTime: time.Minute}
		s.addDeadInstances(config)
		s.enqueue("hangs", "")
		started := make(chan string, 2)
		go s.connect().queue(config).Run(s.Context(), func(_ context.Context, d *stream.Delivery) error {
			started <- d.ID
			<-s.Context().Done()
			return nil
		})
		kit.Eq(s, "first", next(s, started), "hangs")
		s.enqueue("other", "")
		kit.Eq(s, "second", next(s, started), "other")
	})
}

// A Finish does not pass for a success if the next server has never heard of the attempt (G14).
func TestFinishAtAServerThatWasSetBack(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		q := in.queue(stream.QueueConfig{})
		s.enqueue("a", "")
		s.wantJob("a", stream.JobReady, 0)
		earlier := s.disk.Cut(vfs.Cut{})
		d := kit.Must(q.Receive(s.Context(), 1))(s)[0]
		in.isCutOff.Store(true)
		result := make(chan error, 1)
		go func() { result <- d.Finish(s.Context(), nil) }()
		kit.Advance(time.Second)
		s.stop()
		s.disk = earlier
		s.start()
		in.reconnect()
		kit.Is(s, next(s, result), stream.ErrLeaseLost)
	})
}

// A queue does not start over in silence if its server has lost it.
func TestServerWithoutTheQueue(t *testing.T) {
	onSite(t, func(s *site) {
		q := s.connect().queue(stream.QueueConfig{})
		s.loseMachine()
		s.start()
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		err := q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil })
		kit.Is(s, err, stream.ErrUnknownGroup)
		kit.Eq(s, "a clean stop", errors.Is(err, context.Canceled), false)
	})
}

// Long reasons reach a server that takes only small requests, and concurrent calls of Save each produce their records.
func TestManyCallsAtOnce(t *testing.T) {
	const jobs = 100
	(&site{options: wire.Options{MaxRequestBytes: 20_000}}).run(t, func(s *site) {
		attempts := s.connect().run(stream.QueueConfig{Workers: jobs})
		var running []attempt
		for i := range jobs {
			s.enqueue(strconv.Itoa(i), "")
			running = append(running, next(s, attempts))
		}
		for range 10 {
			go running[0].Save(s.Context(), "same", nil, stream.Record{Topic: "out"})
		}
		kit.Advance(time.Second)
		kit.Eq(s, "records", len(s.output()), 10)
		for _, a := range running {
			a.result <- stream.Reject(errors.New(strings.Repeat("x", 5000)))
		}
		kit.Advance(time.Second)
		kit.Eq(s, "dead", s.eng.Metrics().Queues["q"].Dead, jobs)
	})
}

// Producers follow the queue to the other seed as soon as the pings have found their server frozen.
func TestProducerLeavesAFrozenServer(t *testing.T) {
	onSite(t, func(s *site) {
		ways := map[string]*instance{"first:9092": {site: s}, "standby:9092": {site: s}}
		ways["standby:9092"].isCutOff.Store(true)
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			return ways[address].dial(ctx, network, address)
		}
		c := kit.Must(cluster.Connect(s.Context(), []string{"first", "standby"}, &cluster.Options{Dial: dial, FullQueues: true}))(s)
		defer c.Close()
		p := kit.Must(c.NewProducer(s.Context(), stream.ProducerConfig{}))(s)
		kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: "out"}))(s)

		ways["first:9092"].losesReplies.Store(true)
		time.AfterFunc(13*time.Second, ways["standby:9092"].reconnect)
		ctx, cancel := context.WithTimeout(s.Context(), 16*time.Second)
		defer cancel()
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "out"}))(s)
		kit.Eq(s, "records", len(s.output()), 2)
	})
}

// An accept that has given up is sent all the same. One that finds its job finished after the lease claims no success, since
// another worker may have finished it (G5).
func TestAcceptInDoubt(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		config := stream.QueueConfig{Lease: 5 * time.Second}
		q := in.queue(config)
		s.enqueue("a", "")
		s.enqueue("b", "")
		ds := kit.Must(q.Receive(s.Context(), 2))(s)
		in.isCutOff.Store(true)
		brief, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		kit.Is(s, q.Accept(brief, ds[0]), stream.ErrOutcomeUnknown)
		in.reconnect()
		s.wantJob("a", stream.JobFinished, 1)

		go s.connect().queue(config).Run(s.Context(), func(context.Context, *stream.Delivery) error { return nil })
		in.isCutOff.Store(true)
		time.AfterFunc(6*time.Second, in.reconnect)
		kit.Is(s, q.Accept(s.Context(), ds[1]), stream.ErrLeaseLost)
	})
}

// With Sync, a worker's accept is in the store when it returns (R5).
func TestAcceptOutlivesTheMachine(t *testing.T) {
	(&site{store: memstore.New()}).run(t, func(s *site) {
		q := s.connect().queue(stream.QueueConfig{})
		s.enqueue("a", "")
		kit.Check(s, q.Accept(s.Context(), kit.Must(q.Receive(s.Context(), 1))(s)...))
		s.loseMachine()
		s.start()
		s.wantJob("a", stream.JobFinished, 1)
	})
}

// An accept that arrives late does not end the next attempt of its job (G3).
func TestLateAcceptSparesTheNextAttempt(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		config := stream.QueueConfig{Lease: 5 * time.Second}
		q := in.queue(config)
		s.enqueue("a", "")
		ds := kit.Must(q.Receive(s.Context(), 1))(s)
		s.connect().run(config)
		in.isCutOff.Store(true)
		time.AfterFunc(8*time.Second, in.reconnect)
		kit.Eq(s, "accepted", q.Accept(s.Context(), ds...) == nil, false)
		kit.Advance(5 * time.Second)
		s.wantJob("a", stream.JobInWork, 2)
	})
}

// A trial begins when the other jobs of its worker have ended (G6).
func TestTrialWaitsForOtherJobs(t *testing.T) {
	onSite(t, func(s *site) {
		config := stream.QueueConfig{MaxAttempts: 1, Workers: 2, Lease: 5 * time.Second}
		s.addDeadInstances(config)
		s.enqueue("suspect", "")
		kit.Advance(config.Lease + 2*time.Second)
		s.enqueue("other", "")
		attempts := s.connect().run(config)
		other := next(s, attempts)
		kit.Advance(20 * time.Second)
		kit.Eq(s, "attempts beside it", len(attempts), 0)
		other.result <- nil
		kit.Eq(s, "next", next(s, attempts).ID, "suspect")
	})
}

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// An idle worker does not wait for the reply to its long call to say so.
func TestWorkerLogsTheEndOfAnOutage(t *testing.T) {
	onSite(t, func(s *site) {
		lines := make(logLines, 100)
		in := &instance{site: s}
		o := &cluster.Options{Dial: in.dial, FullQueues: true, Logger: slog.New(slog.NewTextHandler(lines, nil))}
		in.Client = kit.Must(cluster.Connect(s.Context(), []string{"runnel"}, o))(s)
		defer in.Close()
		in.queue(stream.QueueConfig{})

		s.stop()
		kit.Advance(time.Minute)
		s.start()
		kit.Advance(5 * time.Second)
		kit.Eq(s, "lines", len(lines), 2)
		for _, want := range []string{"cannot work on the queue", "the queue works again"} {
			kit.Eq(s, want, strings.Contains(next(s, lines), want), true)
		}
	})
}
