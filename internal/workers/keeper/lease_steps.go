package keeper

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file has the methods of a heldJob for package job.

// ask sends a call that changes nothing, and retries it while the lease holds.
func (l *heldJob) ask(request call) error {
	_, err := l.send(l.worker.ctx, request, l.whileInTime)
	return err
}

func (l *heldJob) Continue(ctx context.Context, round jobtable.Round) error {
	request := continueCall{lease: l.id, round: round}
	return l.sendLast(ctx, &request, &request.hasEnded)
}

func (l *heldJob) Recall(from string) (client.Memory, error) {
	l.worker.mu.Lock()
	memory := l.memory
	l.memory = nil
	l.worker.mu.Unlock()
	if memory != nil && from == "" && !l.isOver() {
		return *memory, nil
	}

	recall := recallCall{noteArguments: noteArguments{l.id, from}}
	err := l.ask(&recall)
	return recall.memory, err
}

func (l *heldJob) PeekSignal(name string) (client.Arrival, error) {
	peek := peekCall{noteArguments: noteArguments{l.id, name}}
	err := l.ask(&peek)
	return peek.arrival, err
}

func (l *heldJob) PeekMessage(box string) (client.Arrival, error) {
	peek := peekCall{noteArguments: noteArguments{l.id, box}, isBox: true}
	err := l.ask(&peek)
	return peek.arrival, err
}

func (l *heldJob) Children(names []string) ([]stream.ChildJob, error) {
	request := childrenCall{lease: l.id, names: names[:min(len(names), client.MaxChildrenPerCall)]}
	err := l.ask(&request)
	if err == nil && len(request.children) == 0 {
		return nil, errMalformed
	}
	return request.children, err
}

// longStep is how long a step must run before the keeper is told of it. A shorter step is over before a web page could show it.
const longStep = time.Second

func (l *heldJob) BeginStep(step client.RunningStep) {
	w := l.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	note := callnote.Name(callnote.Step, step.Name)
	if l.ended || l.steps[note] != nil {
		return
	}
	if l.steps == nil {
		l.steps = map[string]*time.Timer{}
	}
	l.steps[note] = time.AfterFunc(longStep, func() {
		_ = w.client.try(w.ctx, w.config.Group, &beginStepCall{lease: l.id, step: step}) // only a timeline needs it
	})
}

// noteSave discards the cached memory, which the saving of a note makes outdated, and stops the timer of BeginStep for the note's
// step. Call it before saving the note. It takes mu.
func (l *heldJob) noteSave(name string) {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	l.memory = nil
	call := callnote.CallOf(name)
	if timer := l.steps[call]; timer != nil {
		timer.Stop()
		delete(l.steps, call)
	}
}
