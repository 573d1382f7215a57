package job_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// startOf returns the record of a job that has the message's text as its arguments.
func (r *rig) startOf(id, text string, headers ...stream.Header) stream.Record {
	return kit.Must(flow.Record(r.q, text, append(headers, stream.JobID(id))...))(r)
}

func (r *rig) postOrStart(id, key, text string) {
	r.Helper()
	kit.Check(r, job.SendOrStart(r.Context(), r.q, r.startOf(id, text), "box", key, text))
}

// readOne records "arguments:message", or "arguments:" after a minute without one.
func (r *rig) readOne(ctx ctxType, j *textJob) error {
	text, err := job.Receive[string](ctx, "item", "box", time.Minute)
	if err != nil && !errors.Is(err, job.ErrNoSignal) {
		return err
	}
	r.record(j.Args + ":" + text)
	return nil
}

// timeOut leaves the job "chat" in a Receive whose time is over, and the queue without handlers.
func (r *rig) timeOut() {
	r.enqueue("chat")
	r.run(r.readOne)
	kit.Advance(time.Second)
	r.deploy()
	kit.Advance(time.Minute)
}

// settled checks the events after some seconds.
func (r *rig) settled(want string) {
	r.Helper()
	kit.Advance(5 * time.Second)
	r.wantEvents(want)
}

var withWindow = job.Config{Topic: stream.TopicConfig{Partitions: 3}, Queue: stream.QueueConfig{DedupWindow: time.Hour}}

func TestSendOrStartStartsAJobForAnIDWithoutOne(t *testing.T) {
	withRig(t, withWindow, func(r *rig) {
		r.postOrStart("chat", "1", "a")
		kit.Eq(r, "state", kit.Must(r.q.Jobs().Get(r.Context(), "chat"))(r).State, stream.JobReady)
		r.postOrStart("chat", "1", "repeated")
		r.run(r.readOne)
		r.settled("a:a")
		r.postOrStart("chat", "1", "repeated")
		r.postOrStart("chat", "2", "b") // within the DedupWindow
		r.settled("a:a b:b")
		kit.Eq(r, "Enqueue is still a duplicate", r.enqueue("chat").Duplicate, true)
	})
}

func TestSendOrStartOutlastsAReceiveThatHasTimedOut(t *testing.T) {
	withRig(t, withWindow, func(r *rig) {
		r.timeOut()
		r.postOrStart("chat", "1", "a")
		r.postOrStart("chat", "", "b")
		r.powerCut()
		r.run(r.readOne)
		r.settled("chat: a:a b:b")
		r.wantLog(0, "without reading")
	})
}

func TestSendOrStartAcceptsTheKeyOfDroppedMail(t *testing.T) {
	for _, when := range []string{"before the end", "after the end"} {
		t.Run(when, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.timeOut()
				r.post("chat", "1", "a")
				if when == "before the end" {
					r.postOrStart("chat", "1", "a")
				}
				r.run(r.readOne)
				if when == "after the end" {
					r.settled("chat:")
					r.post("chat", "1", "a") // Send drops it as ever
					r.postOrStart("chat", "1", "a")
				}
				r.settled("chat: a:a")
				r.postOrStart("chat", "1", "a")
				r.settled("chat: a:a")
			})
		})
	}
}

func TestMessageStartsAtMostOneJob(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.postOrStart("chat", "1", "a")
		r.postOrStart("chat", "2", "b")
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "chat" {
				return r.readOne(ctx, j)
			}
			r.record(j.Args)
			return nil
		})
		r.settled("a b")
		r.wantLog(1, "without reading its messages", "messages=2")
		r.postOrStart("chat", "1", "a")
		r.settled("a b")

		r.enqueue("chat") // an open job gets the message that was dropped
		r.postOrStart("chat", "1", "a")
		r.settled("a b chat:a")
	})
}

// The transaction puts a record of the id before that of the start, and keeps the queue from reading either.
func TestStartThatLosesItsIDToAnotherJobComesLater(t *testing.T) {
	for name, reads := range map[string]bool{"unread": false, "read": true} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				if r.cluster != nil {
					r.Skip("an elected keeper refuses the message behind an open transaction; see the next test")
				}
				ctx := r.Context()
				producer := kit.Must(r.client.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "rival"}))(r)
				defer func() { kit.Check(r, producer.Close(ctx)) }()
				tx := kit.Must(producer.Begin(ctx))(r)
				kit.Must(tx.ProduceSync(ctx, new(r.startOf("chat", "rival"))))(r)
				r.postOrStart("chat", "1", "a")
				kit.Check(r, tx.Commit(ctx))

				r.run(func(ctx ctxType, j *textJob) error {
					if j.Args == "rival" && !reads {
						r.record("rival")
						return nil
					}
					return r.readOne(ctx, j)
				})
				if reads {
					r.settled("rival:a")
				} else {
					r.settled("rival a:a")
				}
				r.wantLog(0, "without reading its messages")
			})
		})
	}
}

