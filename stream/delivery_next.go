package stream

import (
	"bytes"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/records"
)

// The headers of W3C Trace Context.
const headerTraceParent, headerTraceState = "traceparent", "tracestate"

// copyNext copies the records of Finish or Save, since their transaction may outlast the call. It also adds the job's trace
// headers, because these records bypass any wrapper of Client that would add them.
func (d *Delivery) copyNext(next []Record) []Record {
	trace := Record{Headers: d.Headers}
	if d.NextTrace != nil {
		trace.Headers = d.NextTrace
	}
	copies := slices.Clone(next)
	for i := range copies {
		r := &copies[i]
		r.Key = bytes.Clone(r.Key)
		r.Value = bytes.Clone(r.Value)
		r.Acks = AcksDefault
		r.Headers = slices.Clone(r.Headers)
		if !r.hasHeader(headerTraceParent) && trace.hasHeader(headerTraceParent) {
			for _, h := range trace.Headers {
				if h.Key == headerTraceParent || h.Key == headerTraceState {
					r.Headers = append(r.Headers, h)
				}
			}
		}
		for n := range r.Headers {
			r.Headers[n].Value = bytes.Clone(r.Headers[n].Value)
		}
	}
	return copies
}

// deriveOutboxTokens gives each record an outbox token that is derived from the job's outbox token, if the job has one. If the job runs
// again after a restore, its records get the same tokens, so outbox.Once recognises them. call must name a call that the job
// makes only once.
func (d *Delivery) deriveOutboxTokens(call string, next []Record) {
	token, ok := d.header(kafka.HeaderOutbox)
	if !ok {
		return
	}
	for i := range next {
		r := &next[i]
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d %q %q", token, d.Topic, call, i, r.Key, r.Value))
		derived := base32.StdEncoding.AppendEncode(nil, sum[:20])
		r.Headers = slices.DeleteFunc(r.Headers, records.IdentifiesJob)
		r.Headers = append(r.Headers, Header{Key: kafka.HeaderOutbox, Value: derived})
	}
}

// nextPartitioner chooses the partitions of the records of Finish and Save.
type nextPartitioner struct{ byKey keyPartitioner }

func (p *nextPartitioner) Partition(r *Record, partitions int) int32 {
	if r.Offset == client.KeepsPartition {
		return r.Partition
	}
	return p.byKey.Partition(r, partitions)
}
