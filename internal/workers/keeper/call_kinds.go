package keeper

import (
	"context"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/rules"
)

// maxKinds limits what a worker can make the keeper remember. A worker with more kinds names none, and so gets all jobs.
const maxKinds = 10_000

// declaration lists the kinds that a worker runs. Calls can overtake each other, so the highest version wins.
type declaration struct {
	version int64
	kinds   []kinds.Kind
}

func (c *codec) declaration(d *declaration) {
	number(c, &d.version)
	list(c, &d.kinds, func(c *codec, kind *kinds.Kind) {
		c.text(&kind.Name)
		number(c, &kind.MaxAttempts)
		c.require(len(kind.Name) <= rules.MaxKindName)
	})
	c.require(len(d.kinds) <= maxKinds)
}

func (s *session) declare(d declaration) {
	s.declared.Lock()
	defer s.declared.Unlock()
	if d.version > s.declared.version {
		s.declared.version = d.version
		s.member.Declare(d.kinds)
	}
}

// declare stores the kinds that the worker runs, and has them sent to the keeper. It is the function that backend.Opening.Opened gets.
func (w *Worker) declare(list []kinds.Kind) {
	if len(list) > maxKinds {
		list = nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.declared = declaration{w.mu.declared.version + 1, list}
	chans.Signal(w.declareNow)
}

// sendKinds sends the worker's kinds to its session, unless the keeper has confirmed them already.
func (w *Worker) sendKinds(ctx context.Context) error {
	w.mu.Lock()
	request := declareCall{worker: w.id, declared: w.mu.declared}
	isKnown := w.mu.keeperHas == w.mu.declared.version
	w.mu.Unlock()
	if isKnown {
		return nil
	}
	if err := w.tryInSession(ctx, &request); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.keeperHas = max(w.mu.keeperHas, request.declared.version)
	return nil
}

// declareCall changes the kinds of a session.
type declareCall struct {
	worker   string
	declared declaration
	noResults
}

func (d *declareCall) arguments(c *codec) {
	c.text(&d.worker)
	c.declaration(&d.declared)
}

func (d *declareCall) serve(_ context.Context, in *incoming) error {
	session, err := in.session(d.worker)
	if err == nil {
		session.declare(d.declared)
	}
	return err
}