// An elected keeper can read the start's record before it has stored that the start is spent.
func TestStartThatLosesItsIDOnKafkaComesLater(t *testing.T) {
	for _, work := range []time.Duration{0, time.Second} {
		t.Run(work.String(), func(t *testing.T) { loseIDOnKafka(t, work) })
	}
}

// loseIDOnKafka enqueues a job that works for so long, just before the record of a start with the same id.
func loseIDOnKafka(t *testing.T, work time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, config: job.Config{Name: "jobs"}}
		r.config.Logger = slog.New(slog.NewTextHandler(r, nil))
		server := streamtest.Kafka(t)
		o := &cluster.Options{Dial: server.Dial, Logger: r.config.Logger}
		elected.Tuning{FS: vfs.NewMemory(), KeepsQueues: true}.Apply(o)
		r.client = kit.Must(cluster.Connect(r.Context(), []string{"runnel:9092"}, o))(r)
		r.Cleanup(func() { kit.Check(r, r.client.Close()) })
		r.open()
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "rival" {
				time.Sleep(work)
				r.record("rival")
				return nil
			}
			return r.readOne(ctx, j)
		})

		rival := r.startOf("chat", "rival")
		producer := kit.Must(server.Engine.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
		var once sync.Once
		server.Watch(t, streamtest.Match{Kind: "Produce", Topic: rival.Topic, If: func(streamtest.Request) bool {
			once.Do(func() { kit.Must(producer.ProduceSync(r.Context(), &rival))(r) })
			return true
		}})
		r.postOrStart("chat", "1", "a")
		kit.Advance(2 * time.Second)
		r.settled("rival a:a")
		r.wantLog(0, "without reading its messages")
	})
}

func TestMessageStartsNoJobAfterACancelOrADeath(t *testing.T) {
	for name, c := range map[string]struct {
		end  error
		want string
	}{
		"cancel": {stream.Suspend(time.Time{}), "b:b"},
		"death":  {stream.Reject(errBroken), "b:a"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.enqueue("chat")
				r.postOrStart("chat", "1", "a")
				r.run(func(ctx ctxType, j *textJob) error {
					if j.Args == "chat" {
						return c.end
					}
					return r.readOne(ctx, j)
				})
				kit.Advance(time.Second)
				if name == "cancel" {
					r.cancel(stream.JobFilter{ID: "chat"}, 1)
				}
				r.postOrStart("chat", "1", "a")
				r.settled("")
				r.postOrStart("chat", "2", "b") // a new message begins anew, as Enqueue would
				r.settled(c.want)
			})
		})
	}
}

func TestMessagesBehindAnAbortStartAJob(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		for _, text := range []string{"a", "bad", "c", "d", "e"} {
			r.postOrStart("chat", text, text)
		}
		r.handleRefunds()
		r.run(func(ctx ctxType, j *textJob) error {
			for i := 0; ; i++ {
				text, err := job.Receive[string](ctx, fmt.Sprint(i), "box", -1)
				switch {
				case errors.Is(err, job.ErrNoSignal):
					return nil
				case err != nil:
					return err
				case text == "bad":
					return errors.Join(r.undo(ctx, "refund", "a"), job.Abort(errBroken))
				}
				r.record(j.Args + ":" + text)
			}
		})
		r.settled("a:a <a a> c:c c:d c:e")
		r.wantLog(0, "without reading")
	})
}

// A round that has a next round leaves the message to the next round, however it ends. Only the last round makes the message start a job.
func TestOnlyTheLastRoundStartsAJob(t *testing.T) {
	withRig(t, withWindow, func(r *rig) {
		r.enqueue("chat")
		r.postOrStart("chat", "1", "a")
		r.run(func(ctx ctxType, j *textJob) error {
			r.record(j.Args)
			switch j.Args {
			case "chat":
				return j.Finish(ctx, nil, r.startOf("chat", "second"))
			case "second":
				return j.Continue(ctx, "third")
			case "third":
				return nil
			}
			return r.readOne(ctx, j)
		})
		r.settled("chat second third a a:a")
	})
}

