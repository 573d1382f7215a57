package ops

import (
	"bytes"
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
	weight    int // see Record.Weight
}

// sendLast sends the newest n records of all partitions, oldest first. Records of different partitions are ordered by timestamp, and
// records of one partition by offset.
func (r *topicReader) sendLast(ctx context.Context, spans []span, n int) error {
	var refs []recordRef
	for i, s := range spans {
		tail, err := r.tail(ctx, s, n)
		if err != nil {
			return err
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
	from, weight := 0, 0
	for i, ref := range refs {
		if weight += ref.weight; weight >= pollBytes || i == len(refs)-1 {
			if err := r.sendRefs(ctx, refs[from:i+1]); err != nil {
				return err
			}
			from, weight = i+1, 0
		}
	}
	return nil
}

// sendRefs reads each partition once, and sends the records in the order of refs. Records that were removed meanwhile are left out.
func (r *topicReader) sendRefs(ctx context.Context, refs []recordRef) error {
	ends := map[int32]int64{}
	for _, ref := range refs {
		ends[ref.partition] = ref.offset + 1
	}
	var merged []Record
	unsent := map[int32][]Record{}
	for _, ref := range refs {
		records, ok := unsent[ref.partition]
		if !ok {
			s := span{stream.TopicPartition{Topic: r.req.Topic, Partition: ref.partition}, ref.offset, ends[ref.partition]}
			if err := r.scan(ctx, s, func(rs []stream.Record) error {
				for i := range rs {
					records = append(records, copyOf(&rs[i]))
				}
				return nil
			}); err != nil {
				return err
			}
		}
		for ; len(records) > 0 && records[0].Offset <= ref.offset; records = records[1:] {
			merged = append(merged, records[0])
		}
		unsent[ref.partition] = records
	}
	return r.sendRecords(merged)
}

// copyOf is like RecordOf, but copies the bytes, so that the result does not keep the record's whole batch in memory.
func copyOf(r *stream.Record) Record {
	c := RecordOf(r)
	c.Key, c.Value = bytes.Clone(c.Key), bytes.Clone(c.Value)
	for i, h := range c.Headers {
		c.Headers[i].Value = bytes.Clone(h.Value)
	}
	return c
}

// tail finds the last n records of a span. Markers, aborts and compaction leave offsets without a record, so it reads
// backwards in growing steps.
func (r *topicReader) tail(ctx context.Context, s span, n int) (refs []recordRef, err error) {
	for step := int64(n); len(refs) < n && s.from < s.to; step = min(2*step, 1<<60) {
		var found []recordRef
		window := span{s.tp, max(s.from, s.to-step), s.to}
		if err := r.scan(ctx, window, func(rs []stream.Record) error {
			for i := range rs {
				rec := RecordOf(&rs[i])
				found = append(found, recordRef{rec.Timestamp, rec.Partition, rec.Offset, rec.Weight()})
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
