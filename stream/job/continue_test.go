package job_test

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// rounds returns a handler that notes an undo and sleeps for a minute in each round. It adds a "+" to its arguments until they have that
// many, and then has them as its result.
func (r *rig) rounds(last int) func(ctxType, *textJob) error {
	return func(ctx ctxType, j *textJob) error {
		if err := cmp.Or(r.undo(ctx, "seat", j.Args), job.Sleep(ctx, "rest", time.Minute)); err != nil {
			return err
		}
		if strings.Count(j.Args, "+") == last {
			return j.Finish(ctx, j.Args)
		}
		return j.Continue(ctx, j.Args+"+")
	}
}

func TestEachEndOfALaterRoundUndoesAllRounds(t *testing.T) {
	kit.Slow(t)
	ends := map[string]func(r *rig){
		"cancel":   func(r *rig) { r.cancel(stream.JobFilter{ID: "a"}, 1) },
		"replace":  func(r *rig) { r.enqueue("a", stream.Replace(0), stream.NotBefore(time.Now().Add(time.Hour))) },
		"deadline": func(*rig) { kit.Advance(20 * time.Second) },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				began := time.Now()
				r.enqueue("a", stream.NotAfter(began.Add(165*time.Second)))
				r.run(r.rounds(9))
				kit.Advance(90 * time.Second)
				r.powerCut()
				r.handleRefunds()
				r.run(r.rounds(9))
				kit.Advance(time.Until(began.Add(150 * time.Second)))
				r.wantEvents("")
				end(r)
				kit.Advance(time.Minute)
				r.wantEvents("<a++ a++> <a+ a+> <a a>")
			})
		})
	}
}

// The first round has ended long before the last, so no history could lead from its ticket to the result.
func TestTicketAndParentGetTheLastRound(t *testing.T) {
	counter := job.Kind[int]{Name: "counter"}
	withRig(t, job.Config{Queue: stream.QueueConfig{KeepFinished: time.Minute}}, func(r *rig) {
		r.handleRefunds()
		counter.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error {
			if err := cmp.Or(r.undo(ctx, "seat", fmt.Sprint(j.Args)), job.Sleep(ctx, "rest", time.Minute)); err != nil {
				return err
			}
			if j.Args%10 < 2 {
				return j.Continue(ctx, j.Args+1)
			}
			return j.Finish(ctx, j.Args)
		})
		ticket := kit.Must(counter.Enqueue(r.Context(), r.q, 10))(r)
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			outcomes, err := job.All[int](ctx, "count", kit.Must(counter.Record(r.q, 20))(r))
			if err != nil {
				return err
			}
			r.record(fmt.Sprint(outcomes))
			return job.Abort(errBroken)
		})
		kit.Advance(150 * time.Second)
		kit.Eq(r, "result", kit.Must(job.Result[int](r.Context(), ticket))(r), 12)
		kit.Advance(time.Minute)
		r.wantEvents("[{22 <nil>}] <22 22> <21 21> <20 20>")
	})
}

// Such a ticket knows its job by a checksum of the first arguments.
func TestTicketWithoutAnIDOutlastsARound(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "first" {
				return j.Continue(ctx, "second")
			}
			return stream.Reject(errBroken)
		})
		ticket := kit.Must(flow.Enqueue(r.Context(), r.q, "first"))(r)
		kit.Advance(time.Second)
		kit.Says(r, ticket.Wait(r.Context()), job.ErrDead, "broken")
	})
}

func TestRoundHasFreshStepsTokensAndAttempts(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{MaxAttempts: 2}}, func(r *rig) {
		r.enqueue("a", stream.Header{Key: "tenant", Value: []byte("t")})
		var tokens []string
		r.run(func(ctx ctxType, j *textJob) error {
			if _, err := r.try(ctx, "step", job.Retry{}, failFirst(0)); err != nil {
				return err
			}
			tokens = append(tokens, j.Token()+job.Token(ctx, "step"))
			hasHeader := slices.ContainsFunc(j.Headers, func(h stream.Header) bool { return h.Key == "tenant" })
			r.record(fmt.Sprintf("%s:%d:%v", j.ID, j.Attempt, hasHeader))
			switch {
			case j.Attempt == 1:
				return errBroken
			case len(tokens) == 6:
				return j.Finish(ctx, "done")
			}
			return j.Continue(ctx, j.Args) // even the same arguments give new tokens
		})
		r.wantResult("a", "done")
		r.wantEvents(strings.TrimSpace(strings.Repeat("step a:1:true a:2:true ", 3)))
		kit.Eq(r, "tokens in a row", len(slices.Compact(slices.Clone(tokens))), 3)
		kit.Eq(r, "tokens", len(slices.Compact(slices.Sorted(slices.Values(tokens)))), 3)
	})
}

