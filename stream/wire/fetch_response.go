package wire

import "github.com/runnelmq/runnel/internal/bound"

// maxInlineRecords is the size of a response up to which records are copied into it.
const maxInlineRecords = 32 << 10

// writeFetch sends the response to a fetch. It does not use kmsg, which would copy the records. On TCP they go from the
// segment's mapping to the socket by writev.
func (c *conn) writeFetch(h header, throttleMillis int32) error {
	f, e := &c.fetcher, &c.out
	defer e.reset()
	e.begin(h, f.req.IsFlexible())
	e.int32(throttleMillis)
	if h.version >= 7 {
		e.int16(0)
		e.int32(f.id)
	}
	topics := 0
	for ps := f.answered; len(ps) > 0; ps = ps[sameTopic(ps):] {
		topics++
	}
	e.length(topics)

	vector := f.vector[:0]
	cut := 0
	outside := 0 // vector alternates between pieces of e.buf and records
	for ps := f.answered; len(ps) > 0; {
		n := sameTopic(ps)
		e.topic(&ps[0].topic)
		e.length(n)
		for _, p := range ps[:n] {
			p.encode(e, h.version, f.req.IsolationLevel == readCommitted)
			if records := p.got.Bytes; p.got.Borrowed() || len(records) > max(maxInlineRecords-len(e.buf), 0) {
				vector, cut = append(vector, e.buf[cut:], records), len(e.buf)
				outside += len(records)
			} else {
				e.buf = append(e.buf, records...)
			}
			c.tagBound(p)
		}
		e.noTags()
		ps = ps[n:]
	}
	e.noTags()
	e.end(outside)
	if outside == 0 {
		return c.flush()
	}
	vector[0] = e.buf[:len(vector[0])] // the buffer may have moved before it got its size
	vector = append(vector, e.buf[cut:])
	err := c.beginWrite()
	f.vector = vector
	if err == nil {
		err = c.writeVector(&f.vector)
	}
	f.vector = vector
	return err
}

// tagBound ends a partition's answer. With records, it tells Runnel's own client the topic's bound; see client.EarlyCommit.
func (c *conn) tagBound(p *fetchPartition) {
	if c.software == "" || len(p.got.Bytes) == 0 || p.p.Topic().MaxBacklogBytes() == 0 {
		c.out.noTags()
		return
	}
	c.out.oneTag(bound.Tag, bound.EncodeLimit(p.p.Topic().MaxBacklogBytes()))
}

// sameTopic counts the leading partitions of one topic.
func sameTopic(ps []*fetchPartition) int {
	n := 1
	for n < len(ps) && ps[n].topic == ps[0].topic {
		n++
	}
	return n
}

// encode appends the partition's answer up to the length of its records.
func (p *fetchPartition) encode(e *encoder, version int16, committed bool) {
	e.int32(p.number)
	e.int16(partitionCode(p.err, version >= 6))
	e.int64(p.bounds.watermark)
	e.int64(p.bounds.stable)
	if version >= 5 {
		e.int64(p.bounds.start)
	}
	if committed {
		e.length(len(p.got.Aborted))
	} else {
		e.length(-1)
	}
	for _, t := range p.got.Aborted {
		e.int64(t.ProducerID)
		e.int64(t.FirstOffset)
		e.noTags()
	}
	if version >= 11 {
		e.int32(-1) // no preferred read replica
	}
	e.length(len(p.got.Bytes))
}
