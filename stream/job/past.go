package job

import (
	"sort"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// past is what the earlier attempts of a job have left. An attempt reads it once: each call has a name of its own, so none needs a
// note that this attempt has saved.
type past struct {
	once   sync.Once
	source internals.Attempt
	memory client.Memory // with all notes
	err    error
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

// find returns the index of a note, or -1.
func (p *past) find(name string) int {
	notes := p.memory.Notes
	i := sort.Search(len(notes), func(i int) bool { return notes[i].Name >= name })
	if i == len(notes) || notes[i].Name != name {
		return -1
	}
	return i
}

// note returns the value of one, or nil.
func (p *past) note(name string) []byte {
	if i := p.find(name); i >= 0 {
		return p.memory.Notes[i].Value
	}
	return nil
}