func TestRoundGetsUnreadMailEarlySignalsAndProgress(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			var got []string
			for name := range strings.FieldsSeq(map[string]string{"a": "read late", "next": "read late early"}[j.Args]) {
				signal, err := job.Await[string](ctx, name, time.Second)
				if err != nil && !errors.Is(err, job.ErrNoSignal) {
					return err
				}
				got = append(got, signal)
			}
			message, err := job.Receive[string](ctx, "message", "box", 0)
			if err != nil {
				return err
			}
			r.record(strings.Join(append(got, message), ","))
			if j.Args == "next" {
				return stream.Reject(errBroken)
			}
			return cmp.Or(job.Progress(ctx, 7), j.Continue(ctx, "next"))
		})
		kit.Check(r, cmp.Or(job.Signal(r.Context(), r.q, "a", "read", "r"), job.Signal(r.Context(), r.q, "a", "early", "e")))
		kit.Advance(10 * time.Second)
		kit.Is(r, job.Signal(r.Context(), r.q, "a", "late", "l"), stream.ErrSignalRefused)
		kit.Check(r, r.q.Jobs().Pause(r.Context()))
		kit.Check(r, cmp.Or(job.Send(r.Context(), r.q, "a", "box", "", "m1"), job.Send(r.Context(), r.q, "a", "box", "", "m2")))
		kit.Check(r, r.q.Jobs().Resume(r.Context()))
		kit.Advance(10 * time.Second)
		r.wantEvents("r,,m1 ,,e,m2")
		progress, _, err := job.ProgressOf[int](r.Context(), r.q, "a")
		kit.Eq(r, "progress", fmt.Sprint(progress, err), "7 <nil>")
	})
}

// Support sees the arguments that the job has died with, and can repair only its present round.
func TestLookupsShowThePresentRound(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		kit.Must(r.client.Admin().EnsureTopic(r.Context(), "dlq.jobs", stream.TopicConfig{}))(r)
		kit.Check(r, r.q.Close(r.Context()))
		r.config.Queue.DeadLetter = "dlq.jobs"
		r.open()
		ticket := r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			for _, name := range []string{"only " + j.Args, "each"} {
				if _, err := job.Try(ctx, name, job.Retry{}, func(ctxType) (string, error) { return j.Args, nil }); err != nil {
					return err
				}
			}
			if j.Args == "a" {
				return j.Continue(ctx, "b")
			}
			return stream.Reject(errBroken)
		})
		kit.Is(r, ticket.Wait(r.Context()), job.ErrDead)
		dead := r.get("a")
		kit.Eq(r, "value", string(dead.Value), `"b"`)
		kit.Eq(r, "timeline", r.timeline("a"), []string{
			"step only a succeeded", "step each succeeded", "change continued", "step only b succeeded", "step each succeeded", "attempt dead",
		})
		events := r.eventsOf(dead)
		kit.Eq(r, "values and round", fmt.Sprintf("%q %d %s", events[1].Value, events[2].Count, events[4].Value), `"" 2 "b"`)
		r.wantRefusal(r.rewind("a", "only a"), "no step")

		config := stream.ConsumerConfig{Group: "letters", Topics: []string{"dlq.jobs"}, Reset: stream.ResetEarliest}
		letters := kit.Must(r.client.NewConsumer(r.Context(), config))(r)
		defer letters.Close(r.Context())
		for letter, err := range letters.Records(r.Context()) {
			kit.Eq(r, "dead letter", fmt.Sprint(string(letter.Value), err), `"b"<nil>`)
			break
		}
	})
}

