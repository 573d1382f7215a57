package notes

import (
	"cmp"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// NewChild is a record that is about to become a child.
type NewChild struct{ Name, Topic string }

// CheckSave returns an error unless a job can get a note together with further children.
func CheckSave(p *ledger.Partition, job *jobtable.Job, n *client.Note, children []NewChild) error {
	totals, err := totalsWith(p, job, &jobtable.Note{Kind: jobtable.HandlerNote, Name: n.Name, Value: n.Value})
	if err == nil {
		err = checkChildren(p, job, children, &totals)
	}
	return cmp.Or(err, checkTotals(&totals, n))
}

// checkChildren returns an error unless a job can get these further children.
func checkChildren(p *ledger.Partition, parent *jobtable.Job, children []NewChild, totals *jobtable.NoteTotals) error {
	names := make(map[string]bool, len(children))
	for _, c := range children {
		if err := checkName("child", c.Name); err != nil {
			return err
		}
		if err := p.Queue.CheckTopic(c.Topic); err != nil {
			return fmt.Errorf("child %.100q: %w", c.Name, err)
		}
		isTaken := names[c.Name]
		if !isTaken && totals.Children > 0 {
			var err error
			if _, isTaken, err = Get(p, parent, jobtable.ChildNote, c.Name); err != nil {
				return err
			}
		}
		if isTaken {
			return fmt.Errorf("%w: the job has a child %.100q already", kafka.ErrInvalidRecord, c.Name)
		}
		names[c.Name] = true
	}
	totals.Children += int64(len(children))
	return nil
}

// Link says that the record at an offset is about to become a child.
func (b *Book) Link(p *ledger.Partition, offset int64, link jobtable.Link) {
	p.Table.SetLink(offset, link)
	p.MarkUnsaved()
	if own := b.of(p); offset <= own.links.offset {
		own.links = linkCursor{offset, true}
	}
}

// ApplySave gives a job the note and the children of a voucher. After an error nothing has changed.
func ApplySave(p *ledger.Partition, job jobtable.Job, r *jobtable.Voucher, position int64) error {
	notes := []jobtable.Note{{Kind: jobtable.HandlerNote, Name: r.Name, Value: r.Value}}
	totals, err := totalsWith(p, &job, &notes[0])
	if err != nil {
		return err
	}
	totals.Reached = max(totals.Reached, position)
	hasChildren := totals.Children > 0
	for _, c := range r.Children {
		if hasChildren { // a concurrent call may have taken the name
			if _, isTaken, err := Get(p, &job, jobtable.ChildNote, c.Name); err != nil {
				return err
			} else if isTaken {
				continue
			}
		}
		child := jobtable.Child{Place: c.Place}
		notes = append(notes, jobtable.Note{Kind: jobtable.ChildNote, Name: c.Name, Value: child.Encode()})
		totals.Children++
		totals.OpenChildren++
	}
	return set(p, &job, totals, notes...)
}
