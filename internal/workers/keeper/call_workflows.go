package keeper

import (
	"context"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/operator"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The calls in this file are the methods of backend.Backend that read and repair workflows.

// SendMessage implements backend.Backend. A letter without a key is not sent again after a lost reply.
func (c *Client) SendMessage(ctx context.Context, queue string, letter mail.Letter) error {
	shouldRetry := c.isBrief
	if letter.Key == "" {
		shouldRetry = c.unlessSent
	}
	gatesOf := func(topic string) *bound.Set {
		remote := c.gateFor(queue, topic)
		remote.noteEnqueue()
		remote.noteRefusal()
		gates, _ := c.Gates(topic)
		return gates
	}
	return letter.SendWithin(ctx, gatesOf, func(l mail.Letter) error { return c.write(ctx, queue, &sendCall{letter: l}, shouldRetry) })
}

type sendCall struct {
	letter mail.Letter
	noResults
}

func (s *sendCall) arguments(c *codec) {
	c.text(&s.letter.ID)
	c.text(&s.letter.Box)
	c.text(&s.letter.Key)
	c.bytes(&s.letter.Value)
	optional(c, &s.letter.Start, func(c *codec, r *jobtable.StartRecord) {
		c.text(&r.Topic)
		number(c, &r.Partition)
		c.require(r.Partition >= -1)
		c.bytes(&r.Key)
		c.bytes(&r.Value)
		list(c, &r.Headers, (*codec).header)
		number(c, &s.letter.Admission)
		c.require(s.letter.Admission == mail.TakesKnownRoom || s.letter.Admission == mail.IsAdmitted) // a keeper does not wait
	})
}

func (s *sendCall) serve(ctx context.Context, in *incoming) error {
	return in.backend.SendMessage(ctx, in.queueName, s.letter)
}

// RepairJob implements backend.Backend. A repair without a reply is not retried, because the retry could drop the steps that have
// run again since the first call.
func (c *Client) RepairJob(ctx context.Context, queue string, r operator.Repair) (repeated []string, err error) {
	request := repairCall{repair: r}
	if r.IsDryRun {
		err = c.read(ctx, queue, &request)
	} else {
		err = c.write(ctx, queue, &request, c.unlessSent)
	}
	return request.repeated, err
}

type repairCall struct {
	repair operator.Repair

	repeated []string
}

func (r *repairCall) arguments(c *codec) {
	number(c, &r.repair.Kind)
	c.place(&r.repair.At)
	c.text(&r.repair.ID)
	c.text(&r.repair.Name)
	number(c, &r.repair.Message)
	c.flag(&r.repair.IsDryRun)
}

func (r *repairCall) results(c *codec) { list(c, &r.repeated, (*codec).text) }

func (r *repairCall) serve(ctx context.Context, in *incoming) (err error) {
	r.repeated, err = in.backend.RepairJob(ctx, in.queueName, r.repair)
	return err
}

// JobTimeline implements backend.Backend.
func (c *Client) JobTimeline(ctx context.Context, queue string, at ledger.Place, id string) ([]timeline.Entry, error) {
	request := timelineCall{at: at, id: id}
	err := c.read(ctx, queue, &request)
	return request.entries, err
}

type timelineCall struct {
	at ledger.Place
	id string

	entries []timeline.Entry
}

func (t *timelineCall) arguments(c *codec) {
	c.place(&t.at)
	c.text(&t.id)
}

func (t *timelineCall) results(c *codec) {
	list(c, &t.entries, func(c *codec, e *timeline.Entry) {
		for _, field := range [...]*string{&e.Kind, &e.Name, &e.Outcome, &e.Worker, &e.Error, &e.Box} {
			c.text(field)
		}
		for _, field := range [...]*int64{&e.Time, &e.End, &e.Until, &e.Count, &e.Message, &e.Position} {
			number(c, field)
		}
		c.flag(&e.IsInner)
		c.bytes(&e.Value)
		c.place(&e.At)
	})
}

func (t *timelineCall) serve(ctx context.Context, in *incoming) (err error) {
	t.entries, err = in.backend.JobTimeline(ctx, in.queueName, t.at, t.id)
	return err
}

// PageUndos implements backend.Backend.
func (c *Client) PageUndos(ctx context.Context, queue string, from query.UndoCursor) (query.UndoPage, error) {
	request := undosCall{from: from}
	err := c.read(ctx, queue, &request)
	return request.page, err
}

type undosCall struct {
	from query.UndoCursor

	page query.UndoPage
}

func (c *codec) undoCursor(cursor *query.UndoCursor) {
	c.place(&cursor.Job)
	c.text(&cursor.Note)
}

func (u *undosCall) arguments(c *codec) { c.undoCursor(&u.from) }

func (u *undosCall) results(c *codec) {
	list(c, &u.page.Undos, func(c *codec, undo *query.HeldUndo) {
		c.place(&undo.Job)
		c.text(&undo.Name)
		c.text(&undo.Topic)
		c.bytes(&undo.Key)
		c.bytes(&undo.Value)
		list(c, &undo.Headers, (*codec).header)
	})
	c.undoCursor(&u.page.Next)
	c.flag(&u.page.IsLast)
}

func (u *undosCall) serve(ctx context.Context, in *incoming) (err error) {
	u.page, err = in.backend.PageUndos(ctx, in.queueName, u.from)
	return err
}

// JobNote implements backend.Backend.
func (c *Client) JobNote(ctx context.Context, queue, id, name string) (value []byte, ok bool, _ error) {
	request := noteCall{id: id, name: name}
	err := c.read(ctx, queue, &request)
	return request.value, request.ok, err
}

type noteCall struct {
	id, name string

	value []byte
	ok    bool
}

func (n *noteCall) arguments(c *codec) {
	c.text(&n.id)
	c.text(&n.name)
}

func (n *noteCall) results(c *codec) {
	c.bytes(&n.value)
	c.flag(&n.ok)
}

func (n *noteCall) serve(ctx context.Context, in *incoming) (err error) {
	n.value, n.ok, err = in.backend.JobNote(ctx, in.queueName, n.id, n.name)
	return err
}