// A full disk keeps a start due until the queue is closed. A cancel covers its job, and otherwise that runs in the next process.
func TestStartThatIsDue(t *testing.T) {
	for name, c := range map[string]struct {
		cancel *stream.JobFilter
		want   string
	}{
		"runs":             {nil, "chat: a:a"},
		"cancel of the id": {&stream.JobFilter{ID: "chat"}, "chat:"},
		"cancel of all":    {&stream.JobFilter{All: true}, "chat:"},
	} {
		t.Run(name, func(t *testing.T) {
			withDiskRig(t, job.Config{}, func(r *rig) {
				r.timeOut()
				r.postOrStart("chat", "1", "a")
				lift := streamtest.FillDisk(r, r.eng)
				r.run(r.readOne)
				r.settled("chat:")
				r.stop()
				kit.Check(r, r.q.Close(r.Context()))
				lift()
				kit.Advance(time.Minute)
				if c.cancel != nil {
					kit.Eq(r, "cancelled", kit.Must(stream.JobsOf(r.client, "jobs").Cancel(r.Context(), *c.cancel))(r), 1)
				}
				r.powerCut()
				r.run(r.readOne)
				r.settled(c.want)
			})
		})
	}
}

func TestCancelSaysThatItCannotReachAStart(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		r.timeOut()
		r.postOrStart("chat", "1", "a")
		lift := streamtest.FillDisk(r, r.eng)
		r.run(r.readOne)
		r.settled("chat:")
		for _, f := range []stream.JobFilter{{ID: "chat"}, {All: true}} {
			kit.Says(r, errOf(r.q.Jobs().Cancel(r.Context(), f)), stream.ErrDiskFull, `about to start a job with the id "chat"`)
		}
		r.cancel(stream.JobFilter{States: []stream.JobState{stream.JobDead}}, 0)
		lift()
	})
}

// The second job has nothing to do with the approval that the first was to read.
func TestMessageOfADeadJobStartsNoneLater(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.enqueue("chat")
		r.postOrStart("chat", "1", "approval")
		r.run(func(_ ctxType, j *textJob) error {
			r.record(j.Args)
			if r.count("chat") == 1 {
				return stream.Reject(errBroken)
			}
			return nil
		})
		r.settled("chat")
		r.enqueue("chat")
		r.settled("chat chat")
		r.wantLog(1, "without reading its messages")
	})
}

func TestMailOfAStartIsInItsOwnTopic(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{Topics: []string{"a-bulk", "jobs"}}}, func(r *rig) {
		r.postOrStart("chat", "1", "a")
		kit.Check(r, r.client.Admin().DeleteTopic(r.Context(), "a-bulk"))
		kit.Advance(time.Minute)
		r.run(r.readOne)
		r.settled("a:a")
	})
}

// Senders race with each other, with jobs that end after one message, and with power cuts. Each repeats its call until that succeeds.
func TestEachMessageIsReadByOneJob(t *testing.T) {
	seed := kit.Seed(t)
	withRig(t, job.Config{Workers: 4, Topic: withWindow.Topic, Queue: withWindow.Queue}, func(r *rig) {
		random := rand.New(rand.NewPCG(uint64(seed), 0))
		var mu sync.Mutex
		readBy := map[string][]string{} // the tokens of the jobs
		jobs := map[string]bool{}
		handler := func(ctx ctxType, j *textJob) error {
			mu.Lock()
			jobs[j.Token()] = true
			mu.Unlock()
			text, err := job.Receive[string](ctx, "item", "box", -1)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && !slices.Contains(readBy[text], j.Token()) {
				readBy[text] = append(readBy[text], j.Token())
			}
			return err
		}

		const senders = 6
		rounds := kit.Rounds(3, 100)
		r.run(handler)
		for round := range rounds {
			q := r.q
			send := func(q *job.Queue, sender int) error {
				text := fmt.Sprint(round, "-", sender)
				start := kit.Must(flow.Record(q, text, stream.JobID(fmt.Sprint("chat-", sender%2))))(r)
				return job.SendOrStart(r.Context(), q, start, "box", text, text)
			}
			var sending sync.WaitGroup
			returned := make(chan struct{}, senders)
			for sender := range senders {
				sending.Go(func() {
					_ = send(q, sender) // it is repeated below
					returned <- struct{}{}
				})
			}
			for range random.IntN(senders + 1) {
				<-returned
			}
			r.powerCut()
			r.run(handler)
			for sender := range senders {
				kit.Check(r, send(r.q, sender))
			}
			sending.Wait()
		}
		kit.Advance(5 * time.Minute)

		mu.Lock()
		defer mu.Unlock()
		kit.Eq(r, "messages that were read", len(readBy), rounds*senders)
		kit.Eq(r, "jobs", len(jobs), rounds*senders)
		for text, tokens := range readBy {
			kit.Eq(r, "readers of "+text, len(tokens), 1)
		}
	})
}

