package stream

import (
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// undosOf converts the records of one call of job.Undo to the form that a queue stores. It reverses them: the queue runs the last
// undo first, but the records of one call must run in their order.
func undosOf(note string, records []Record) (undos []jobtable.Undo) {
	_, name := callnote.Split(note)
	for _, r := range slices.Backward(records) {
		undo := jobtable.Undo{Name: name, Topic: r.Topic, Partition: -1, Key: r.Key, Value: r.Value, Headers: r.Headers}
		if r.Offset == client.KeepsPartition {
			undo.Partition = max(r.Partition, -1)
		}
		undos = append(undos, undo)
	}
	return undos
}

// produceUndo commits the record of an undo as a child of its job. The queue calls it as unwind.Parts.Produce.
func (e *Engine) produceUndo(pin *unwind.Pin) error {
	undo := &pin.Undo
	r := Record{Topic: undo.Topic, Key: undo.Key, Value: undo.Value, Headers: append(slices.Clip(undo.Headers), Child(undo.Name))}
	if undo.Partition >= 0 {
		r.Partition = undo.Partition
		r.Offset = client.KeepsPartition
	}
	t := e.txnsOf(pin.Queue)
	return t.await(t.ctx, &txnCall{pin: pin, records: []Record{r}, linked: []int{0}})
}
