package job

import (
	"sort"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// past is what the earlier attempts of a job have left. An attempt reads it once: each call has a name of its own, so none needs a
// note that this attempt has saved.
type past struct {
	once   sync.Once
	source internals.Attempt
	memory client.Memory // with all notes
	err    error

	signalsOnce sync.Once
	signals     []client.SavedNote // see takenSignal
}

// recall returns the past, which does not change.
func (a *attempt) recall() (*past, error) {
	p := &a.past
	p.once.Do(func() { p.err = p.read(a.delivery) })
	return p, p.err
}

func (p *past) read(d *stream.Delivery) (err error) {
	if p.source, err = internals.AttemptOf(d); err != nil {
		return err
	}
	p.memory, err = p.source.Recall("")
	for next := p.memory.Next; next != "" && err == nil; {
		var more client.Memory
		more, err = p.source.Recall(next)
		p.memory.Notes = append(p.memory.Notes, more.Notes...)
		next = more.Next
	}
	return err
}

// takenSignal returns the value of a signal that an earlier attempt has got. A long loop replays thousands, so the first call reads all.
func (p *past) takenSignal(name string) ([]byte, error) {
	p.signalsOnce.Do(func() {
		// A signal that is missing after an error is requested separately below.
		for next := kafka.SignalPrefix; strings.HasPrefix(next, kafka.SignalPrefix); {
			more, _ := p.source.Recall(next)
			p.signals = append(p.signals, more.Notes...)
			next = more.Next
		}
	})
	note := kafka.SignalPrefix + name
	if i := findNote(p.signals, note); i >= 0 {
		return p.signals[i].Value, nil
	}
	value, _, err := p.source.Saved(note)
	return value, err
}

// find returns the index of a note, or -1.
func (p *past) find(name string) int { return findNote(p.memory.Notes, name) }

func findNote(notes []client.SavedNote, name string) int {
	i := sort.Search(len(notes), func(i int) bool { return notes[i].Name >= name })
	if i == len(notes) || notes[i].Name != name {
		return -1
	}
	return i
}

// note returns the value of the note with this name, or nil.
func (p *past) note(name string) []byte {
	if i := p.find(name); i >= 0 {
		return p.memory.Notes[i].Value
	}
	return nil
}