// The event that begins the present round tells its calls from older ones, so no gap may take it.
func TestTimelineOfALongRoundKeepsItsBeginning(t *testing.T) {
	kit.Slow(t)
	withDaysRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			for i := range 500 {
				if _, err := r.try(ctx, fmt.Sprint(j.Args, i), job.Retry{}, failFirst(0)); err != nil {
					return err
				}
			}
			if j.Args == "a" {
				return j.Continue(ctx, "b")
			}
			return stream.Snooze(time.Second)
		})
		kit.Advance(5 * time.Minute)
		lines := r.timeline("a")
		start := slices.Index(lines, "change continued")
		isOfFirstRound := func(line string) bool { return strings.HasPrefix(line, "step a") }
		kit.Eq(r, "first round before and after", []bool{isOfFirstRound(lines[0]), slices.ContainsFunc(lines[max(start, 0):], isOfFirstRound)},
			[]bool{true, false})
		for finding, err := range r.q.Rehearse(r.Context()) {
			r.Error(finding, err)
		}
	})
}

func TestDeadChildOfAnEarlierRoundStaysInTheTree(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.ID != "parent" {
				r.record(j.ID)
				if err := r.undo(ctx, "seat", j.ID); err != nil || r.count(j.ID) > 1 {
					return err
				}
				return stream.Reject(errBroken)
			}
			if j.Args == "parent++" {
				return job.Sleep(ctx, "rest", time.Hour)
			}
			if _, err := job.All[struct{}](ctx, "book", r.child("of-"+j.Args)); err != nil {
				return err
			}
			return j.Continue(ctx, j.Args+"+")
		})
		kit.Advance(time.Minute)
		r.runNow(stream.JobFilter{ID: "of-parent"}, 1)
		kit.Advance(time.Minute)
		r.cancelTree("parent", 2)
		kit.Advance(time.Minute)
		r.wantEvents("of-parent of-parent+ of-parent <of-parent+ of-parent+> <of-parent of-parent>")
	})
}

func TestCancelledOrReplacedJobCannotContinue(t *testing.T) {
	withRig(t, job.Config{Workers: 3}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("cancelled")
		r.enqueue("replaced")
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "seat", j.Args); err != nil {
				return err
			}
			time.Sleep(5 * time.Second)
			err := j.Continue(ctx, "next")
			r.record(fmt.Sprint(errors.Is(err, stream.ErrLeaseLost)))
			return err
		})
		kit.Advance(2 * time.Second)
		r.cancel(stream.JobFilter{ID: "cancelled"}, 1)
		kit.Must(squareAfterFlow.Enqueue(r.Context(), r.q, 2, stream.JobID("replaced"), stream.Replace(0)))(r)
		kit.Advance(time.Minute)
		kit.Eq(r, "refusals and undos", []int{r.count("true"), r.count("cancelled>"), r.count("replaced>"), r.count("next>")}, []int{2, 1, 1, 0})
	})
}

// decimal is a codec that JSON could not stand in for.
type decimal struct{}

func (decimal) Append(b []byte, n int) ([]byte, error) {
	if n < 0 {
		return nil, errBroken
	}
	return append(b, "#"+strings.Repeat("0", n)+strconv.Itoa(n)...), nil
}

func (decimal) Decode(b []byte) (int, error) { return strconv.Atoi(string(b[1:])) }

func TestArgumentsOfARoundUseTheCodecAndItsLimit(t *testing.T) {
	kind := job.Kind[int]{Name: "decimal", Codec: decimal{}}
	withRig(t, job.Config{}, func(r *rig) {
		kind.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error {
			if j.Args == 0 {
				return j.Continue(ctx, kit.Must(strconv.Atoi(j.ID))(r))
			}
			return j.Finish(ctx, fmt.Sprint(j.Args))
		})
		for _, id := range []string{"1000000", "2000000", "-1"} {
			kit.Must(kind.Enqueue(r.Context(), r.q, 0, stream.JobID(id)))(r)
		}
		r.start()
		r.wantResult("1000000", "1000000")
		r.wantJob("2000000", stream.JobDead, 1, "the limit is 1048576")
		r.wantJob("-1", stream.JobDead, 1, "continue: ")
	})
}

