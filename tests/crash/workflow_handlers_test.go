package crash

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var errWorkflowFails = errors.New("the handler fails")

// handle runs a job of any kind. The value of its record is its name.
func (b *workflowBoot) handle(ctx context.Context, d *stream.Delivery) error {
	name := string(d.Value)
	if !b.observe(func(m *workflowModel) { m.onStart(name + "/end") }) {
		return errWorkflowFails
	}
	switch name[0] {
	case 'w':
		return b.runWorkflow(ctx, d, name)
	case 'c':
		return b.runChild(ctx, d, name)
	case 'p':
		return b.runPoller(ctx, d, name)
	}
	return b.runDocument(ctx, d, name)
}

// dawdle takes some time, and returns an error by chance or if the boot has ended.
func (b *workflowBoot) dawdle(ctx context.Context) error {
	var delay time.Duration
	fails := true
	b.observe(func(*workflowModel) {
		delay = ticks(b.ackRand, 0, 2)
		fails = !b.finishing && chance(b.ackRand, 0.1)
	})
	if !kit.Pause(ctx, delay) || fails {
		return errWorkflowFails
	}
	return nil
}

// apply makes one try of an effect. call gets the token, and the effect's record if it has one.
func (b *workflowBoot) apply(name string, hasRecord bool, call func(token []byte, next []stream.Record) error) error {
	var token string
	if !b.observe(func(m *workflowModel) { token = m.try(name, hasRecord) }) {
		return errWorkflowFails
	}
	var next []stream.Record
	if hasRecord {
		next = []stream.Record{{Topic: queueCopies.Topic, Value: []byte(token)}}
	}

	err := call([]byte(token), next)
	if b.succeededInHandler(name, err) {
		b.observe(func(m *workflowModel) {
			m.know(name, token, "its call")
			b.maybeCrash("after " + token)
		})
	}
	return err
}

func (b *workflowBoot) succeededInHandler(call string, err error) bool {
	if errors.Is(err, stream.ErrOutcomeUnknown) {
		b.observe(func(m *workflowModel) { m.counts.Unknown++ })
	}
	allowed := []error{context.Canceled, stream.ErrLeaseLost, stream.ErrClosed}
	if b.fault.hit() { // an offline partition may lack the marker of the last transaction
		allowed = append(allowed, stream.ErrConcurrentTransactions)
	}
	return b.succeeded(call, err, allowed...)
}

// step applies an effect with Save, unless the job has its note.
func (b *workflowBoot) step(ctx context.Context, d *stream.Delivery, name string, hasRecord bool, more ...stream.Record) error {
	token, found, err := d.Saved(name)
	if !b.succeededInHandler("saved", err) {
		return err
	}
	b.observe(func(m *workflowModel) { m.onSaved(name, string(token), found) })
	if found {
		return nil
	}
	if err := b.dawdle(ctx); err != nil {
		return err
	}
	return b.apply(name, hasRecord, func(token []byte, next []stream.Record) error {
		return d.Save(ctx, name, token, append(next, more...)...)
	})
}

func (b *workflowBoot) finishJob(ctx context.Context, d *stream.Delivery, hasRecord bool, more ...stream.Record) error {
	return b.apply(string(d.Value)+"/end", hasRecord, func(token []byte, next []stream.Record) error {
		return d.Finish(ctx, token, append(next, more...)...)
	})
}

// suspend has no deadline, so a missed signal or child leaves the job open for good.
func (b *workflowBoot) suspend(ctx context.Context) error {
	if err := b.dawdle(ctx); err != nil {
		return err
	}
	b.observe(func(m *workflowModel) { m.counts.Suspends++ })
	return stream.Suspend(time.Time{})
}

