package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Calls of each kind meet the bound of a topic or a queue, while its reader makes room, the bound changes, and the engine crashes. After
// each act, no call has passed a bound that was reached, none waits or was refused while there is room, and calls have passed in the order
// of their arrival. The log has exactly the records of the calls that have succeeded. In the end no call is left waiting (C6).
func TestBoundsAsAModel(t *testing.T) {
	kit.EachSeed(t, kit.Rounds(12, 1000), func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			w := &boundWorld{T: t, r: r, eng: streamtest.New(t), isQueue: chance(r, 0.5)}
			streamtest.CreateTopic(t, w.eng, boundTopic, 1)
			w.changeLimit()
			acts := []func(){w.send, w.send, w.send, w.send, w.makeRoom, w.makeRoom, w.changeLimit, w.giveUp, w.crash, w.idle}
			for range 60 {
				acts[r.IntN(len(acts))]()
			}
			for rounds := 0; len(w.waiting) > 0; rounds++ {
				w.require(rounds < 1000, "calls wait for ever")
				w.makeRoom()
			}
		})
	})
}

const (
	boundTopic = "bounded"
	// A record takes its value of 1000 bytes, and less than 200 more. A limit is half a record below a number of them.
	boundValueBytes = 1000
	boundOverhead   = 200
)

// boundWorld is an engine with one bound, and the model of that.
type boundWorld struct {
	*testing.T
	r       *rand.Rand
	eng     *stream.Engine
	isQueue bool

	limit    int          // in records
	stored   []string     // the values of the calls that have succeeded
	finished int          // how many of those the reader is done with
	waiting  []*boundCall // oldest first
	calls    int
	history  []string
}

// boundCall is a call of ProduceAll, or a transaction.
type boundCall struct {
	values []string
	cancel context.CancelFunc
	result chan error
}

func (w *boundWorld) note(act string) { w.history = append(w.history, act) }

func (w *boundWorld) require(holds bool, otherwise string) {
	w.Helper()
	if !holds {
		w.Fatalf("%s, with a backlog of %d, after:\n%s", otherwise, w.backlog(), strings.Join(w.history, "\n"))
	}
}

func (w *boundWorld) backlog() int { return len(w.stored) - w.finished }

// hasRoomForSure is cautious for a topic, since the model does not know the bytes of batches.
func (w *boundWorld) hasRoomForSure() bool {
	if w.isQueue {
		return w.backlog() < w.limit
	}
	unfinished := w.backlog()
	if unfinished > 0 {
		unfinished += 4 // the finished start of the first batch counts too
	}
	return unfinished*(boundValueBytes+boundOverhead) < w.limitBytes()
}

func (w *boundWorld) limitBytes() int { return w.limit*boundValueBytes - boundValueBytes/2 }

// settle lets the waiting calls pass that can, and checks them.
func (w *boundWorld) settle() {
	w.Helper()
	synctest.Wait()
	room := w.limit - w.backlog()
	for len(w.waiting) > 0 && len(w.waiting[0].result) > 0 {
		kit.Check(w, <-w.waiting[0].result)
		w.require(room > 0, "a call has passed the bound")
		room--
		w.stored = append(w.stored, w.waiting[0].values...)
		w.waiting = w.waiting[1:]
	}
	w.require(!slices.ContainsFunc(w.waiting, func(c *boundCall) bool { return len(c.result) > 0 }), "a call has overtaken another")
	w.require(len(w.waiting) == 0 || !w.hasRoomForSure(), "a call waits although there is room")

	var inLog []string
	for _, record := range streamtest.ReadAll(w, w.eng, boundTopic) {
		inLog = append(inLog, string(record.Value))
	}
	w.require(slices.Equal(slices.Sorted(slices.Values(inLog)), w.stored), "the log differs from the calls that have succeeded")
}

