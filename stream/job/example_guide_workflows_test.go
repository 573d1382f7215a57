package job_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file runs the code of docs/guides/workflows.md.

type Order struct{ ID string }

type Payment struct {
	Receipt    string
	IsDeclined bool
}

// guideShop stands for the services of the guide's checkout. An order's id says what goes wrong with it.
type guideShop struct {
	*rig
	tokens sync.Map // from a token to its call
}

func (s *guideShop) call(what, token string) {
	s.record(time.Now().UTC().Format("15:04 ") + what)
	if earlier, _ := s.tokens.LoadOrStore(token, what); earlier != what {
		s.Errorf("%q has the token of %q", what, earlier)
	}
}

func (s *guideShop) charge(_ context.Context, o Order, token string) (Payment, error) {
	s.call("charge "+o.ID, token)
	return Payment{Receipt: "r-" + o.ID, IsDeclined: o.ID == "poor"}, nil
}

func (s *guideShop) ship(_ context.Context, o Order, token string) (string, error) {
	s.call("ship "+o.ID, token)
	switch o.ID {
	case "heavy":
		return "", errBroken
	case "slow":
		return "", context.DeadlineExceeded
	}
	return "parcel-" + o.ID, nil
}

var Checkout = job.Kind[Order]{Name: "checkout"}

func (s *guideShop) handleCheckout(q *job.Queue) {
	charge, ship := s.charge, s.ship
	Checkout.Handle(q, func(ctx context.Context, j *job.Job[Order]) error {
		payment, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (Payment, error) {
			return charge(ctx, j.Args, job.Token(ctx, "charge"))
		})
		if err != nil {
			return err
		}
		if payment.IsDeclined { // a value, since an error would be retried
			return j.Finish(ctx, "declined")
		}
		if err := job.Sleep(ctx, "grace", 2*time.Hour); err != nil {
			return err
		}
		_, err = job.Try(ctx, "ship", job.Retry{MaxAttempts: 3}, func(ctx context.Context) (string, error) {
			return ship(ctx, j.Args, job.Token(ctx, "ship"))
		})
		return err
	})
}

func TestGuideSteps(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		(&guideShop{rig: r}).handleCheckout(q)
		r.start()
		var tickets []job.Ticket
		for _, id := range []string{"poor", "fine", "heavy", "slow"} {
			tickets = append(tickets, kit.Must(Checkout.Enqueue(ctx, q, Order{ID: id}, stream.JobID(id)))(r))
			kit.Advance(10 * time.Minute)
		}
		r.wantResult("poor", "declined")
		check(tickets[1].Wait(ctx))
		kit.Says(r, tickets[2].Wait(ctx), job.ErrDead, "broken")
		kit.Says(r, tickets[3].Wait(ctx), job.ErrDead, "it may have had its effect")
		r.wantEvents("00:00 charge poor 00:10 charge fine 00:20 charge heavy 00:30 charge slow 02:10 ship fine " +
			"02:20 ship heavy 02:21 ship heavy 02:22 ship heavy 02:30 ship slow 02:31 ship slow 02:32 ship slow")
	})
}

func TestGuideTimelineAndRewind(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		(&guideShop{rig: r}).handleCheckout(q)
		r.start()
		kit.Says(r, kit.Must(Checkout.Enqueue(ctx, q, Order{ID: "heavy"}, stream.JobID("order-7")))(r).Wait(ctx), job.ErrDead, "broken")

		order, err := q.Jobs().Get(ctx, "order-7")
		check(err)
		for e, err := range q.Jobs().Timeline(ctx, order) {
			check(err)
			fmt.Println(e.Time, e.Kind, e.Name, e.Outcome, e.Error) // ... step ship failed broken
		}
		var events []string
		for e := range q.Jobs().Timeline(ctx, order) {
			events = append(events, fmt.Sprint(e.Kind, " ", e.Name, " ", e.Outcome, " ", e.Error))
		}
		if !slices.Contains(events, "step ship failed broken") {
			r.Errorf("the timeline is %q", events)
		}

		check(q.Jobs().Rewind(ctx, order, "ship"))
		kit.Advance(time.Second)
		r.wantEvents("00:00 charge heavy 02:00 ship heavy 02:01 ship heavy 02:02 ship heavy 02:02 ship heavy")
	})
}