func (b *workflowBoot) runWorkflow(ctx context.Context, d *stream.Delivery, id string) error {
	var w modelWorkflow
	if !b.observe(func(m *workflowModel) {
		m.workflows[id].exists = true
		w = *m.workflows[id]
	}) {
		return errWorkflowFails
	}
	for i := range w.steps {
		if err := b.step(ctx, d, fmt.Sprint(id, "/", i), i%2 == 1); err != nil {
			return err
		}
	}

	_, isSignalled, err := d.Saved(kafka.SignalPrefix + "go")
	if !b.succeededInHandler("signal", err) {
		return err
	}
	if !isSignalled && w.isSignalled {
		b.fail("G16: the signal of %s is lost", id)
	}
	if !isSignalled {
		return b.suspend(ctx)
	}

	if err := b.awaitChildren(ctx, d, w.children); err != nil {
		return err
	}
	return b.finishJob(ctx, d, w.steps%2 == 0)
}

func childName(parent string, i int) string { return fmt.Sprint("c", parent, "/", i) }

func (b *workflowBoot) awaitChildren(ctx context.Context, d *stream.Delivery, n int) error {
	var records []stream.Record
	for i := range n {
		name := childName(d.ID, i)
		r := stream.Record{Topic: queueParts[i%len(queueParts)].Topic, Value: []byte(name), Headers: []stream.Header{stream.Child(name)}}
		if i%2 == 0 {
			r.Key = d.Key
			r.Headers = append(r.Headers, stream.JobID(name))
		}
		records = append(records, r)
	}
	if err := b.step(ctx, d, d.ID+"/spawn", true, records...); err != nil {
		return err
	}

	for i := range n {
		name := childName(d.ID, i)
		child, found, err := d.Child(name)
		switch {
		case !b.succeededInHandler("child", err):
			return err
		case !found:
			b.fail("G17: %s is unknown to its parent", name)
		case child.Outcome == 0:
			return b.suspend(ctx)
		}
	}

	// What the parent has seen is durable with its next note.
	if err := b.step(ctx, d, d.ID+"/collect", false); err != nil {
		return err
	}
	for i := range n {
		name := childName(d.ID, i)
		child, _, err := d.Child(name)
		if !b.succeededInHandler("child", err) {
			return err
		}
		b.observe(func(m *workflowModel) {
			m.counts.Children++
			m.onChild(name+"/end", child)
		})
	}
	return nil
}

func (b *workflowBoot) runChild(ctx context.Context, d *stream.Delivery, name string) error {
	b.observe(func(*workflowModel) {
		if d.ID != "" && !b.finishing && !b.closing && chance(b.ackRand, 0.3) { // it races with Finish
			b.background.Go(func() { b.cancelChild(name) })
		}
	})
	if err := b.dawdle(ctx); err != nil {
		return err
	}
	if name[len(name)-1] == '3' {
		return stream.Reject(errWorkflowFails)
	}
	return b.finishJob(ctx, d, name[len(name)-1] != '1')
}

func pollerRecord(id string, round int) stream.Record {
	return stream.Record{
		Topic: "a", Key: []byte(id), Value: fmt.Append(nil, id, "/", round), Headers: []stream.Header{stream.JobID(id)},
	}
}

func (b *workflowBoot) runPoller(ctx context.Context, d *stream.Delivery, name string) error {
	b.observe(func(m *workflowModel) { m.pollers[d.ID] = true })
	if err := b.dawdle(ctx); err != nil {
		return err
	}
	round, _ := strconv.Atoi(name[len(d.ID)+1:])
	if round == pollerRounds-1 {
		return b.finishJob(ctx, d, true)
	}
	return b.finishJob(ctx, d, true, pollerRecord(d.ID, round+1))
}

func (b *workflowBoot) runDocument(ctx context.Context, d *stream.Delivery, name string) error {
	version, _ := strconv.Atoi(name[len(d.ID)+1:])
	b.observe(func(m *workflowModel) {
		doc := m.documents[d.ID]
		if doc.running++; doc.running > 1 && b.config.PerKey == 1 && !b.isStopping {
			m.fail("G18: two versions of %s run at a time", d.ID)
		}
		doc.ran = max(doc.ran, version)
	})
	defer b.observe(func(m *workflowModel) { m.documents[d.ID].running-- })
	kit.Pause(ctx, 3*queueTick)
	return b.dawdle(ctx)
}