func (w *boundWorld) send() {
	w.calls++
	config := stream.ProducerConfig{FailWhenFull: chance(w.r, 0.3)}
	if chance(w.r, 0.3) {
		config.TransactionalID = fmt.Sprint("txn", w.calls)
	}
	ctx, cancel := context.WithCancel(w.Context())
	c := &boundCall{cancel: cancel, result: make(chan error, 1)}
	var records []stream.Record
	for i := range between(w.r, 1, 5) {
		c.values = append(c.values, fmt.Sprintf("%0*d", boundValueBytes, 10*w.calls+i))
		records = append(records, stream.Record{Topic: boundTopic, Value: []byte(c.values[i])})
	}
	w.note(fmt.Sprintf("a call sends %d records; FailWhenFull %t, transaction %q", len(records), config.FailWhenFull, config.TransactionalID))
	p := kit.Must(w.eng.NewProducer(ctx, config))(w)
	go func() { c.result <- produceTogether(ctx, p, config.TransactionalID != "", records) }()

	synctest.Wait()
	if config.FailWhenFull {
		w.require(len(c.result) > 0, "a call waits that should fail")
		err := <-c.result
		if errors.Is(err, stream.ErrFull) {
			w.require(!w.hasRoomForSure(), "a call is refused although there is room")
			w.settle()
			return
		}
		c.result <- err
	}
	w.waiting = append(w.waiting, c)
	w.settle()
}

func produceTogether(ctx context.Context, p stream.Producer, inTxn bool, records []stream.Record) error {
	if !inTxn {
		_, err := p.ProduceAll(ctx, records, nil)
		return err
	}
	tx, err := p.Begin(ctx)
	if err != nil {
		return err
	}
	if _, err := tx.ProduceAll(ctx, records, nil); err != nil {
		return errors.Join(err, tx.Abort(context.WithoutCancel(ctx)))
	}
	return tx.Commit(ctx)
}

// makeRoom has the reader finish some records.
func (w *boundWorld) makeRoom() {
	if w.backlog() == 0 {
		return
	}
	count := between(w.r, 1, w.backlog())
	w.note(fmt.Sprintf("the reader finishes %d records", count))
	if w.isQueue {
		q := w.openQueue()
		var jobs []*stream.Delivery
		for len(jobs) < count {
			jobs = append(jobs, kit.Must(q.Receive(w.Context(), count-len(jobs)))(w)...)
		}
		kit.Check(w, errors.Join(q.Accept(w.Context(), jobs...), q.Close(w.Context())))
	} else {
		last := streamtest.ReadAll(w, w.eng, boundTopic)[w.finished+count-1]
		kit.Check(w, w.eng.Admin().SetOffsets(w.Context(), "reader", stream.Offsets{part(boundTopic, 0): {Offset: last.Offset + 1}}))
	}
	w.finished += count
	w.settle()
}

func (w *boundWorld) openQueue() stream.Queue {
	return kit.Must(w.eng.NewQueue(w.Context(), stream.QueueConfig{Group: "reader", Topics: []string{boundTopic}, MaxOpenJobs: w.limit}))(w)
}

func (w *boundWorld) changeLimit() {
	w.limit = between(w.r, 1, 15)
	w.note(fmt.Sprintf("the limit is %d", w.limit))
	if w.isQueue {
		kit.Check(w, w.openQueue().Close(w.Context()))
	} else {
		kit.Must(w.eng.Admin().EnsureTopic(w.Context(), boundTopic, stream.TopicConfig{MaxBacklogBytes: int64(w.limitBytes())}))(w)
	}
	w.settle()
}

// giveUp ends the context of a waiting call.
func (w *boundWorld) giveUp() {
	if len(w.waiting) == 0 {
		return
	}
	i := w.r.IntN(len(w.waiting))
	w.note(fmt.Sprintf("waiting call %d gives up", i))
	w.waiting[i].cancel()
	kit.Is(w, <-w.waiting[i].result, stream.ErrFull, context.Canceled)
	w.waiting = slices.Delete(w.waiting, i, i+1)
	w.settle()
}

func (w *boundWorld) crash() {
	w.note("a crash")
	if chance(w.r, 0.5) {
		w.eng = streamtest.PowerCut(w, w.eng)
	} else {
		w.eng = streamtest.Restart(w, w.eng)
	}
	for _, c := range w.waiting {
		w.require(kit.Receive(w, time.Second, "a call of the crashed engine", c.result) != nil, "a call has passed in a crash")
	}
	w.waiting = nil
	w.settle()
}

// idle lets measurements expire, but no transaction.
func (w *boundWorld) idle() {
	w.note("a pause")
	time.Sleep(time.Duration(w.r.IntN(1000)) * time.Millisecond)
	w.settle()
}