func TestUndosOfAllRoundsHaveALimit(t *testing.T) {
	kit.LongOnly(t, "notes 100 000 undos")
	withDaysRig(t, job.Config{}, func(r *rig) {
		// Larger undos would fill MaxJobNoteBytes first.
		undo := stream.Record{Topic: "jobs", Headers: []stream.Header{{Key: stream.HeaderKind, Value: []byte(refund.Name)}}}
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			r.record("round")
			return cmp.Or(job.Undo(ctx, "seats", slices.Repeat([]stream.Record{undo}, 5000)...), j.Continue(ctx, "b"))
		})
		kit.Advance(time.Minute)
		r.wantJob("a", stream.JobDead, 1, "the job has 105000 undos, and can continue with 100000")
		r.wantLog(10, "over half of the undos")
	})
}

// Each round notes an undo, and has a child. All that it leaves behind would show in the allocations of later ones.
func TestCostOfARoundDoesNotGrow(t *testing.T) {
	kit.Slow(t)
	const stretch = 100
	last := kit.Size(8, 100) * stretch
	counter := job.Kind[int]{Name: "counter"}
	runRig(t, backendtest.Engine, stream.Options{}, job.Config{}, func(r *rig) {
		var allocated []uint64
		var reached atomic.Int64
		counter.Handle(r.q, func(ctx ctxType, j *job.Job[int]) error {
			if reached.Swap(int64(j.Args)) != int64(j.Args) && j.Args%stretch == 0 {
				var stats runtime.MemStats
				runtime.ReadMemStats(&stats)
				allocated = append(allocated, stats.TotalAlloc)
			}
			if j.Args == last {
				return nil
			}
			if err := cmp.Or(r.undo(ctx, "seat", strings.Repeat("x", 1000)), errOf(job.All[int](ctx, "all", r.squareOf(2)))); err != nil {
				return err
			}
			return j.Continue(ctx, j.Args+1)
		})
		ticket := kit.Must(counter.Enqueue(r.Context(), r.q, 0))(r)
		r.run(r.saga)
		kit.Check(r, ticket.Wait(r.Context()))

		// The least of a few stretches leaves out the store's own work.
		var costs []uint64
		for i := range allocated[1:] {
			costs = append(costs, (allocated[i+1]-allocated[i])/stretch)
		}
		early, late := slices.Min(costs[:3]), slices.Min(costs[len(costs)-3:])
		r.Logf("bytes for each round: %d", costs)
		kit.Eq(r, "late rounds cost less than twice as much", late < 2*early, true)
	})
}

func TestUndoOfAnEarlierRoundKeepsItsToken(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			switch j.Args {
			case "live":
				return job.Sleep(ctx, "rest", time.Hour)
			case "dies":
				return stream.Reject(errBroken)
			}
			withoutToken := r.undo(ctx, "by id", "id")
			return cmp.Or(withoutToken, r.undoByToken(ctx, "by token", "TOKEN"), j.Continue(ctx, "dies"))
		})
		kit.Advance(time.Second)
		kit.Must(flow.Enqueue(r.Context(), r.q, "live", stream.JobID("a")))(r)
		kit.Advance(time.Second)
		r.retryAll(0)
		kit.Advance(time.Minute)
		r.wantEvents("<TOKEN TOKEN>")
	})
}

// A handler may drop the error of a wait. It must not get past that, or forget the wait, by continuing.
func TestContinueAfterAWaitDoesNothing(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			r.record(j.Args)
			if j.Args == "next" {
				return nil
			}
			_ = job.Sleep(ctx, "rest", time.Minute)
			return j.Continue(ctx, "next")
		})
		kit.Advance(30 * time.Second)
		r.wantEvents("a")
		kit.Advance(time.Minute)
		r.wantEvents("a a next")
	})
}