// The new release reserves the goods first, which an order in its sleep has gone past.
func TestGuideRehearse(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		(&guideShop{rig: r}).handleCheckout(q)
		r.start()
		kit.Must(Checkout.Enqueue(ctx, q, Order{ID: "7"}, stream.JobID("order-7")))(r)
		kit.Advance(time.Minute)
		r.deploy()
		q = r.q
		Checkout.Handle(q, func(ctx context.Context, _ *job.Job[Order]) error {
			_, err := job.Try(ctx, "reserve", job.Retry{}, func(context.Context) (int, error) { return 0, nil })
			return err
		})

		var t failures
		for finding, err := range q.Rehearse(ctx) { // in a test, after Handle
			check(err)
			t.Errorf("this release does not fit: %v", finding)
		}
		kit.Contains(r, strings.Join(t, "\n"), "reserve")
	})
}

// failures stands for the testing.T of the guide's test.
type failures []string

func (f *failures) Errorf(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

// A signal of a wrong type is a finding for the unchanged program too, which has to start all the same.
func TestGuideRehearseInProduction(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		handler := func(ctx context.Context, j *textJob) error {
			approver, err := job.Await[string](ctx, "approval", 0)
			if err != nil {
				return err
			}
			return j.Finish(ctx, approver)
		}
		r.enqueue("mistyped")
		r.enqueue("good")
		r.run(handler)
		check(job.Signal(ctx, q, "mistyped", "approval", 17))
		kit.Advance(time.Second)
		r.deploy()
		q = r.q
		check(job.Signal(ctx, q, "good", "approval", "ann"))
		flow.Handle(q, handler)

		logger := r.config.Logger
		for finding, err := range q.Rehearse(ctx) { // after Handle, before Run
			logger.Warn("a job may not fit this release", "error", cmp.Or(err, finding.Err), "id", finding.Job.ID)
		}
		r.start()
		r.wantLog(1, "may not fit", "wrong type", "id=mistyped")
		r.wantResult("good", "ann")
	})
}

var (
	Trip    = job.Kind[[]string]{Name: "trip"}
	Release = job.Kind[string]{Name: "release"}
)

// guideAgency stands for the services of the guide's trip.
type guideAgency struct {
	book    func(ctx context.Context, item, token string) (string, error)
	release func(token string) error
}

func (a guideAgency) handleTrip(q *job.Queue) {
	book := a.book
	Release.Handle(q, func(_ context.Context, j *textJob) error { return a.release(j.Args) })
	Trip.Handle(q, func(ctx context.Context, j *job.Job[[]string]) error {
		for _, item := range j.Args { // "flight", "hotel", "car"
			token := job.Token(ctx, item)
			release, err := Release.Record(q, token) // a job that cancels the booking with this token, and bars a later one
			if err != nil {
				return err
			}
			if err := job.Undo(ctx, "release-"+item, release); err != nil {
				return err
			}
			_, err = job.Try(ctx, item, job.Retry{MaxAttempts: 3}, func(ctx context.Context) (string, error) {
				return book(ctx, item, token)
			})
			if _, failed := errors.AsType[*job.StepError](err); failed {
				return job.Abort(err) // releases this item, and then the earlier ones
			} else if err != nil {
				return err
			}
		}
		return nil
	})
}

func TestGuideSaga(t *testing.T) {
	for name, end := range map[string]struct {
		want string
		by   func(ctx context.Context, q *job.Queue)
	}{
		"abort":    {want: "flight hotel car car car -car -hotel -flight"},
		"deadline": {want: "flight hotel car car -car -hotel -flight"},
		"cancel": {"flight hotel car -car -hotel -flight", func(ctx context.Context, q *job.Queue) {
			kit.Advance(30 * time.Second)
			_, err := q.Jobs().CancelTree(ctx, stream.JobFilter{ID: "trip-7"})
			check(err)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
				var items sync.Map // by token
				guideAgency{func(_ context.Context, item, token string) (string, error) {
					r.record(item)
					items.Store(token, item)
					if item == "car" {
						return "", errBroken
					}
					return item, nil
				}, func(token string) error {
					item, _ := items.Load(token)
					r.record(fmt.Sprint("-", item))
					return nil
				}}.handleTrip(q)
				r.start()
				departure := time.Now().Add(time.Hour)
				if name == "deadline" {
					departure = time.Now().Add(90 * time.Second)
				}
				ticket, err := Trip.Enqueue(ctx, q, []string{"flight", "hotel", "car"}, stream.JobID("trip-7"), stream.NotAfter(departure))
				check(err)
				if end.by != nil {
					end.by(ctx, q)
				}
				kit.Says(r, ticket.Wait(ctx), stream.ErrJobCancelled, "")
				kit.Advance(time.Minute)
				r.wantEvents(end.want)
			})
		})
	}
}

