package stream

import (
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/mail"
)

// produceStart commits the record of the job that a message starts; see mail.NewStarter.
func (e *Engine) produceStart(pin *mail.Pin) error {
	start := &pin.Start.Record
	r := Record{Topic: start.Topic, Key: start.Key, Value: start.Value, Headers: start.Headers}
	if start.Partition >= 0 {
		r.Partition = start.Partition
		r.Offset = client.KeepsPartition
	}
	t := e.txnsOf(pin.Queue)
	return t.await(t.ctx, &txnCall{pin: pin, records: []Record{r}, linked: []int{0}})
}
