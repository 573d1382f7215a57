package queue_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// runParent runs a job whose children are scheduled in the topic "more", and that waits for them without a limit. Its first
// attempt calls beforeSuspend.
func (r *queueRig) runParent(beforeSuspend func()) stream.Queue {
	q := r.queue(stream.QueueConfig{Topics: []string{"jobs", "more"}, KeepFinished: time.Hour})
	r.run(q, func(ctx context.Context, d *stream.Delivery) error {
		if child, ok, err := d.Child("0"); ok || err != nil {
			rig.Report(r.t, err)
			return d.Finish(ctx, []byte(child.Outcome.String()))
		}
		var children []stream.Record
		for i := range 300 {
			headers := []stream.Header{stream.Child(fmt.Sprint(i)), in(time.Hour)}
			children = append(children, stream.Record{Topic: "more", Headers: headers})
		}
		rig.Report(r.t, d.Save(ctx, "spawned", nil, children...))
		beforeSuspend()
		return stream.Suspend(time.Time{})
	})
	kit.Advance(time.Second)
	return q
}

func TestParentIsWokenWhenTheQueueForgetsItsChildren(t *testing.T) {
	deleteTopic := func(r *queueRig) { rig.Report(r.t, r.admin().DeleteTopic(r.ctx, "more")) }
	skipChildren := func(r *queueRig) {
		ends := kit.Must(r.admin().EndOffsets(r.ctx, rig.TP("more", 0)))(r.t)
		r.ok(r.admin().SetOffsets(r.ctx, "q", ends))
	}
	for name, lose := range map[string]func(*queueRig){
		"deleted while it is suspended": func(r *queueRig) {
			r.runParent(func() {})
			deleteTopic(r)
		},
		"deleted while it runs": func(r *queueRig) {
			r.runParent(func() {
				deleteTopic(r)
				time.Sleep(time.Millisecond)
			})
		},
		"skipped": func(r *queueRig) {
			r.ok(r.runParent(func() {}).Close(r.ctx))
			skipChildren(r)
			r.runParent(nil)
		},
		"skipped by another process": func(r *queueRig) {
			r.ok(r.runParent(func() {}).Close(r.ctx))
			r.powerCut()
			skipChildren(r)
			r.powerCut()
			r.runParent(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				rig.Create(t, r.direct(), "more", 1)
				r.enqueue("", "parent")
				lose(r)
				time.Sleep(time.Second)
				r.finished("parent accepted removed")
			})
		})
	}
}