type guideBookings struct{ tokens []string }

func bookTrip(t *streamtest.Trial[guideBookings], c stream.Client) error {
	config := job.Config{Name: "trips", Queue: stream.QueueConfig{DedupWindow: day}, Logger: slog.New(slog.DiscardHandler)}
	q, err := job.Open(t.Context(), c, config)
	if err != nil {
		return err
	}
	guideAgency{func(_ context.Context, item, token string) (string, error) {
		return item, t.Do(func(b *guideBookings) {
			if !slices.Contains(b.tokens, token) {
				b.tokens = append(b.tokens, token)
			}
		})
	}, func(token string) error {
		return t.Do(func(b *guideBookings) {
			b.tokens = slices.DeleteFunc(b.tokens, func(s string) bool { return s == token })
		})
	}}.handleTrip(q)
	if _, err := Trip.Enqueue(t.Context(), q, []string{"flight", "hotel", "car"}, stream.JobID("trip-7")); err != nil {
		return err
	}
	return q.Run(t.Context())
}

func TestGuideStepFaults(t *testing.T) {
	kit.Slow(t)
	type bookings = guideBookings
	streamtest.Torture(t, 10, bookTrip, func(t *streamtest.Trial[bookings], _ stream.Client, b *bookings) {
		t.Resume() // the program starts again
		if n := len(b.tokens); n != 0 && n != 3 {
			t.Errorf("%d of 3 items are booked", n)
		}
	}, streamtest.WithStepFaults())
}

var Cart = job.Kind[[]string]{Name: "cart"}

// handleCart records each item that is reserved, and with a "-" each that is released.
func (r *rig) handleCart(q *job.Queue) {
	var reserved sync.Map // by token
	Release.Handle(q, func(_ context.Context, j *textJob) error {
		item, _ := reserved.LoadAndDelete(j.Args)
		r.record(fmt.Sprint("-", item))
		return nil
	})
	reserve := func(ctx context.Context, name, item string) error {
		token := job.Token(ctx, name)
		if err := job.Undo(ctx, name, kit.Must(Release.Record(q, token))(r)); err != nil {
			return err
		}
		return errOf(job.Try(ctx, name, job.Retry{}, func(context.Context) (int, error) {
			reserved.Store(token, item)
			r.record(item)
			return 0, nil
		}))
	}
	Cart.Handle(q, func(ctx context.Context, j *job.Job[[]string]) error {
		items := j.Args
		for i := range 50 {
			name := fmt.Sprint("item-", i)
			item, err := job.Receive[string](ctx, name, "items", time.Hour)
			if errors.Is(err, job.ErrNoSignal) { // nothing for an hour
				return j.Finish(ctx, items)
			} else if err != nil {
				return err
			}
			if err := reserve(ctx, name, item); err != nil { // an Undo and a Try, as in the saga
				return err
			}
			items = append(items, item)
		}
		return j.Continue(ctx, items)
	})
}

func TestGuideMail(t *testing.T) {
	kit.Slow(t)
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.handleCart(q)
		r.start()
		ticket := kit.Must(Cart.Enqueue(ctx, q, nil, stream.JobID("cart-7")))(r)
		const n = 55
		for i := range 2 * n {
			requestID := fmt.Sprint(i / 2)
			check(job.Send(ctx, q, "cart-7", "items", requestID, "tea")) // the job's id, the box, a key, the value
		}
		kit.Eq(r, "items", len(kit.Must(job.Result[[]string](ctx, ticket))(r)), n)
	})
}

func TestGuideSendOrStart(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.handleCart(q)
		r.start()
		for _, requestID := range []string{"1", "1", "2"} {
			cart, err := Cart.Record(q, nil, stream.JobID("cart-7"))
			check(err)
			check(job.SendOrStart(ctx, q, cart, "items", requestID, "milk"))
		}
		kit.Eq(r, "items", kit.Must(job.ResultOf[[]string](ctx, q, "cart-7"))(r), []string{"milk", "milk"})
	})
}

