package notes

import (
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// ReadMemory returns a job's totals, and its handler's notes beginning at the name from. It stops once the notes amount to maxBytes, or
// when it has held the lock long enough. If from begins with kafka.SignalPrefix, it returns the job's signals instead, with that prefix
// on their names.
func ReadMemory(p *ledger.Partition, job *jobtable.Job, from string, maxBytes int) (client.Memory, error) {
	totals, err := TotalsOf(p, job)
	m := client.Memory{
		Count: totals.Notes, Bytes: totals.Bytes, Reached: totals.Reached, RevivedAt: totals.RevivedAt, HurriedAt: totals.HurriedAt,
		Build: totals.Build, Waivers: totals.Waivers, WasInterrupted: job.Is(jobtable.Interrupted),
	}
	if err != nil || totals.Notes == 0 {
		return m, err
	}

	// A long workflow reads all its notes after each wait, so they share two allocations.
	const usualName, usualValue = 16, 128
	maxNotes := int(min(totals.Notes, int64(16*p.Queue.Limits.Chunk)))
	names := make([]byte, 0, usualName*maxNotes)
	size := min(max(totals.Bytes, 0), int64(maxBytes))
	if totals.Continued > 0 { // the total includes the undos of all rounds
		size = min(size, int64(usualValue*maxNotes))
	}
	values := make([]byte, 0, size)
	type ends struct{ name, value int }
	all := make([]ends, 0, maxNotes)
	first := jobtable.Note{Kind: jobtable.HandlerNote, Name: from}
	prefix := ""
	if signal, isSignal := strings.CutPrefix(from, kafka.SignalPrefix); isSignal {
		first = jobtable.Note{Kind: jobtable.SignalNote, Name: signal}
		prefix = kafka.SignalPrefix
	}
	err = p.Table.ScanNotes(job.Offset, first, first.Kind, func(_ jobtable.NoteKind, name, value []byte) (more bool) {
		if len(all) >= maxNotes || (len(all) > 0 && len(names)+len(values) >= maxBytes) {
			m.Next = prefix + string(name)
			return false
		}
		names = append(names, prefix...)
		names = append(names, name...)
		values = append(values, value...)
		all = append(all, ends{len(names), len(values)})
		return true
	})
	if err != nil {
		return client.Memory{}, err
	}

	text := string(names)
	m.Notes = make([]client.SavedNote, len(all))
	var last ends
	for i, end := range all {
		m.Notes[i] = client.SavedNote{Name: text[last.name:end.name], Value: values[last.value:end.value:end.value]}
		last = end
	}
	return m, nil
}
