package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file has the methods of a heldJob for package job.

// olderKeeperError turns the refusal of an unknown call into client.ErrOlderKeeper, on which a workflow waits for an upgrade.
func olderKeeperError(err error) error {
	if errors.Is(err, kafka.ErrUnsupported) {
		return fmt.Errorf("%w: %v", client.ErrOlderKeeper, err)
	}
	return err
}

// ask sends a call that changes nothing, and retries it while the lease holds.
func (l *heldJob) ask(request call) error {
	_, err := l.send(l.worker.ctx, request, l.whileInTime)
	return err
}

func (l *heldJob) Continue(ctx context.Context, round jobtable.Round) error {
	request := continueCall{lease: l.id, round: round}
	return olderKeeperError(l.sendLast(ctx, &request, &request.hasEnded))
}

var errRoundUnknown = fmt.Errorf("%w: the job has continued, and that keeper has only its first round", client.ErrOlderKeeper)

// hasUnknownRound reports whether an older keeper has delivered a job that has continued, and so has sent the value of the wrong
// round. Only such a keeper includes the rounds in the count of notes.
func hasUnknownRound(memory *client.Memory) bool {
	return memory != nil && memory.Count >= jobtable.RoundUnit
}

// awaitsNewerKeeper reports whether the job must be kept from its handler until the keeper is upgraded; see hasUnknownRound. It
// fetches the job's memory if the take has not brought it. It takes mu.
func (l *heldJob) awaitsNewerKeeper() bool {
	if l.lacksMemory {
		if memory, err := l.recall(""); err == nil { // or else the handler asks, and gets the error
			l.worker.mu.Lock()
			l.memory = &memory
			l.worker.mu.Unlock()
		}
	}
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	return hasUnknownRound(l.memory)
}

func (l *heldJob) Recall(from string) (client.Memory, error) {
	memory, err := l.recall(from)
	if hasUnknownRound(&memory) {
		return client.Memory{}, errRoundUnknown
	}
	return memory, err
}

func (l *heldJob) recall(from string) (client.Memory, error) {
	l.worker.mu.Lock()
	memory := l.memory
	l.memory = nil
	l.worker.mu.Unlock()
	if memory != nil && from == "" && !l.isOver() {
		return *memory, nil
	}

	recall := recallCall{noteArguments: noteArguments{l.id, from}}
	err := l.ask(&recall)
	if errors.Is(err, kafka.ErrUnsupported) {
		return l.recallFromOlderKeeper(from)
	}
	return recall.memory, err
}

// recallFromOlderKeeper builds the memory from the job's notes, for a keeper without recallCall. It has to assume that each
// attempt after the first comes after a crash.
func (l *heldJob) recallFromOlderKeeper(from string) (client.Memory, error) {
	all := notesCall{jobArguments: jobArguments{at: &l.id.Place}}
	if err := l.ask(&all); err != nil {
		return client.Memory{}, err
	}
	// notesCall does not check the lease, and a job that has been finished meanwhile has no notes. So check the lease now.
	if _, _, err := l.Saved(callnote.Progress); err != nil {
		return client.Memory{}, err
	}
	memory := client.Memory{Count: int64(len(all.notes)), WasInterrupted: l.attempt > 1}
	for _, n := range all.notes {
		memory.Bytes += int64(len(n.Key) + len(n.Value))
		if n.Key >= from && !strings.HasPrefix(n.Key, kafka.SignalPrefix) {
			memory.Notes = append(memory.Notes, client.SavedNote{Name: n.Key, Value: client.NonNil(n.Value)})
		}
	}
	slices.SortFunc(memory.Notes, func(a, b client.SavedNote) int { return strings.Compare(a.Name, b.Name) })
	return memory, nil
}

func (l *heldJob) PeekSignal(name string) (client.Arrival, error) {
	peek := peekCall{noteArguments: noteArguments{l.id, name}}
	if err := l.ask(&peek); !errors.Is(err, kafka.ErrUnsupported) {
		return peek.arrival, err
	}
	value, ok, err := l.Saved(kafka.SignalPrefix + name)
	if !ok {
		return client.Arrival{}, err
	}
	return client.Arrival{Value: client.NonNil(value)}, nil
}

func (l *heldJob) PeekMessage(box string) (client.Arrival, error) {
	peek := peekCall{noteArguments: noteArguments{l.id, box}, isBox: true}
	err := l.ask(&peek)
	return peek.arrival, olderKeeperError(err)
}

func (l *heldJob) Children(names []string) ([]stream.ChildJob, error) {
	if len(names) > 1 {
		several := childrenCall{lease: l.id, names: names[:min(len(names), client.MaxChildrenPerCall)]}
		switch err := l.ask(&several); {
		case err == nil && len(several.children) == 0:
			return nil, errMalformed
		case !errors.Is(err, kafka.ErrUnsupported):
			return several.children, err
		}
	}
	one := childCall{noteArguments: noteArguments{l.id, names[0]}}
	if err := l.ask(&one); err != nil || !one.ok {
		return make([]stream.ChildJob, 1), err
	}
	return []stream.ChildJob{one.child}, nil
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
