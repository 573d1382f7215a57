package stream

import (
	"bytes"
	"slices"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/identity"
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

// setsTokens reports whether the delivery decides on the tokens of these records. A keeper's delivery for a worker's call does not: it
// is not bound to the job's record, and the worker has set the tokens.
func (d *Delivery) setsTokens(next []Record) bool { return len(next) > 0 && hidden.Of(d).Queue() != "" }

// setTokensOfSave derives the tokens for the first Save of a note. The records of a later one are further jobs, even if they look the
// same, so they only lose the tokens that they have from other jobs.
func (d *Delivery) setTokensOfSave(note *client.Note, next []Record) (err error) {
	isSet := false
	if !note.IsFirst {
		if _, isSet, err = d.Saved(note.Name); err != nil {
			return err
		}
	}
	if !isSet {
		deriveTokens("job "+d.Token()+" "+note.Name, next)
		return nil
	}
	for i := range next {
		next[i].Headers = records.WithoutToken(next[i].Headers)
	}
	return nil
}

// setTokensOfFinish derives the tokens from the whole job, since after a restore it may need another number of rounds.
func (d *Delivery) setTokensOfFinish(next []Record) {
	origin := &hidden.Of(d).origin
	deriveTokens("end of "+origin.record.NameOfAllRounds(origin.queue, origin.first), next)
}

// deriveTokens gives each record a token that is derived from the name of a call that a job makes only once. If the job runs again
// after a restore, its records get the same tokens.
func deriveTokens(call string, next []Record) {
	deriver := identity.Deriver{Origin: call}
	for i := range next {
		r := &next[i]
		r.Headers = records.WithToken(r.Headers, deriver.Token(r.Topic, r.Key, r.Value, r.Headers))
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
