package move_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (p *pair) queue() stream.Queue { return p.queueWith(stream.QueueConfig{}) }

func (p *pair) queueWith(c stream.QueueConfig) stream.Queue {
	c.Group, c.Topics = "q", []string{"t"}
	return kit.Must(p.src.NewQueue(p.ctx, c))(p)
}

func (p *pair) enqueue(headers ...stream.Header) {
	streamtest.ProduceRecords(p, p.src, "t", stream.Record{Key: []byte("k"), Value: []byte("job"), Headers: headers})
}

func (p *pair) cancelOffset(offset int64) {
	kit.Eq(p, "cancelled", kit.Must(p.src.Jobs("q").Cancel(p.ctx, stream.JobFilter{Offset: &offset}))(p), 1)
}

// A queue starts at its first record that is neither accepted nor dead.
func TestQueueStart(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("deleted", "dead", "done", "open", "done")
		kit.Check(p, p.src.Admin().DeleteRecords(p.ctx, map[stream.TopicPartition]int64{t0: 1}))
		q := p.queue()
		ds := kit.Must(q.Receive(p.ctx, 4))(p)
		kit.Check(p, errors.Join(q.Reject(p.ctx, errInjected, ds[0]), q.Accept(p.ctx, ds[1], ds[3]), q.Close(p.ctx)))
		kit.Eq(p, "notes", kit.Must(p.move(move.Options{Switch: true, AcceptQueueLoss: true}))(p).Notes, []string{
			"queue q: dead records cannot be listed or redriven on the cluster: 1",
			"queue q: 1 accepted, cancelled, duplicate or dead job behind an open one would run again",
		})
		kit.Eq(p, "start", p.dst.queues["q"][t0].Offset, 2)
	})
}

// Whatever would make a job run early or twice is announced before the first copy, and stops the switch until its
// remedy has been applied. The records keep their headers.
func TestQueueLossStopsTheSwitch(t *testing.T) {
	const again = "1 accepted, cancelled, duplicate or dead job behind an open one would run again"
	inAnHour := func() stream.Header { return stream.NotBefore(time.Now().Add(time.Hour)) }
	next := func(p *pair, q stream.Queue) *stream.Delivery { return kit.Must(q.Receive(p.ctx, 1))(p)[0] }
	runNow := func(p *pair) { kit.Must(p.src.Jobs("q").RunNow(p.ctx, stream.JobFilter{All: true}))(p) }
	cancelFirst := func(p *pair) { p.cancelOffset(0) }
	for name, c := range map[string]struct {
		config  stream.QueueConfig
		arrange func(p *pair, q stream.Queue)
		text    string
		remedy  func(p *pair)
	}{
		"scheduled": {
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(inAnHour()) },
			text:    "1 scheduled job would run early", remedy: func(*pair) { time.Sleep(61 * time.Minute) },
		},
		"scheduled behind unread records": {
			arrange: func(p *pair, _ stream.Queue) {
				p.write(make([]string, kit.Rounds(10, 50_000))...)
				p.enqueue(inAnHour())
			},
			text: "1 scheduled job would run early", remedy: runNow,
		},
		"retrying": {
			arrange: func(p *pair, q stream.Queue) {
				p.enqueue()
				kit.Check(p, q.Release(p.ctx, time.Hour, next(p, q)))
			},
			text: "1 retrying job would run early", remedy: func(*pair) { time.Sleep(61 * time.Minute) },
		},
		"held": {
			config:  stream.QueueConfig{PerKey: 1},
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(); p.enqueue() },
			text:    "1 held job could overtake", remedy: cancelFirst,
		},
		"duplicate": {
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(stream.JobID("a")); p.enqueue(stream.JobID("a")) },
			text:    again, remedy: cancelFirst,
		},
		"cancelled": {
			arrange: func(p *pair, _ stream.Queue) { p.write("open", "cancelled"); p.cancelOffset(1) },
			text:    again, remedy: cancelFirst,
		},
		"remembered": {
			config: stream.QueueConfig{DedupWindow: time.Hour},
			arrange: func(p *pair, q stream.Queue) {
				p.enqueue(stream.JobID("a"))
				kit.Check(p, q.Accept(p.ctx, next(p, q)))
			},
			text: "forget the ids",
			remedy: func(p *pair) {
				q := p.queue()
				kit.Advance(11 * time.Minute)
				kit.Check(p, q.Close(p.ctx))
			},
		},
		"remembered for longer than the history": {
			config: stream.QueueConfig{DedupWindow: time.Hour, KeepFinished: time.Minute},
			arrange: func(p *pair, q stream.Queue) {
				p.enqueue(stream.JobID("a"))
				kit.Check(p, q.Accept(p.ctx, next(p, q)))
				time.Sleep(10 * time.Minute)
			},
			text: "forget the ids", remedy: func(*pair) { time.Sleep(time.Hour) },
		},
		"notes": {
			config: stream.QueueConfig{KeepFinished: time.Hour}, // the history stops no switch
			arrange: func(p *pair, q stream.Queue) {
				p.enqueue()
				kit.Check(p, next(p, q).Save(p.ctx, "step", nil))
			},
			text: "1 open job would lose steps", remedy: cancelFirst,
		},
		"deadline": {
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(stream.NotAfter(time.Now().Add(time.Hour))) },
			text:    "1 open job with NotAfter", remedy: cancelFirst,
		},
		"mail": {
			arrange: func(p *pair, _ stream.Queue) {
				p.enqueue(stream.JobID("a"))
				backend := kit.Must(internals.BackendOfJobs(p.src.Jobs("q")))(p)
				kit.Check(p, backend.SendMessage(p.ctx, "q", mail.Letter{ID: "a", Box: "box", Value: []byte("1")}))
			},
			text: "1 open job would lose unread messages", remedy: cancelFirst,
		},
		"undo": {
			arrange: func(p *pair, q stream.Queue) {
				p.enqueue()
				d := next(p, q)
				note := client.Note{Name: "undo:step", Position: 1, IsUndo: true}
				kit.Check(p, internals.SaveNote(p.ctx, d, note, []stream.Record{{Topic: "t"}}))
				kit.Check(p, errors.Join(q.Reject(p.ctx, errInjected, d), q.Close(p.ctx)))
				cancelFirst(p)
			},
			text: "1 cancelled or replaced job would not be undone",
			remedy: func(p *pair) {
				q := p.queue()
				kit.Check(p, q.Accept(p.ctx, next(p, q)))
				kit.Advance(time.Second)
				kit.Check(p, q.Close(p.ctx))
			},
		},
		"replacing": {
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(stream.JobID("a"), stream.Replace(0)) },
			text:    "1 open job with Replace", remedy: cancelFirst,
		},
		"paused": {
			arrange: func(p *pair, _ stream.Queue) { p.enqueue(); kit.Check(p, p.src.Jobs("q").Pause(p.ctx)) },
			text:    "its pause would end", remedy: func(p *pair) { kit.Check(p, p.src.Jobs("q").Resume(p.ctx)) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(p *pair) {
				q := p.queueWith(c.config)
				c.arrange(p, q)
				kit.Check(p, q.Close(p.ctx))

				var notes, beforeTheCopy string
				p.once("append t", func() { beforeTheCopy = notes })
				kit.Must(p.move(move.Options{Note: func(note string) { notes += note }}))(p)
				kit.Eq(p, "announced in "+notes, strings.Contains(beforeTheCopy, c.text), true)
				p.requireRefusal(c.text)

				c.remedy(p)
				kit.Eq(p, "queues", p.finish().Queues, 1)
				p.requireSame(t0, 0, 0)
			})
		})
	}
}