func TestSendOrStartRefusesABadRecord(t *testing.T) {
	config := job.Config{Topic: stream.TopicConfig{Config: map[string]string{"max.message.bytes": "10000"}}}
	withRig(t, config, func(r *rig) {
		send := func(start stream.Record) error {
			return job.SendOrStart(r.Context(), r.q, start, "box", "key", "refused")
		}
		elsewhere := r.startOf("chat", "")
		elsewhere.Topic = "other"
		kit.Is(r, send(elsewhere), stream.ErrInvalidConfig)
		kit.Is(r, send(r.squareOf(1)), stream.ErrInvalidRecord)
		kit.Is(r, send(r.startOf("chat", "", stream.Replace(0))), stream.ErrInvalidRecord)
		kit.Is(r, send(r.startOf("chat", strings.Repeat("a", 1<<20))), stream.ErrRecordTooLarge)
		kit.Is(r, job.SendOrStart(r.Context(), nil, elsewhere, "box", "", 1), stream.ErrInvalidConfig)

		tooLargeForTheTopic := r.startOf("chat", strings.Repeat("a", 20_000))
		err := send(tooLargeForTheTopic)
		kit.Is(r, err, stream.ErrRecordTooLarge)
		kit.Eq(r, "the outcome is unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
		r.postOrStart("chat", "key", "a")
		kit.Check(r, job.SendOrStart(r.Context(), r.q, tooLargeForTheTopic, "box", "", "dropped"))
		r.postOrStart("chat", "", "b")
		r.run(r.readOne)
		r.settled("a:a b:b")
		r.wantLog(2, "the job that it starts cannot be enqueued")
	})
}

// The records count towards the bytes of the box for as long as their messages are unread.
func TestStartsFillABox(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		r.enqueue("a")
		large := r.startOf("a", strings.Repeat("a", 1_000_000))
		for range 16 {
			kit.Check(r, job.SendOrStart(r.Context(), r.q, large, "box", "", "v"))
		}
		kit.Is(r, job.SendOrStart(r.Context(), r.q, large, "box", "", "v"), stream.ErrBufferFull)
		r.run(func(ctx ctxType, j *textJob) error {
			_, err := job.Receive[string](ctx, "one", "box", 0)
			return errors.Join(err, job.Sleep(ctx, "rest", day))
		})
		kit.Advance(time.Second)
		kit.Check(r, job.SendOrStart(r.Context(), r.q, large, "box", "", "v"))
	})
}

// On a full disk a start waits for room. Its caller is told that the outcome is unknown.
func TestStartWaitsForRoom(t *testing.T) {
	withDiskRig(t, job.Config{}, func(r *rig) {
		r.timeOut()
		r.postOrStart("chat", "1", "a")
		lift := streamtest.FillDisk(r, r.eng)
		r.run(r.readOne)
		r.settled("chat:")
		err := job.SendOrStart(r.Context(), r.q, r.startOf("chat", "b"), "box", "2", "b")
		kit.Is(r, err, stream.ErrDiskFull)
		kit.Is(r, err, stream.ErrOutcomeUnknown)
		kit.Advance(time.Minute)
		lift()
		kit.Advance(2 * time.Minute)
		r.wantEvents("chat: a:a b:b")
	})
}

// The power fails at any moment, from the calls to the end of the job that the second message starts.
func TestStartsUnderTorture(t *testing.T) {
	kit.Slow(t)
	type world struct{ readers map[string]string } // the message that each job has read, by its token
	program := func(t *streamtest.Trial[world], c stream.Client) error {
		ctx := t.Context()
		q, err := job.Open(ctx, c, job.Config{Name: "jobs", Queue: withWindow.Queue, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		flow.Handle(q, func(ctx ctxType, j *textJob) error {
			text, err := job.Receive[string](ctx, "item", "box", -1)
			if err != nil && !errors.Is(err, job.ErrNoSignal) {
				return err
			}
			return t.Do(func(w *world) {
				if w.readers == nil {
					w.readers = map[string]string{}
				}
				w.readers[j.Token()] = text
			})
		})
		for _, text := range []string{"a", "b"} {
			start, _ := flow.Record(q, text, stream.JobID("chat"))
			if err := job.SendOrStart(ctx, q, start, "box", text, text); err != nil {
				return err
			}
		}
		return q.Run(ctx)
	}
	streamtest.Torture(t, kit.Rounds(40, 2000), program, func(t *streamtest.Trial[world], _ stream.Client, w *world) {
		t.Resume()
		if read := slices.Sorted(maps.Values(w.readers)); !slices.Equal(read, []string{"a", "b"}) {
			t.Errorf("the jobs have read %q", read)
		}
	})
}
