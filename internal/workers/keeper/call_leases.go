package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/stream"
)

const (
	// takeTime is how long a take waits for jobs before it checks for the last time. It is short, because the worker adds the
	// wait to the lease, by a clock that may run at another speed.
	takeTime = time.Minute
	// maxReplyBytes is the size of records at which a reply takes no further job.
	maxReplyBytes = 1 << 20
)

// takeCall waits for jobs.
type takeCall struct {
	worker  string
	number  int64
	maxJobs int
	// needsWholeLease says that the worker does not renew by itself.
	needsWholeLease bool

	jobs  []takenJob
	grant time.Duration // from the call's arrival to the end of the leases
	now   int64         // the keeper's wall clock in ms
	// isProvisional says that a standby may not know of the leases until they are renewed.
	isProvisional bool
	// waited is the time from the call's arrival to now.
	waited time.Duration
}

type takenJob struct {
	record     stream.Record
	id         string
	attempt    int
	hasSnoozed bool
	isTrial    bool           // see lease.Lease.IsTrial
	memory     *client.Memory // what a handler of package job would ask for first; nil: it has to ask
}

// hasKind reports whether the job may be one of package job.
func (j *takenJob) hasKind() bool {
	return slices.ContainsFunc(j.record.Headers, func(h stream.Header) bool { return h.Key == kafka.HeaderKind })
}

func (t *takeCall) arguments(c *codec) {
	c.text(&t.worker)
	number(c, &t.number)
	c.require(t.number > 0)
	number(c, &t.maxJobs)
	c.flag(&t.needsWholeLease)
}

func (t *takeCall) results(c *codec) {
	list(c, &t.jobs, func(c *codec, j *takenJob) {
		c.record(&j.record)
		c.text(&j.id)
		number(c, &j.attempt)
		c.flag(&j.hasSnoozed)
		c.flag(&j.isTrial)
		optional(c, &j.memory, (*codec).memory)
	})
	c.require(len(t.jobs) <= t.maxJobs)
	number(c, &t.grant)
	number(c, &t.now)
	c.flag(&t.isProvisional)
	number(c, &t.waited)
}

func takeKey(number int64) exclusiveKey { return exclusiveKey{lease: lease.ID{Number: number}} }

func (t *takeCall) serve(ctx context.Context, in *incoming) error {
	session, err := in.session(t.worker)
	if err != nil {
		return err
	}
	var leases []*lease.Lease
	err = in.exclusively(ctx, takeKey(t.number), func(ctx context.Context) (err error) {
		order := member.Order{
			MaxJobs: client.PollLimit(t.maxJobs), MaxBytes: maxReplyBytes, Wait: in.slowed(takeTime), IsStanding: !t.needsWholeLease,
		}
		leases, err = session.member.Take(ctx, t.number, order)
		return err
	})
	if err != nil || len(leases) == 0 {
		return err
	}
	if t.grant, err = t.grantFor(ctx, in, leases[0].FirstDeadline); err != nil {
		return err // the worker gives the number back
	}

	t.waited = time.Since(in.arrived)
	t.now = in.broker.NowMillis()
	t.jobs = make([]takenJob, len(leases))
	for i, l := range leases {
		l.InterruptWith(&session.interrupt)
		r := l.TakeRecord()
		value, headers := r.Contents()
		t.jobs[i] = takenJob{id: l.JobID(), attempt: int(l.Attempt), hasSnoozed: l.HasSnoozed(), isTrial: l.IsTrial()}
		t.jobs[i].record = stream.Record{
			Topic: l.Topic, Partition: l.Partition, Offset: l.Offset, LeaderEpoch: l.LeaderEpoch,
			Timestamp: time.UnixMilli(r.Timestamp), Key: r.Key, Value: value, Headers: headers,
		}
	}
	if !t.needsWholeLease {
		t.addMemories(leases)
	}
	return nil
}

// addMemories gives the jobs of package job their memories, until those have maxReplyBytes.
func (t *takeCall) addMemories(leases []*lease.Lease) {
	size := 0
	for i, l := range leases {
		job := &t.jobs[i]
		if !job.hasKind() || size >= maxReplyBytes {
			continue
		}
		if memory, err := l.RecallAtStart(); err == nil { // or else the handler asks, and gets the error
			job.memory = &memory
			for _, n := range memory.Notes {
				size += len(n.Name) + len(n.Value)
			}
		}
	}
}

