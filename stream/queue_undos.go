package stream

import (
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// undosOf returns the records of a note as a queue keeps them. The last undo runs first, and the records of one call in their order.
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

// produceUndo is unwind.Parts.Produce.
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
