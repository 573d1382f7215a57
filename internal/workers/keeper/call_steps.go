package keeper

import (
	"cmp"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// The calls in this file are what package job needs of an attempt, beyond the methods of stream.Delivery.

// attempt returns the attempt of the keeper's own delivery for a lease.
func (in *incoming) attempt(id lease.ID) (internals.Attempt, error) {
	d, err := in.delivery(id)
	if err != nil {
		return nil, err
	}
	return internals.AttemptOf(d)
}

type continueCall struct {
	lease lease.ID
	round jobtable.Round

	// hasEnded says that the call has failed because the lease has durably ended, perhaps by an earlier copy of the call.
	hasEnded bool
}

func (n *continueCall) arguments(c *codec) {
	c.leaseID(&n.lease)
	c.bytes(&n.round.Value)
	c.text(&n.round.Token)
	c.require(identity.IsRowToken(n.round.Token))
}

func (n *continueCall) results(c *codec) { c.flag(&n.hasEnded) }

func (n *continueCall) serve(ctx context.Context, in *incoming) error {
	a, err := in.attempt(n.lease)
	if err == nil {
		err = a.Continue(ctx, n.round)
	}
	if !errors.Is(err, kafka.ErrLeaseLost) {
		return err
	}
	status, unsettled := in.settle(ctx, n.lease)
	n.hasEnded = unsettled == nil && status.HasEnded()
	return cmp.Or(unsettled, err)
}

func (c *codec) memory(m *client.Memory) {
	list(c, &m.Notes, func(c *codec, n *client.SavedNote) {
		c.text(&n.Name)
		c.bytes(&n.Value)
		c.require(n.Value != nil)
	})
	c.text(&m.Next)
	for _, field := range [...]*int64{&m.Count, &m.Bytes, &m.Reached, &m.RevivedAt, &m.HurriedAt, &m.Build} {
		number(c, field)
	}
	number(c, &m.Waivers)
	c.flag(&m.WasInterrupted)
}

type recallCall struct {
	noteArguments // the name from which it reads
	memory        client.Memory
}

func (r *recallCall) results(c *codec) { c.memory(&r.memory) }

func (r *recallCall) serve(_ context.Context, in *incoming) error {
	a, err := in.attempt(r.lease)
	if err == nil {
		r.memory, err = a.Recall(r.name)
	}
	return err
}

// peekCall looks for a signal, or for a message in a box.
type peekCall struct {
	noteArguments
	isBox bool

	arrival client.Arrival
}

func (p *peekCall) arguments(c *codec) {
	p.noteArguments.arguments(c)
	c.flag(&p.isBox)
}

func (p *peekCall) results(c *codec) {
	c.bytes(&p.arrival.Value)
	number(c, &p.arrival.Time)
	number(c, &p.arrival.Number)
}

func (p *peekCall) serve(_ context.Context, in *incoming) error {
	a, err := in.attempt(p.lease)
	switch {
	case err != nil:
	case p.isBox:
		p.arrival, err = a.PeekMessage(p.name)
	default:
		p.arrival, err = a.PeekSignal(p.name)
	}
	return err
}

type childrenCall struct {
	lease lease.ID
	names []string

	children []stream.ChildJob
}

func (h *childrenCall) arguments(c *codec) {
	c.leaseID(&h.lease)
	list(c, &h.names, (*codec).text)
}

func (h *childrenCall) results(c *codec) {
	list(c, &h.children, (*codec).child)
	c.require(len(h.children) <= len(h.names))
}

func (h *childrenCall) serve(_ context.Context, in *incoming) error {
	a, err := in.attempt(h.lease)
	if err == nil {
		h.children, err = a.Children(h.names)
	}
	return err
}

type beginStepCall struct {
	lease lease.ID
	step  client.RunningStep
	noResults
}

func (b *beginStepCall) arguments(c *codec) {
	c.leaseID(&b.lease)
	c.text(&b.step.Name)
	c.require(len(b.step.Name) <= notes.MaxNoteName)
	number(c, &b.step.Began)
}

func (b *beginStepCall) serve(_ context.Context, in *incoming) error {
	a, err := in.attempt(b.lease)
	if err == nil {
		a.BeginStep(b.step)
	}
	return err
}