// grantFor returns the lease time that the worker may rely on. A standby knows only of the attempts that have reached the object
// store. Waiting for the object store would slow down every job, so a worker that renews its leases gets a shorter lease instead,
// which ends before any takeover.
func (t *takeCall) grantFor(ctx context.Context, in *incoming, deadline time.Time) (time.Duration, error) {
	remote := in.broker.Remote
	grant := deadline.Sub(in.arrived)
	if !remote.Syncs() || t.needsWholeLease {
		return grant, remote.Await(ctx)
	}
	t.isProvisional = true
	return min(grant, time.Since(in.arrived)+remote.Writer().AssuranceLeft()), nil
}

// statuses reads or writes the status of each report, as the results of a call.
func (c *codec) statuses(reports []lease.Report) {
	for i := range reports {
		number(c, &reports[i].Status)
	}
}

// renewCall restarts leases.
type renewCall struct {
	worker    string
	reports   []lease.Report
	allOrNone bool

	grant time.Duration
}

func (r *renewCall) arguments(c *codec) {
	c.text(&r.worker)
	list(c, &r.reports, func(c *codec, report *lease.Report) {
		c.leaseID(&report.ID)
		number(c, &report.Overran)
	})
	c.flag(&r.allOrNone)
}

func (r *renewCall) results(c *codec) {
	c.statuses(r.reports)
	number(c, &r.grant)
}

func (r *renewCall) serve(ctx context.Context, in *incoming) error {
	session, err := in.session(r.worker)
	if err != nil {
		return err
	}
	if r.grant, err = session.member.RenewNumbered(r.reports, r.allOrNone); err != nil {
		return fmt.Errorf("%w: %v", ErrAway, err) // it is closing or fenced, so another keeper may take over
	}
	for _, report := range r.reports {
		if report.Status == lease.Held {
			report.Lease.InterruptWith(&session.interrupt)
		}
	}
	return in.broker.Remote.Await(ctx) // see takeCall.grantFor
}

// ackWait says what an ackCall waits for. The numbers are sent.
type ackWait int8

const (
	// untilSynced is for the acknowledgements of Run, which do not wait for a remote store.
	untilSynced ackWait = 0
	// untilConfirmed is for Accept, Release and Reject, which apply to all their leases or to none.
	untilConfirmed ackWait = 1
	// untilDrained is for the end of Run and for Close, and covers all earlier acknowledgements.
	untilDrained ackWait = 2
)

// ackCall ends leases. It needs no session.
type ackCall struct {
	reports    []lease.Report
	unanswered []int64 // the numbers of takes whose replies have not arrived
	wait       ackWait
}

func (a *ackCall) arguments(c *codec) {
	list(c, &a.reports, func(c *codec, r *lease.Report) {
		c.leaseID(&r.ID)
		number(c, &r.Overran)
		number(c, &r.Type)
		number(c, &r.Delay)
		c.require(lease.Accept <= r.Type && r.Type <= lease.Suspend && r.Delay >= 0)
		c.text(&r.Reason)
		c.time(&r.Until)
		c.flag(&r.Extends)
		c.flag(&r.IsOrderly)
		c.flag(&r.IsAbortion)
		c.flag(&r.IsDeathLogged)
	})
	list(c, &a.unanswered, number)
	number(c, &a.wait)
}

func (a *ackCall) results(c *codec) { c.statuses(a.reports) }

func (a *ackCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	if err := a.returnUnanswered(in, q); err != nil {
		return err
	}
	commit, err := q.AcknowledgeNumbered(a.reports, a.wait == untilConfirmed)
	if err != nil {
		return err
	}

	var copyErr error
	switch a.wait {
	case untilSynced:
		return commit.Wait(ctx)
	case untilConfirmed:
		copyErr = a.awaitEnds(ctx, q)
		err = q.Flush(ctx)
	default:
		err = q.Drain(ctx)
	}
	if err == nil {
		err = in.broker.Remote.Await(ctx)
	}
	return errors.Join(copyErr, err)
}

func (a *ackCall) returnUnanswered(in *incoming, q *queue.Queue) error {
	if len(a.unanswered) == 0 {
		return nil
	}
	numbers := map[int64]bool{}
	for _, number := range a.unanswered {
		in.interruptCall(takeKey(number))
		numbers[number] = true
	}
	return q.ReturnNumbered(numbers)
}

// awaitEnds waits for the transactions that pin the leases, and for the copies of the jobs that have died.
func (a *ackCall) awaitEnds(ctx context.Context, q *queue.Queue) error {
	var failed []lease.Ack
	for _, r := range a.reports {
		if r.Lease == nil {
			continue
		}
		if err := r.Lease.AwaitPins(ctx); err != nil {
			return err
		}
		if r.Type != lease.Accept {
			failed = append(failed, r.Ack)
		}
	}
	return q.AwaitCopies(ctx, failed)
}