func (p *pair) requireRefusal(text string) {
	p.Helper()
	_, err := p.move(move.Options{Switch: true})
	if !errors.Is(err, move.ErrQueueLoss) || !strings.Contains(fmt.Sprint(err), text) {
		p.Fatalf("got %v, want a refusal with %q", err, text)
	}
	kit.Eq(p, "queues on the target", len(p.dst.queues), 0)
}

// A child stops the switch until it has ended. The notes of a dead job do not.
func TestQueueLossOfAChild(t *testing.T) {
	withPair(t, func(p *pair) {
		q := p.queue()
		p.enqueue()
		parent := kit.Must(q.Receive(p.ctx, 1))(p)[0]
		kit.Check(p, parent.Save(p.ctx, "all", nil, stream.Record{Topic: "t", Headers: []stream.Header{stream.Child("c")}}))
		kit.Check(p, errors.Join(q.Reject(p.ctx, errInjected, parent), q.Close(p.ctx)))
		p.requireRefusal("1 child job would report to no parent")
		p.cancelOffset(1)
		kit.Eq(p, "queues", p.finish().Queues, 1)
	})
}

// A finished job that has left the source is still on the cluster, if an earlier run has copied it.
func TestQueueLossOfACopiedJob(t *testing.T) {
	withPair(t, func(p *pair) {
		p.alter(p.src, "runnel.delete.finished", "true")
		p.write("open", "cancelled")
		kit.Check(p, p.queue().Close(p.ctx))
		p.copy()
		p.cancelOffset(1)
		time.Sleep(48 * time.Hour)
		kit.Eq(p, "at the source", kit.Must(move.Local{Engine: p.src}.Queues(p.ctx, []string{"t"}))(p)[0].Repeated, 0)
		p.requireRefusal("1 accepted, cancelled, duplicate or dead job")
	})
}

// Only the queues of the moved topics count, and none that are skipped.
func TestQueueLossElsewhere(t *testing.T) {
	withPair(t, func(p *pair) {
		streamtest.CreateTopic(p, p.src, "other", 1)
		kit.Check(p, p.queue().Close(p.ctx))
		kit.Check(p, p.src.Jobs("q").Pause(p.ctx))
		kit.Must(p.move(move.Options{Switch: true, Topics: []string{"other"}}))(p)
		kit.Must(p.move(move.Options{Switch: true, SkipQueues: true}))(p)
		p.finish() // all is switched
	})
}
