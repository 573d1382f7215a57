package notes

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// EndPassedWaits moves the end of a job's waits to the present, if the job has woken for them and the wall clock has stepped back since.
// Its handler would otherwise compare them with that clock, and wait again.
func EndPassedWaits(p *ledger.Partition, job *jobtable.Job) error {
	now := p.Queue.Now.Wall
	var passed []string
	first := jobtable.Note{Kind: jobtable.HandlerNote}
	err := p.Table.ScanNotes(job.Offset, first, jobtable.HandlerNote, func(_ jobtable.NoteKind, name, value []byte) (more bool) {
		switch verb, _ := callnote.Split(string(name)); verb {
		case callnote.Sleep, callnote.Await, callnote.Receive:
			var wait callnote.Wait
			_ = json.Unmarshal(value, &wait) // any handler can set a note of this name
			if until := wait.Until.UnixMilli(); wait.Outcome == "" && now < until && until <= job.NotBefore {
				passed = append(passed, string(name))
			}
		}
		return true
	})
	for _, name := range passed {
		e, wait, _ := editWait(p, job, name)
		wait.Until = time.UnixMilli(now).UTC()
		if err = cmp.Or(err, e.err); err == nil {
			err = e.setWait(name, wait)
		}
		if err == nil {
			err = Set(p, job, e.totals, e.notes...)
		}
	}
	return err
}
