package ops

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// maxLast bounds the memory that ConsumeRequest.Last takes.
const maxLast = 100_000

// recordRef locates a record.
type recordRef struct {
	time      int64
	partition int32
	offset    int64
}

// lastSpans returns spans that hold the newest n records of all partitions, oldest first. Timestamps order records of
// different partitions, and offsets those of one.
func (r *topicReader) lastSpans(ctx context.Context, spans []span, n int) (last []span, err error) {
	var refs []recordRef
	for i, s := range spans {
		tail, err := r.tail(ctx, s, n)
		if err != nil {
			return nil, err
		}
		for j := 1; j < len(tail); j++ {
			tail[j].time = max(tail[j].time, tail[j-1].time)
		}
		if refs = append(refs, tail...); len(refs) > 2*n || i == len(spans)-1 {
			slices.SortFunc(refs, func(a, b recordRef) int {
				return cmp.Or(cmp.Compare(a.time, b.time), cmp.Compare(a.partition, b.partition),
					cmp.Compare(a.offset, b.offset))
			})
			refs = lastOf(refs, n)
		}
	}
	for i, ref := range refs {
		if i == 0 || ref.partition != refs[i-1].partition {
			tp := stream.TopicPartition{Topic: r.req.Topic, Partition: ref.partition}
			last = append(last, span{tp: tp, from: ref.offset})
		}
		last[len(last)-1].to = ref.offset + 1
	}
	return last, nil
}

// tail finds the last n records of a span. Markers, aborts and compaction leave offsets without a record, so it reads
// backwards in growing steps.
func (r *topicReader) tail(ctx context.Context, s span, n int) (refs []recordRef, err error) {
	for step := int64(n); len(refs) < n && s.from < s.to; step = min(2*step, 1<<60) {
		var found []recordRef
		window := span{s.tp, max(s.from, s.to-step), s.to}
		if err := r.scan(ctx, window, func(rs []stream.Record) error {
			for i := range rs {
				found = append(found, recordRef{rs[i].Timestamp.UnixMilli(), s.tp.Partition, rs[i].Offset})
			}
			found = lastOf(found, n-len(refs))
			return nil
		}); err != nil {
			return nil, err
		}
		refs, s.to = append(found, refs...), window.from
	}
	return refs, nil
}

func lastOf(refs []recordRef, n int) []recordRef { return refs[max(0, len(refs)-n):] }
