package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// With kill -9 at any moment, on a real disk, no job is lost or starts early, the jobs of a key run one after the other
// and in order, only one job of an id runs, and a cancelled job never does. (G1, G8 to G11)
func TestQueueKillWithDueTimesIDsAndKeys(t *testing.T) {
	run, base := newQueueLoop(t, jobsKillWorkload)
	base.maxAttempts = jobsKillAttempts
	m := &jobsKillModel{queueKillModel: base}
	run.want = m
	killQueueChildren(t, run, base)
	t.Logf("%d duplicates, %d cancelled", m.duplicates, m.cancelled)
	kit.Eq(t, "G1: dead jobs", len(base.dead), 0)
}

const (
	jobsKillAttempts = 1 << 20 // no job dies, since that would free its id
	// keyToCancel is the key of jobs that are due in a year, and are cancelled at once.
	keyToCancel = "to cancel"
)

// jobsKillWorkload produces jobs while it works them off. It reports a cancelled job like a durable accept.
func jobsKillWorkload(base *child, r *rand.Rand) error {
	ctx := context.Background()
	c, err := openQueueChild(ctx, base, stream.QueueConfig{
		MaxAttempts: jobsKillAttempts, PerKey: 1, DedupWindow: 1000 * time.Hour,
	})
	if err != nil {
		return err
	}
	go c.run(ctx, func(d *stream.Delivery) error {
		due, _ := strconv.ParseInt(headerOf(&d.Record, stream.HeaderDue), 10, 64)
		if early := due - time.Now().UnixMilli(); early > 0 && string(d.Key) != keyToCancel {
			c.reportError(fmt.Errorf("G8: %v starts %d ms early", positionOf(&d.Record), early))
		}
		if string(d.Value) == "flaky" && d.Attempt == 1 {
			return errors.New("flaky")
		}
		kit.Pause(ctx, time.Duration(d.Offset%3)*time.Millisecond)
		return nil
	})

	// This would start a job whose cancellation an earlier child has lost.
	jobs := c.eng.Jobs(queueName)
	if _, err := jobs.RunNow(ctx, stream.JobFilter{Key: []byte(keyToCancel)}); err != nil {
		return err
	}
	for range 40 {
		record := drawKillJob(r, c.round)
		got := c.enqueue(ctx, r, record)
		if string(record.Key) != keyToCancel {
			continue
		}
		n, err := jobs.Cancel(ctx, stream.JobFilter{Partition: &got.Partition, Offset: &got.Offset})
		if err != nil || n != 1 {
			return fmt.Errorf("G11: Cancel counts %d: %v", n, err)
		}
		c.line("commit %d %d", got.Partition, got.Offset+1)
	}
	return c.finish(ctx)
}

func drawKillJob(r *rand.Rand, round int) stream.Record {
	if chance(r, 0.1) {
		nextYear := stream.NotBefore(time.Now().AddDate(1, 0, 0))
		return stream.Record{Key: []byte(keyToCancel), Headers: []stream.Header{nextYear}}
	}
	record := stream.Record{Value: []byte([]string{"quick", "quick", "flaky"}[r.IntN(3)])}
	if chance(r, 0.8) {
		record.Key = fmt.Append(nil, r.IntN(3))
	}
	if chance(r, 0.5) { // shared with the rounds before and after
		record.Headers = append(record.Headers, stream.JobID(fmt.Sprint(10*round+r.IntN(30))))
	}
	if chance(r, 0.4) {
		record.Headers = append(record.Headers, stream.NotBefore(time.Now().Add(ticks(r, 0, 5))))
	}
	return record
}

// A jobsKillModel keeps the starts and successes of handlers. At the end it gets their keys and ids from the log.
type jobsKillModel struct {
	*queueKillModel
	events                []jobsKillEvent
	duplicates, cancelled int
}

type jobsKillEvent struct {
	at      queuePosition
	isStart bool
}

func (m *jobsKillModel) onLine(l childLine) (err error) {
	event := jobsKillEvent{isStart: l.kind == "read"}
	if event.isStart || l.kind == "done" && l.text != "" {
		event.at.Topic = "a"
		_, err = fmt.Sscan(l.text, &event.at.Partition, &event.at.offset)
		m.events = append(m.events, event)
	}
	return errors.Join(err, m.queueKillModel.onLine(l))
}

// check expects a finished queue.
func (m *jobsKillModel) check(dir string, _ *rand.Rand, _ bool) error {
	v, err := m.view(dir)
	if err != nil {
		return err
	}
	records := map[queuePosition]*stream.Record{}
	for _, rs := range v.records {
		for i := range rs {
			records[positionOf(&rs[i])] = &rs[i]
		}
	}
	owners, err := m.checkEvents(records)
	if err != nil {
		return err
	}
	for at, r := range records {
		owner, hasRun := owners[headerOf(r, stream.HeaderJobID)]
		switch {
		case m.accepted[at]:
		case string(r.Key) == keyToCancel:
			m.cancelled++
		case hasRun && owner != at:
			m.duplicates++
		default:
			return fmt.Errorf("G1: %v is neither accepted, cancelled nor a duplicate", at)
		}
	}
	return nil
}

// checkEvents checks ids and keys, and returns the job that has run for each id.
func (m *jobsKillModel) checkEvents(records map[queuePosition]*stream.Record) (map[string]queuePosition, error) {
	type line struct {
		last     queuePosition // the job that has started last
		isTaken  bool          // that job has not succeeded
		inOrder  int64         // the highest offset that has started
		finished map[queuePosition]bool
	}
	owners, lines := map[string]queuePosition{}, map[jobsKey]*line{}
	for _, e := range m.events {
		r := records[e.at]
		if r == nil {
			return nil, fmt.Errorf("G2: %v has run, but is not in the log", e.at)
		}
		if id := headerOf(r, stream.HeaderJobID); id != "" {
			if owner, ok := owners[id]; ok && owner != e.at {
				return nil, fmt.Errorf("G10: %v and %v have run with id %s", owner, e.at, id)
			}
			owners[id] = e.at
		}
		if r.Key == nil {
			continue
		}
		key := jobsKey{e.at.TopicPartition, string(r.Key)}
		if lines[key] == nil {
			lines[key] = &line{finished: map[queuePosition]bool{}}
		}
		l := lines[key]
		switch {
		case e.at == l.last: // a kill may undo its success, until the next job starts
		case l.isTaken || l.finished[e.at]:
			return nil, fmt.Errorf("G9: %v and %v of one key overlap", l.last, e.at)
		case e.at.offset < l.inOrder && headerOf(r, stream.HeaderDue) == "":
			return nil, fmt.Errorf("G9: %v starts after offset %d of its key", e.at, l.inOrder)
		default:
			l.finished[l.last] = true
		}
		l.last, l.isTaken, l.inOrder = e.at, e.isStart, max(l.inOrder, e.at.offset)
	}
	return owners, nil
}
