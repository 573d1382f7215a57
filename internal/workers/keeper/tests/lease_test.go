package keeper_test

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// restartWithout restarts the server while the instance is cut off.
func (s *site) restartWithout(in *instance) {
	in.isCutOff.Store(true)
	s.stop()
	s.start()
}

// A queue does not forget a job that may be running, although its worker is no member. The call waits until the worker is
// back, or its lease has ended (G3).
func TestAdminWaitsForAbsentWorkers(t *testing.T) {
	tp := stream.TopicPartition{Topic: "jobs"}
	for name, c := range map[string]struct {
		refusal error
		call    func(context.Context, stream.Admin) error
	}{
		"DeleteGroup":   {stream.ErrGroupNotEmpty, func(ctx context.Context, a stream.Admin) error { return a.DeleteGroup(ctx, "q") }},
		"DeleteOffsets": {stream.ErrGroupSubscribed, func(ctx context.Context, a stream.Admin) error { return a.DeleteOffsets(ctx, "q", tp) }},
		"SetOffsets": {stream.ErrGroupNotEmpty, func(ctx context.Context, a stream.Admin) error {
			return a.SetOffsets(ctx, "q", stream.Offsets{tp: {}})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(s *site) {
				in := s.connect()
				s.enqueue("a", "")
				a := next(s, in.run(stream.QueueConfig{}))
				s.restartWithout(in)
				brief, cancel := context.WithTimeout(s.Context(), time.Second)
				defer cancel()
				kit.Is(s, c.call(brief, s.eng.Admin()), context.DeadlineExceeded)
				time.AfterFunc(time.Second, in.reconnect)
				kit.Is(s, c.call(s.Context(), s.eng.Admin()), c.refusal)
				s.wantJob("a", stream.JobInWork, 1)

				s.restartWithout(in)
				kit.Check(s, c.call(s.Context(), s.eng.Admin()))
				kit.Is(s, context.Cause(a.ctx), stream.ErrLeaseLost)
			})
		})
	}
}

// A worker that has not learnt of a lower Lease keeps the old one through restarts. Later leases are short again (G3).
func TestLoweredLease(t *testing.T) {
	onSite(t, func(s *site) {
		first, second := s.connect(), s.connect()
		s.enqueue("a", "")
		old := next(s, first.run(stream.QueueConfig{Lease: time.Minute}))
		first.isCutOff.Store(true)
		others := second.run(stream.QueueConfig{Lease: 3 * time.Second})
		for range 2 {
			s.cutPower()
			s.start()
			kit.Advance(time.Second)
		}
		kit.Eq(s, "attempt", next(s, others).Attempt, 2)
		kit.Is(s, context.Cause(old.ctx), stream.ErrLeaseLost)

		s.restartWithout(second)
		s.wantJob("a", stream.JobInWork, 2)
		kit.Advance(3 * time.Second)
		s.wantJob("a", stream.JobReady, 2)
	})
}

// An attempt that ends after a restart of the server has its start in the history, and counts for its kind.
func TestResumedLeaseKeepsItsFacts(t *testing.T) {
	onSite(t, func(s *site) {
		in := s.connect()
		s.enqueue("a", "", stream.Header{Key: stream.HeaderKind, Value: []byte("mail")})
		a := next(s, in.run(stream.QueueConfig{}))
		started := time.Now()
		kit.Advance(5 * time.Second)
		s.stop()
		s.start()
		kit.Check(s, a.Finish(a.ctx, nil))
		job := kit.Must(in.jobs().Get(s.Context(), "a"))(s)
		kit.Eq(s, "Started", job.Started.UnixMilli(), started.UnixMilli())
		kit.Eq(s, "accepted", s.eng.Metrics().JobKinds["q"]["mail"].Accepted, 1)
	})
}

// The lease of a job outlasts its topic, as in an engine, and is not taken for that of the topic's successor.
func TestLeaseInADeletedTopic(t *testing.T) {
	onSite(t, func(s *site) {
		ctx := s.Context()
		q := s.connect().queue(stream.QueueConfig{})
		s.enqueue("old", "")
		old := kit.Must(q.Receive(ctx, 1))(s)
		kit.Check(s, s.eng.Admin().DeleteTopic(ctx, "jobs"))
		kit.Check(s, q.Renew(ctx, old...))
		kit.Check(s, s.eng.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{}))
		s.enqueue("new", "")
		kit.Must(q.Receive(ctx, 1))(s)
		kit.Check(s, q.Accept(ctx, old...))
		s.wantJob("new", stream.JobInWork, 1)
	})
}

// The reply with the job is 5 s under way, after the call has waited at the keeper for 20 s. That wait must not count.
func TestLateDeliveryShortensNoWait(t *testing.T) {
	const wait = 6 * time.Second
	waits := map[string]func(context.Context) error{
		"Sleep": func(ctx context.Context) error { return job.Sleep(ctx, "wait", wait) },
		"Await": func(ctx context.Context) error {
			if _, err := job.Await[int](ctx, "wait", wait); !errors.Is(err, job.ErrNoSignal) {
				return err
			}
			return nil
		},
	}
	for name, await := range waits {
		onSite(t, func(s *site) {
			in := s.connect()
			q, producer := in.openJobs(), s.connect().openJobs()
			var began, ended time.Time
			mail.Handle(q, func(ctx context.Context, _ *job.Job[int]) error {
				began = cmp.Or(began, time.Now())
				if err := job.Sleep(ctx, "none", 0); err != nil {
					t.Errorf("a sleep without a time: %v", err)
				}
				defer func() { ended = time.Now() }()
				return await(ctx)
			})
			go q.Run(s.Context())
			kit.Advance(20 * time.Second)
			go in.freeze(5 * time.Second)
			kit.Advance(0)
			kit.Must(mail.Enqueue(s.Context(), producer, 0, stream.JobID("a")))(s)
			kit.Advance(time.Minute)
			s.wantJob("a", stream.JobFinished, 1)
			kit.Eq(s, name, ended.Sub(began).Round(100*time.Millisecond), wait)
		})
	}
}