func TestGuideCartIsCancelledInItsThirdRound(t *testing.T) {
	kit.Slow(t)
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.handleCart(q)
		r.start()
		kit.Must(Cart.Enqueue(ctx, q, nil, stream.JobID("cart-7")))(r)
		for range 120 {
			check(job.Send(ctx, q, "cart-7", "items", "", "tea"))
		}
		kit.Advance(time.Minute)
		kit.Must(q.Jobs().Cancel(ctx, stream.JobFilter{ID: "cart-7"}))(r)
		kit.Advance(time.Minute)
		kit.Eq(r, "reserved and released", []int{r.count("tea"), r.count("-tea")}, []int{120, 120})
	})
}

func TestGuideSubscriptionRefundsOnlyItsMonth(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.handleRefunds()
		Subscription := job.Kind[int]{Name: "subscription"}
		Subscription.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
			if err := cmp.Or(r.undo(ctx, "refund", fmt.Sprint(j.Args)), job.Sleep(ctx, "month", time.Minute)); err != nil {
				return err
			}
			next, err := Subscription.Record(q, j.Args+1, stream.JobID(j.ID)) // the next month
			if err != nil {
				return err
			}
			return j.Finish(ctx, nil, next)
		})
		r.start()
		kit.Must(Subscription.Enqueue(ctx, q, 1, stream.JobID("ann")))(r)
		kit.Advance(150 * time.Second)
		kit.Must(q.Jobs().Cancel(ctx, stream.JobFilter{ID: "ann"}))(r)
		kit.Advance(time.Minute)
		r.wantEvents("<3 3>")
	})
}

func TestGuideApproval(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		ctx, q := r.Context(), r.q
		r.run(func(ctx context.Context, j *textJob) error {
			approver, err := job.Await[string](ctx, "approval", 72*time.Hour) // in the handler; 0: no limit
			if errors.Is(err, job.ErrNoSignal) {
				return j.Finish(ctx, "not approved")
			} else if err != nil {
				return err
			}
			return j.Finish(ctx, "approved by "+approver)
		})
		r.enqueue("refund-8")
		r.enqueue("refund-7")

		check(job.Signal(ctx, q, "refund-7", "approval", "ann")) // anywhere, with the job's id
		r.wantResult("refund-7", "approved by ann")
		r.wantResult("refund-8", "not approved")
	})
}

func TestGuideChildren(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		Album, Resize := job.Kind[[]string]{Name: "album"}, job.Kind[string]{Name: "resize"}
		var canReadPNG atomic.Bool
		Resize.Handle(q, func(ctx context.Context, j *textJob) error {
			if strings.HasSuffix(j.Args, ".png") && !canReadPNG.Load() {
				return stream.Reject(errBroken)
			}
			return j.Finish(ctx, "small-"+j.Args)
		})
		Album.Handle(q, func(ctx context.Context, j *job.Job[[]string]) error {
			var children []stream.Record
			for _, photo := range j.Args {
				child, err := Resize.Record(q, photo)
				if err != nil {
					return err
				}
				children = append(children, child)
			}
			outcomes, err := job.All[string](ctx, "resize", children...)
			if err != nil {
				return err
			}
			var thumbnails []string
			for i, outcome := range outcomes { // in the order of the records
				if outcome.Err != nil {
					return stream.Reject(fmt.Errorf("photo %s: %w", j.Args[i], outcome.Err))
				}
				thumbnails = append(thumbnails, outcome.Result)
			}
			return j.Finish(ctx, thumbnails)
		})
		r.start()
		ticket := kit.Must(Album.Enqueue(ctx, q, []string{"a.jpg", "b.png"}))(r)
		kit.Says(r, ticket.Wait(ctx), job.ErrDead, "photo b.png")

		canReadPNG.Store(true)
		kit.Eq(r, "revived", kit.Must(q.Jobs().RunNow(ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(r), 2)
		kit.Eq(r, "result", kit.Must(job.Result[[]string](ctx, ticket))(r), []string{"small-a.jpg", "small-b.png"})
	})
}

func TestGuideProgress(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.run(func(ctx context.Context, _ *textJob) error {
			_ = job.Progress(ctx, 40) // in the handler; any JSON value. An error does not fail the job
			return stream.Snooze(time.Hour)
		})
		r.enqueue("export-7")
		kit.Advance(time.Second)
		percent, ok, err := job.ProgressOf[int](ctx, q, "export-7")
		check(err)
		kit.Eq(r, "progress", []any{percent, ok}, []any{40, true})
	})
}