// Nothing that a round has counted or doubted may hold for the next one.
func TestRoundBeginsWithoutTheCountsOfTheLast(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		handler := func(ctx ctxType, j *textJob) error {
			if j.Args == "next" {
				kit.Check(r, job.Progress(ctx, 1))
				failure, _ := errors.AsType[*job.StepError](errOf(r.try(ctx, "fails", job.Retry{MaxAttempts: 1}, failFirst(1))))
				r.record(fmt.Sprint("in doubt: ", failure.InDoubt))
				return job.Sleep(ctx, "rest", time.Hour)
			}
			if _, err := job.All[int](ctx, "all", r.squareOf(2)); err != nil {
				return err
			}
			r.record("cut")
			if r.count("cut") == 1 {
				<-ctx.Done()
				return ctx.Err()
			}
			return j.Continue(ctx, "next")
		}
		r.run(handler)
		kit.Advance(time.Second)
		r.powerCut()
		r.run(handler)
		kit.Advance(5 * time.Minute)
		r.wantEvents("cut cut fails in doubt: false")
		progress, _, _ := job.ProgressOf[int](r.Context(), r.q, "a")
		j := r.get("a")
		at := ledger.Place{Topic: j.Topic, Partition: j.Partition, Offset: j.Offset}
		children, _, err := r.backend().CountChildren(r.Context(), "jobs", at)
		kit.Eq(r, "progress and children", fmt.Sprint(progress, children, err), "1 0 <nil>")
	})
}

func TestRoundsHaveMoreNotesThanOneJobMay(t *testing.T) {
	kit.Slow(t)
	counter := job.Kind[int]{Name: "counter"}
	runRig(t, backendtest.Engine, stream.Options{}, job.Config{}, func(r *rig) {
		counter.Handle(r.q, func(ctx ctxType, j *job.Job[int]) (err error) {
			for i := 0; i < stream.MaxJobNotes/3 && err == nil; i++ {
				err = j.Save(ctx, strconv.Itoa(i), make([]byte, stream.MaxJobNoteBytes/stream.MaxJobNotes))
			}
			if err != nil || j.Args == 3 {
				return err
			}
			return j.Continue(ctx, j.Args+1)
		})
		ticket := kit.Must(counter.Enqueue(r.Context(), r.q, 0))(r)
		r.start()
		kit.Check(r, ticket.Wait(r.Context()))
	})
}

// Only the success of such a job counts, and Continue is none.
func TestOverdueJobThatContinuesIsUndone(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleRefunds()
		r.enqueue("a", stream.Replace(time.Second))
		r.run(func(ctx ctxType, j *textJob) error {
			if err := r.undo(ctx, "seat", j.Args); err != nil {
				return err
			}
			time.Sleep(5 * time.Second)
			err := j.Continue(ctx, "next")
			r.record(fmt.Sprint(errors.Is(err, stream.ErrLeaseLost)))
			return err
		})
		kit.Advance(3 * time.Second)
		later := stream.NotBefore(time.Now().Add(time.Hour))
		kit.Must(squareAfterFlow.Enqueue(r.Context(), r.q, 2, stream.JobID("a"), later, stream.Replace(time.Second)))(r)
		kit.Advance(time.Minute)
		r.wantEvents("true <a a>")
	})
}

// The listing has the arguments of the first round, and the notes that are read afterwards are those of the second.
func TestRehearsalPassesOverAJobThatContinuesMeanwhile(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		kit.Must(job.Kind[int]{Name: "unknown"}.Enqueue(r.Context(), r.q, 0, stream.NotBefore(time.Now().Add(time.Second))))(r)
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			return cmp.Or(job.Sleep(ctx, j.Args, 10*time.Second), j.Continue(ctx, j.Args+"+"))
		})
		kit.Advance(100 * time.Millisecond)
		var found []string
		for finding, err := range r.q.Rehearse(r.Context()) {
			kit.Check(r, err)
			found = append(found, finding.Job.ID)
			kit.Advance(15 * time.Second)
		}
		kit.Eq(r, "findings", found, []string{""})
	})
}

// A round that a restored backup begins again must get the token that any release has given it, from the bytes of json.Marshal.
func TestTokenOfARoundGoesByEscapedArguments(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		var first string
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "a&b" {
				return job.Sleep(ctx, "pause", time.Hour)
			}
			first = j.Token()
			return j.Continue(ctx, "a&b")
		})
		r.enqueue("a")
		kit.Advance(time.Second)
		kit.Contains(r, fmt.Sprintf("%s", r.get("a").Headers), identity.Digest(first+` continued with "a\u0026b"`))
	})
}
