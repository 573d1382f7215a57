package producer_test

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A txnReader is a consumer of all partitions.
type txnReader struct {
	h *txnHistory
	c stream.ConsumerConfig
	stream.Consumer
	pos    map[stream.TopicPartition]int64 // at or before the next record
	paused map[stream.TopicPartition]bool
}

func (r *txnReader) open() {
	r.Consumer = rig.NewConsumer(r.h.t, r.h.eng, r.c)
	r.h.check(r.Assign(r.h.tps...))
	for p, at := range r.pos {
		r.h.check(r.Seek(p, at))
	}
	for p, yes := range r.paused {
		if yes {
			r.Pause(p)
		}
	}
}

// step takes one random action.
func (r *txnReader) step() {
	h := r.h
	p := h.anyPartition()
	switch h.r.IntN(12) {
	case 0:
		at := h.r.Int64N(int64(len(h.logs[p].entries)) + 1)
		h.tell("seek %v to %d", p, at)
		h.check(r.Seek(p, at))
		r.pos[p] = at
	case 1:
		h.check(r.SeekToStart(p))
		r.pos[p] = 0
	case 2:
		h.check(r.SeekToEnd(p))
		if r.c.Visibility == stream.Durable {
			r.pos[p] = kit.Must(r.Position(p))(h.t)
			return
		}
		r.pos[p] = h.logs[p].limit(r.c.Isolation)
		kit.Eq(h.t, "at the end", kit.Must(r.Position(p))(h.t), r.pos[p])
	case 3:
		r.pause(&p)
	case 4:
		r.lag()
	case 5, 6, 7:
		r.some()
	default:
		r.drain()
	}
}

// pause pauses a partition, or resumes it; nil resumes all.
func (r *txnReader) pause(p *stream.TopicPartition) {
	if p == nil {
		r.Resume(r.h.tps...)
		clear(r.paused)
	} else if r.paused[*p] = !r.paused[*p]; r.paused[*p] {
		r.Pause(*p)
	} else {
		r.Resume(*p)
	}
}

// checkRecords compares records with the ones expected next.
func (r *txnReader) checkRecords(rs []stream.Record) {
	for i := range rs {
		p := rig.TP(rs[i].Topic, rs[i].Partition)
		view := r.h.logs[p].view(r.c.Isolation, r.pos[p])
		switch {
		case r.paused[p]:
			r.h.fatal("%v is paused", p)
		case len(view) == 0:
			r.h.fatal("%+v: %v offset %d: %q is read, and nothing has to come behind %d",
				r.c, p, rs[i].Offset, rs[i].Value, r.pos[p])
		case view[0].offset != rs[i].Offset || view[0].value != string(rs[i].Value):
			r.h.fatal("%+v: %v offset %d: %q is read, not %q at %d",
				r.c, p, rs[i].Offset, rs[i].Value, view[0].value, view[0].offset)
		}
		r.pos[p] = rs[i].Offset + 1
	}
}

// some reads a few records by one of the read methods. No time passes, because loops exit before they block.
func (r *txnReader) some() {
	h := r.h
	n := 1 + h.r.IntN(5)
	ready := 0
	for _, p := range h.tps {
		if !r.paused[p] && r.c.Visibility != stream.Durable {
			ready += len(h.logs[p].view(r.c.Isolation, r.pos[p]))
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond) // stops a reader that gets no records
	defer cancel()
	switch way := h.r.IntN(4); {
	case way == 0:
		dst := make([]stream.Record, n)
		n = kit.Must(r.PollInto(h.t.Context(), dst))(h.t)
		r.checkRecords(dst[:n])
	case way == 1 && ready > 0:
		n = min(n, ready)
		for rec, err := range r.Records(ctx) {
			h.check(err)
			r.checkRecords([]stream.Record{rec})
			if n--; n == 0 {
				break
			}
		}
	case way == 2 && ready > 0:
		for rs, err := range r.Batches(ctx, n, 0) {
			h.check(err)
			if len(rs) > n {
				h.fatal("%d records of %d", len(rs), n)
			}
			r.checkRecords(rs)
			break
		}
	default:
		rs := kit.Must(r.Poll(h.t.Context(), n))(h.t)
		r.checkRecords(rs)
	}
	r.positions(false)
}

// drain reads until nothing comes.
func (r *txnReader) drain() {
	for n := 1; n > 0; {
		rs := kit.Must(r.Poll(r.h.t.Context(), 1+r.h.r.IntN(20)))(r.h.t)
		r.checkRecords(rs)
		n = len(rs)
	}
	for _, p := range r.h.tps {
		l := r.h.logs[p]
		if r.paused[p] {
			continue
		}
		for _, it := range l.view(r.c.Isolation, r.pos[p]) {
			if r.c.Visibility != stream.Durable || it.offset < l.durable {
				r.h.fatal("%+v: %q at %v %d is not read", r.c, it.value, p, it.offset)
			}
		}
	}
	r.positions(true)
}

// positions compares positions. A drained reader is at its limit, after markers and aborted records.
func (r *txnReader) positions(drained bool) {
	for _, p := range r.h.tps {
		l := r.h.logs[p]
		at := kit.Must(r.Position(p))(r.h.t)
		limit := l.limit(r.c.Isolation)
		view := l.view(r.c.Isolation, r.pos[p])
		if at < r.pos[p] || at > max(limit, r.pos[p]) || len(view) > 0 && at > view[0].offset {
			r.h.fatal("%+v: position of %v is %d, the last record is before %d, the limit is %d", r.c, p, at, r.pos[p], limit)
		}
		if drained && !r.paused[p] && r.c.Visibility != stream.Durable && at != max(limit, r.pos[p]) {
			r.h.fatal("%+v: position of %v is %d, and it has read everything up to %d", r.c, p, at, limit)
		}
	}
}

// lag compares lags.
func (r *txnReader) lag() {
	if r.c.Visibility == stream.Durable {
		return
	}
	lags := kit.Must(r.Lag(r.h.t.Context()))(r.h.t)
	for _, p := range r.h.tps {
		if got, want := lags[p].Records, len(r.h.logs[p].view(r.c.Isolation, r.pos[p])); int(got) != want {
			r.h.fatal("%+v: lag of %v is %d, want %d", r.c, p, got, want)
		}
	}
}
